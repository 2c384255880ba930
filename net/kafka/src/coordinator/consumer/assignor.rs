//! Divides the partitions among the members.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_core::id::GroupId;
use serde::{Deserialize, Serialize};

use crate::wire::consumer::Part;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Assignor {
    /// Evens out the members' counts over all topics, and moves few partitions.
    #[default]
    Uniform,
    /// Splits each topic into ranges, so that topics of equal size are split alike.
    Range,
}

/// A member, as an assignor sees it.
pub(super) struct Reader<'a> {
    pub(super) topics: BTreeSet<GroupId>,
    /// Its present target.
    pub(super) target: &'a BTreeSet<Part>,
}

impl Assignor {
    pub(crate) const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// Returns each reader's new target. `counts` has the partitions of all their topics.
    pub(super) fn assign(
        self,
        counts: &BTreeMap<GroupId, i32>,
        readers: &[Reader<'_>],
    ) -> Vec<Vec<Part>> {
        match self {
            Self::Uniform => uniform(counts, readers),
            Self::Range => range(counts, readers),
        }
    }
}

/// For each topic, the positions of the subscriptions that include it.
fn by_topic<'a>(
    subscriptions: impl Iterator<Item = &'a BTreeSet<GroupId>>,
) -> BTreeMap<GroupId, Vec<usize>> {
    let mut found: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
    for (at, topics) in subscriptions.enumerate() {
        for topic in topics {
            found.entry(*topic).or_default().push(at);
        }
    }
    found
}

fn range(counts: &BTreeMap<GroupId, i32>, readers: &[Reader<'_>]) -> Vec<Vec<Part>> {
    let mut targets = vec![Vec::new(); readers.len()];
    for (topic, subscribers) in by_topic(readers.iter().map(|it| &it.topics)) {
        let (count, mut indexes) = (counts[&topic] as usize, 0..counts[&topic]);
        for (rank, at) in subscribers.iter().enumerate() {
            let share = count / subscribers.len() + usize::from(rank < count % subscribers.len());
            targets[*at].extend(indexes.by_ref().take(share).map(|index| (topic, index)));
        }
    }
    targets
}

/// The members with the same subscription form a class. Most groups have only one.
struct Shares<'a> {
    targets: Vec<Vec<Part>>,
    class_of: Vec<usize>,
    classes: Vec<(&'a BTreeSet<GroupId>, Loads)>,
}

/// The count of partitions and the position of each member of a class.
type Loads = BTreeSet<(usize, usize)>;

fn uniform(counts: &BTreeMap<GroupId, i32>, readers: &[Reader<'_>]) -> Vec<Vec<Part>> {
    let mut shares = Shares {
        targets: vec![Vec::new(); readers.len()],
        class_of: Vec::new(),
        classes: Vec::new(),
    };
    let (mut known, mut taken) = (BTreeMap::new(), BTreeSet::new());
    for (at, reader) in readers.iter().enumerate() {
        let class = *known.entry(&reader.topics).or_insert_with(|| {
            shares.classes.push((&reader.topics, BTreeSet::new()));
            shares.classes.len() - 1
        });
        shares.class_of.push(class);
        let kept = reader.target.iter().copied().filter(|it| {
            reader.topics.contains(&it.0) && it.1 < counts[&it.0] && taken.insert(*it)
        });
        shares.change(at, |target| target.extend(kept));
    }
    // The topics with the least choice come first.
    let mut topics = Vec::from_iter(by_topic(shares.classes.iter().map(|it| it.0)));
    topics.sort_by_key(|(_, classes)| classes.len());
    for (topic, classes) in topics {
        let parts = (0..counts[&topic]).map(|index| (topic, index));
        for part in parts.filter(|it| !taken.contains(it)) {
            let lightest = classes.iter().flat_map(|it| shares.classes[*it].1.first());
            let (_, at) = *lightest.min().expect("a class has a member");
            shares.change(at, |target| target.push(part));
        }
    }
    while shares.even_out() {}
    shares.targets
}

impl Shares<'_> {
    fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Vec<Part>) -> T) -> T {
        let (target, loads) = (&mut self.targets[at], &mut self.classes[self.class_of[at]].1);
        loads.remove(&(target.len(), at));
        let result = change(target);
        loads.insert((target.len(), at));
        result
    }

    /// Moves partitions from the fullest members to those with at least two fewer. Returns whether
    /// any has moved.
    fn even_out(&mut self) -> bool {
        let mut donors = BTreeSet::from_iter(self.targets.iter().map(Vec::len).zip(0..));
        let mut has_moved = false;
        while let Some((load, from)) = donors.pop_last() {
            let offers = self.classes.iter().filter_map(|(topics, loads)| {
                let lightest = loads.first().filter(|it| it.0 + 2 <= load)?;
                let mut parts = self.targets[from].iter();
                Some((*lightest, parts.rposition(|it| topics.contains(&it.0))?))
            });
            let Some(((to_load, to), position)) = offers.min() else {
                continue;
            };
            let part = self.change(from, |target| target.remove(position));
            self.change(to, |target| target.push(part));
            donors.remove(&(to_load, to));
            donors.extend([(load - 1, from), (to_load + 1, to)]);
            has_moved = true;
        }
        has_moved
    }
}
