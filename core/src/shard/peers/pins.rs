//! Records (pins) the identity of each peer's data directory, and refuses a different one.
//!
//! A voter that returns without its acknowledged state could vote twice in a term, or help elect a
//! leader that lacks committed blocks. The first contact is trusted. After that a peer is refused
//! if:
//!
//! - its incarnation differs: the directory was emptied or swapped;
//! - its journal generation is lower: the directory is an older backup;
//! - its list of starts lacks the recorded start: the directory is a copy.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};

use super::REFUSAL_TTL;
use crate::frame::code::RefusedReason;
use crate::id::{Incarnation, Lsn, Nanos, NodeId};
use crate::limits::{SECTOR_SIZE, START_COUNT_MAX};
use crate::log::arena::Arenas;
use crate::log::pins::{Change, Pin, PinsFile, Start};

/// A peer's directory, as its `Hello` describes it.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    pub(super) incarnation: Incarnation,
    pub(super) generation: u64,
    /// Start numbers by generation, latest first; 0 if unknown.
    pub(super) starts: Vec<u64>,
}

/// The pins file and its pending writes.
#[derive(Debug)]
pub(crate) struct Identities {
    pub(super) file: PinsFile,
    /// The change that records this start.
    start: Change,
    /// Peers whose pin is not durable yet.
    waiting: BTreeMap<NodeId, Change>,
    /// When and why each peer was last refused.
    refused: BTreeMap<NodeId, (Nanos, &'static str)>,
    memory: Arenas,
}

impl Identities {
    /// Adds this start, whose journal resumes at `beginning`.
    pub(crate) fn open(mut file: PinsFile, start: Start, beginning: Lsn) -> Self {
        assert!(start.generation > file.first().generation(), "generations increase");
        assert!(start.number != 0, "a start has a number");
        Self {
            start: file.add_start(start, beginning),
            file,
            waiting: BTreeMap::new(),
            refused: BTreeMap::new(),
            memory: Arenas::new(SECTOR_SIZE, 2),
        }
    }

    /// Forgets all other nodes. A pin that is not kept current would later refuse its own node.
    pub(super) fn set_peers(&mut self, peers: &[NodeId]) {
        self.file.unpin(|node| !peers.contains(&node));
        self.refused.retain(|node, _| peers.contains(node));
    }

    /// Whether this start is durable. Peers are not told of it before.
    pub(super) fn is_begun(&self) -> bool {
        self.file.is_durable(self.start)
    }

    /// This node's generation and start numbers, for a `Hello`.
    pub(super) fn starts(&self) -> (u64, Vec<u64>) {
        let generation = self.file.first().generation();
        let number = |past: u64| {
            let mut starts = self.file.first().starts.iter();
            let start = starts.find(|start| start.generation + past == generation);
            start.map_or(0, |start| start.number)
        };
        let past_max = generation.min(START_COUNT_MAX as u64);
        (generation, (0..past_max).map(number).collect())
    }

    /// The lowest LSN at which a later generation resumed the journal.
    pub(super) fn resumed_at(&self, generation: u64) -> Option<Lsn> {
        let lives = self.file.first().starts.iter().zip(&self.file.first().beginnings);
        let later = lives.filter(|(start, _)| start.generation > generation);
        later.map(|(_, beginning)| *beginning).min()
    }

    /// The byte position and content of the next write, if one is due.
    pub(super) fn next_write(&mut self) -> Option<(u64, Bytes)> {
        self.file.due_page()?;
        if !self.memory.make_room(SECTOR_SIZE) {
            return None;
        }
        let (position, sector) = self.file.next_write()?;
        self.memory.current().put_slice(&sector);
        Some((position, self.memory.cut().freeze()))
    }

    pub(super) fn on_stored(&mut self) {
        self.file.on_stored();
        self.waiting.retain(|_, change| !self.file.is_durable(*change));
    }

    /// Checks a peer's directory against its pin, and updates the pin.
    pub(super) fn verify(
        &mut self,
        now: Nanos,
        node: NodeId,
        directory: &Directory,
    ) -> Result<(), (RefusedReason, &'static str)> {
        let number = match directory.starts.first() {
            Some(number) if directory.generation > 0 && *number > 0 => *number,
            _ => return Err((RefusedReason::BadFrame, "its Hello has no start number")),
        };
        let known = self.file.pins().find(|pin| pin.node == node).copied();
        if let Some(known) = &known
            && let Err((reason, why)) = verify(known, directory)
        {
            self.refused.insert(node, (now, why));
            return Err((reason, why));
        }
        self.refused.remove(&node);
        let pin = Pin {
            node,
            incarnation: directory.incarnation,
            start: Start { generation: directory.generation, number },
        };
        if known != Some(pin) {
            self.waiting.insert(node, self.file.set_pin(pin));
        }
        Ok(())
    }

    /// The incarnation recorded for a peer, if it has ever been accepted.
    pub(super) fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        let pin = self.file.pins().find(|pin| pin.node == node)?;
        Some(pin.incarnation)
    }

    /// Whether a peer's pin is durable.
    pub(super) fn is_pinned(&self, node: NodeId) -> bool {
        !self.waiting.contains_key(&node)
    }

    pub(super) fn refused(&self, now: Nanos) -> impl Iterator<Item = (NodeId, &'static str)> {
        let refused = self.refused.iter();
        refused.filter_map(move |(node, (at, why))| {
            (now.since(*at) < REFUSAL_TTL).then_some((*node, *why))
        })
    }
}

fn verify(pin: &Pin, directory: &Directory) -> Result<(), (RefusedReason, &'static str)> {
    if directory.incarnation != pin.incarnation {
        let why = "its data directory was emptied, recreated or swapped; put the original back, or \
                   use `ringwood member replace`";
        return Err((RefusedReason::WrongIncarnation, why));
    }
    if directory.generation < pin.start.generation {
        let why = "its data directory is an outdated backup or copy; put the newer one back, or \
                   use `ringwood member replace`";
        return Err((RefusedReason::StaleDirectory, why));
    }
    let past = usize::try_from(directory.generation - pin.start.generation).ok();
    let number = past.and_then(|past| directory.starts.get(past));
    if number != Some(&pin.start.number) {
        let why = "its data directory is a copy or backup that was started separately; \
                   put the original back, or use `ringwood member replace`";
        return Err((RefusedReason::CopiedDirectory, why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const TAG: u32 = 5;
    const NOW: Nanos = Nanos(9);

    fn directory(incarnation: u64, starts: &[u64]) -> Directory {
        Directory {
            incarnation: Incarnation(incarnation),
            generation: starts.len() as u64,
            starts: starts.iter().rev().copied().collect(),
        }
    }

    fn known(file: &[u8], number: u64) -> Identities {
        let pins = PinsFile::read(file, TAG, Vec::new()).expect("valid");
        let generation = pins.first().generation() + 1;
        Identities::open(pins, Start { generation, number }, Lsn(0))
    }

    fn write(known: &mut Identities, file: &mut [u8], count: usize) {
        for _ in 0..count {
            let Some((position, sector)) = known.next_write() else {
                return;
            };
            assert!(known.next_write().is_none(), "one at a time");
            file[position as usize..][..SECTOR_SIZE].copy_from_slice(&sector);
            known.on_stored();
        }
    }

    #[test]
    fn a_peer_must_continue_its_pinned_directory() {
        let mut known = known(&[], 1);
        assert_eq!(known.verify(NOW, PEER, &directory(7, &[11, 12])), Ok(()), "first contact");
        let reason = |known: &mut Identities, directory: &Directory| {
            known.verify(NOW, PEER, directory).map_err(|(reason, _)| reason)
        };
        for (who, verdict) in [
            (directory(8, &[11, 12]), RefusedReason::WrongIncarnation),
            (directory(8, &[11, 12, 13]), RefusedReason::WrongIncarnation),
            (directory(7, &[11]), RefusedReason::StaleDirectory),
            (directory(7, &[11, 22]), RefusedReason::CopiedDirectory),
            (directory(7, &[11, 22, 23]), RefusedReason::CopiedDirectory),
            (directory(7, &[]), RefusedReason::BadFrame),
        ] {
            assert_eq!(reason(&mut known, &who), Err(verdict), "{who:?}");
        }
        assert_eq!(known.refused(NOW).count(), 1);
        assert_eq!(known.refused(NOW.after(REFUSAL_TTL)).count(), 0);
        // The same start on another lane, then later ones.
        assert_eq!(reason(&mut known, &directory(7, &[11, 12])), Ok(()));
        assert_eq!(reason(&mut known, &directory(7, &[11, 12, 13, 14])), Ok(()));
        assert_eq!(known.refused(NOW).count(), 0);
        let old = directory(7, &[11, 12]);
        assert_eq!(reason(&mut known, &old), Err(RefusedReason::StaleDirectory));
        // The recorded start is older than the list reaches.
        let many: Vec<u64> = (11..200).collect();
        let mut far = directory(7, &many);
        far.starts.truncate(START_COUNT_MAX);
        assert_eq!(reason(&mut known, &far), Err(RefusedReason::CopiedDirectory));
    }

    #[test]
    fn a_copied_directory_is_refused_however_often_it_starts() {
        let mut known = known(&[], 1);
        let original: Vec<u64> = (1..=5).collect();
        assert_eq!(known.verify(NOW, PEER, &directory(7, &original)), Ok(()));
        // A copy made in the fourth generation.
        let mut copy = vec![1, 2, 3, 4];
        for number in 0..100 {
            copy.push(1_000 + number);
            let mut copy = directory(7, &copy);
            copy.starts.truncate(START_COUNT_MAX);
            assert!(known.verify(NOW, PEER, &copy).is_err(), "start {number}");
        }
    }

    #[test]
    fn starts_and_pins_count_only_once_durable() {
        let mut file = vec![0; 2 * SECTOR_SIZE];
        let mut known = known(&file, 100);
        assert!(!known.is_begun());
        write(&mut known, &mut file, 1);
        assert!(known.is_begun());
        known.verify(NOW, PEER, &directory(7, &[11])).expect("first contact");
        assert!(!known.is_pinned(PEER));
        // A crash now would forget the pin.
        let mut forgetful = self::known(&file, 101);
        assert_eq!(forgetful.verify(NOW, PEER, &directory(8, &[1])), Ok(()));
        write(&mut known, &mut file, 1);
        assert!(known.is_pinned(PEER));
        for number in 102..110 {
            let mut next = self::known(&file, number);
            assert!(next.verify(NOW, PEER, &directory(8, &[1])).is_err());
            assert!(next.is_pinned(PEER), "pinned before the restart");
            write(&mut next, &mut file, 1 + number as usize % 2);
            let (generation, starts) = next.starts();
            assert_eq!(
                (generation, starts[0], starts[1]),
                (number - 100, number, if number == 102 { 100 } else { number - 1 })
            );
        }
    }

    #[test]
    fn each_change_reaches_both_sectors_the_older_first() {
        let mut file = vec![0; 2 * SECTOR_SIZE];
        let mut known = known(&file, 1);
        write(&mut known, &mut file, 9);
        assert_eq!(file[..SECTOR_SIZE], file[SECTOR_SIZE..]);
        // A torn write to either sector leaves the other valid.
        for torn in 0..2 {
            let mut left = file.clone();
            left[torn * SECTOR_SIZE..][..SECTOR_SIZE / 2].fill(0xff);
            let mut next = self::known(&left, 2);
            let (position, _) = next.next_write().expect("the start is recorded");
            assert_eq!(position as usize, torn * SECTOR_SIZE);
            assert_eq!(next.starts(), (2, vec![2, 1]));
        }
    }
}
