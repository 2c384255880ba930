//! The topics that members can subscribe to, by name or by pattern.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use regex::bytes::{Regex, RegexBuilder};
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::id::GroupId;
use serde::{Deserialize, Serialize};

use crate::topic::names::{OFFSETS_TOPIC, check_topic, partition_of};
use crate::wire::{Code, Error};

/// The memory of one compiled pattern, and of the remembered results of all.
const PROGRAM_SIZE_MAX: usize = 1 << 20;
const CACHE_SIZE_MAX: usize = 2 << 20;
const CACHE_ENTRY_OVERHEAD: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Topic {
    /// Its first log.
    pub(crate) id: GroupId,
    pub(crate) count: i32,
}

/// All topics in one revision of the topology.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    pub(crate) revision: Option<u64>,
    /// Sorted by name.
    all: Vec<(String, Topic)>,
    /// Positions in `all`, by pattern.
    matches: RefCell<BTreeMap<String, Rc<[u32]>>>,
    matches_size: Cell<usize>,
}

impl Topics {
    pub(crate) fn new<'a>(revision: u64, logs: impl Iterator<Item = (GroupId, &'a str)>) -> Self {
        let (mut partitions, mut view) = (BTreeMap::new(), None);
        for (id, name) in logs {
            view = view.or((name == KAFKA_GROUPS_LOG).then_some(id));
            partitions.extend(partition_of(name).map(|it| (it, id)));
        }
        if let Some(id) = view {
            partitions.entry((OFFSETS_TOPIC, 0)).or_insert(id);
        }
        let mut all: Vec<(String, Topic)> = Vec::new();
        for ((name, index), id) in partitions {
            match all.last_mut() {
                Some((last, topic)) if last == name && topic.count == index => topic.count += 1,
                _ if index == 0 && check_topic(name).is_ok() => {
                    all.push((name.into(), Topic { id, count: 1 }));
                }
                _ => {}
            }
        }
        Self { revision: Some(revision), all, ..Self::default() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Topic> {
        let at = self.all.binary_search_by(|it| it.0.as_str().cmp(name));
        Some(self.all[at.ok()?].1)
    }

    /// The names that the pattern matches as a whole, in order. The empty pattern matches none.
    pub(crate) fn matching(&self, pattern: &str) -> Result<Vec<&str>, Error> {
        if pattern.is_empty() {
            return Ok(Vec::new());
        }
        let known = self.matches.borrow().get(pattern).cloned();
        let found = known.map_or_else(|| self.search(pattern), Ok)?;
        Ok(Vec::from_iter(found.iter().map(|at| &*self.all[*at as usize].0)))
    }

    fn search(&self, pattern: &str) -> Result<Rc<[u32]>, Error> {
        let regex = compile(pattern).map_err(|error| {
            let cause = format!("the pattern {pattern:.200} cannot be used: {error}");
            Error::new(Code::InvalidRegularExpression, cause)
        })?;
        let found = (0..).zip(&self.all);
        let found = found.filter_map(|(at, it)| regex.is_match(it.0.as_bytes()).then_some(at));
        let found: Rc<[u32]> = found.collect();
        let mut matches = self.matches.borrow_mut();
        if self.matches_size.get() > CACHE_SIZE_MAX {
            matches.clear();
            self.matches_size.set(0);
        }
        let size = CACHE_ENTRY_OVERHEAD + pattern.len() + size_of_val(&*found);
        self.matches_size.update(|it| it + size);
        matches.insert(pattern.into(), Rc::clone(&found));
        Ok(found)
    }
}

/// Kafka takes RE2's syntax. Its classes are ASCII, as topic names are.
fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    let build = |pattern: &str| {
        let mut builder = RegexBuilder::new(pattern);
        builder.unicode(false).octal(true).size_limit(PROGRAM_SIZE_MAX).build()
    };
    let pattern = translate(pattern);
    // Within the parentheses, `a)(b` would be valid.
    build(&pattern).and_then(|_| build(&format!("^(?:{pattern})$")))
}

/// Rewrites what the `regex` crate reads differently: `\Q..\E`, which Java's `Pattern.quote` writes, a `{`
/// that starts no repetition, and the characters that it takes for operators within a class.
fn translate(mut rest: &str) -> String {
    let (mut plain, mut in_class, mut can_start_range) = (String::new(), false, false);
    while let Some(first) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix("\\Q") {
            let (literal, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            (plain, rest) = (plain + &regex::escape(literal), after);
            continue;
        }
        let through = |end: &str| rest.find(end).map(|at| at + end.len());
        let is_count = |it: &str| {
            it.starts_with(|it: char| it.is_ascii_digit())
                && it.bytes().all(|it| b"0123456789,".contains(&it))
        };
        let size = match first {
            '\\' if rest.starts_with("\\x{") => through("}"),
            '\\' => Some(rest.chars().take(2).map(char::len_utf8).sum()),
            '[' if in_class => through(":]").filter(|_| rest.starts_with("[:")),
            // A `]` at the start of a class is literal.
            '[' => {
                ["[^]", "[^", "[]", "["].iter().find(|it| rest.starts_with(**it)).map(|it| it.len())
            }
            '{' if !in_class => through("}").filter(|end| is_count(&rest[1..end - 1])),
            '-' if in_class => can_start_range.then_some(1),
            '&' | '~' => None,
            _ => Some(first.len_utf8()),
        };
        let (token, after) = rest.split_at(size.unwrap_or(1));
        let ends_range = in_class && plain.ends_with('-') && !plain.ends_with("\\-");
        plain.extend(size.is_none().then_some('\\'));
        (plain, rest) = (plain + token, after);
        let is_set = first == '[' || ["\\d", "\\s", "\\w"].contains(&&*token.to_ascii_lowercase());
        can_start_range = !is_set && !ends_range && first != '-';
        in_class = first == '[' || in_class && first != ']';
    }
    plain
}
