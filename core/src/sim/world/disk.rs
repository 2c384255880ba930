//! A simulated disk: files, writes in flight, and the effect of crashes on both.
//!
//! A write is durable once it is reported complete. Before that, a crash may keep all, none or some of it,
//! torn at 512 or 4096 bytes. The next process can read such data, but a power loss can still undo it until
//! it is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::id::GroupId;
use crate::log::block::blocks;
use crate::log::recovery::DiskFault;
use crate::log::ring::Ring;
use crate::log::segment::link::LinkMap;
use crate::shard::{JournalLink, Source};
use crate::sim::rng::Chance;

/// The smallest unit that drives write atomically.
const PIECE: usize = 512;

/// No such file.
const NOT_FOUND: DiskFault = DiskFault { errno: 2 };

/// A file's bytes, shared with readers and copied on write. Copies are rare, as most reads end before the
/// next write, and sharing makes it cheap for a restart to read the whole journal.
#[derive(Clone, Debug, Default)]
struct Content(Arc<Vec<u8>>);

impl Content {
    fn write(&mut self) -> &mut Vec<u8> {
        Arc::make_mut(&mut self.0)
    }

    fn share(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }
}

impl AsRef<[u8]> for Content {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A file's visible contents, and which parts are not durable.
#[derive(Debug, Default)]
struct File {
    content: Content,
    /// The old contents of sectors that a power loss may revert, by sector number.
    unsafe_pieces: BTreeMap<usize, [u8; PIECE]>,
    /// The minimum file size after a power loss.
    safe_size: usize,
}

impl File {
    fn put(&mut self, position: usize, bytes: &[u8], is_safe: bool) {
        let end = position + bytes.len();
        let content = self.content.write();
        if content.len() < end {
            content.resize(end, 0);
        }
        if is_safe && self.unsafe_pieces.is_empty() {
            content[position..end].copy_from_slice(bytes);
            self.safe_size = self.safe_size.max(end);
            return;
        }
        for (at, piece) in bytes.chunks(PIECE).enumerate() {
            let number = position / PIECE + at;
            let old = &mut content[number * PIECE..][..PIECE];
            if is_safe {
                self.unsafe_pieces.remove(&number);
            } else {
                let was = <[u8; PIECE]>::try_from(&*old).expect("a whole piece");
                self.unsafe_pieces.entry(number).or_insert(was);
            }
            old.copy_from_slice(piece);
        }
        if is_safe {
            self.safe_size = self.safe_size.max(end);
        }
    }

    fn sync(&mut self) {
        self.unsafe_pieces.clear();
        self.safe_size = self.size();
    }

    fn lose_power(&mut self, chance: &mut Chance) {
        for (number, was) in std::mem::take(&mut self.unsafe_pieces) {
            if chance.one_in(2) {
                self.content.write()[number * PIECE..][..PIECE].copy_from_slice(&was);
            }
        }
        if chance.one_in(2) && self.safe_size < self.size() {
            self.content.write().truncate(self.safe_size);
        }
        self.safe_size = self.size();
    }

    fn size(&self) -> usize {
        self.content.0.len()
    }
}

/// The file that a write targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    File(Source),
    /// The temporary file in which a segment is rebuilt.
    Mended {
        group: GroupId,
        number: u32,
    },
}

/// One write that has not been reported complete.
#[derive(Debug)]
struct Write {
    target: Target,
    position: u64,
    bytes: Vec<Bytes>,
    /// Writes nothing, but syncs the target and renames it over the segment.
    is_replacement: bool,
    link: Option<JournalLink>,
}

impl Write {
    /// Whether the write overlaps `begin..end`.
    fn meets(&self, begin: usize, end: usize) -> bool {
        let at = usize::try_from(self.position).expect("small files");
        let size: usize = self.bytes.iter().map(Bytes::len).sum();
        at < end && begin < at + size
    }
}

/// A write that was reported complete but not fully stored.
#[derive(Debug)]
pub(crate) struct Lost {
    target: Target,
    position: usize,
    bytes: Vec<u8>,
}

/// One node's disk.
#[derive(Debug)]
pub(crate) struct Disk {
    journal: Vec<File>,
    /// None before it is first written.
    pins: Option<File>,
    persist: Option<File>,
    segments: BTreeMap<(u32, u32), File>,
    mended: BTreeMap<(u32, u32), File>,
    /// Segments known to be corrupt and not yet rebuilt.
    wounded: BTreeSet<(u32, u32)>,
    /// Segments deleted by the current process. Open handles can still read them, and a crash may undo the
    /// deletion.
    removed: BTreeMap<(u32, u32), File>,
    writes: BTreeMap<u64, Write>,
    next_write: u64,
    /// Journal files that were linked to a segment.
    pub(crate) link_count: u64,
}

impl Disk {
    /// A disk with an empty journal.
    pub(crate) fn new(ring: &Ring) -> Self {
        let size = usize::try_from(ring.file_size).expect("small rings are simulated");
        let file = || File {
            content: Content(Arc::new(vec![0; size])),
            safe_size: size,
            ..File::default()
        };
        Self {
            journal: (0..ring.file_count).map(|_| file()).collect(),
            pins: None,
            persist: None,
            segments: BTreeMap::new(),
            mended: BTreeMap::new(),
            wounded: BTreeSet::new(),
            removed: BTreeMap::new(),
            writes: BTreeMap::new(),
            next_write: 0,
            link_count: 0,
        }
    }

    fn file(&self, source: Source) -> Option<&File> {
        match source {
            Source::Journal { slot } => self.journal.get(slot as usize),
            Source::Segment { group, number } => self.segments.get(&(group.0, number)),
            Source::Pins => self.pins.as_ref(),
            Source::Persist => self.persist.as_ref(),
        }
    }

    fn file_mut(&mut self, target: Target) -> &mut File {
        match target {
            Target::File(Source::Journal { slot }) => &mut self.journal[slot as usize],
            Target::File(Source::Segment { group, number }) => {
                self.segments.entry((group.0, number)).or_default()
            }
            Target::File(Source::Pins) => self.pins.get_or_insert_default(),
            Target::File(Source::Persist) => self.persist.get_or_insert_default(),
            Target::Mended { group, number } => self.mended.entry((group.0, number)).or_default(),
        }
    }

    /// Submits a write. Returns the number to pass to `complete`.
    pub(crate) fn write(
        &mut self,
        target: Target,
        position: u64,
        bytes: impl IntoIterator<Item = Bytes>,
    ) -> u64 {
        if let (Target::Mended { group, number }, 0) = (target, position) {
            self.mended.remove(&(group.0, number));
        }
        self.file_mut(target);
        self.push(Write {
            target,
            position,
            bytes: bytes.into_iter().collect(),
            is_replacement: false,
            link: None,
        })
    }

    /// Like `write`, for the head and map of a linked segment.
    pub(crate) fn link(&mut self, target: Target, buffer: Bytes, link: JournalLink) -> u64 {
        *self.file_mut(target) = File::default();
        self.push(Write {
            target,
            position: 0,
            bytes: vec![buffer],
            is_replacement: false,
            link: Some(link),
        })
    }

    /// Turns a link into the bytes that a reader would see, taken from the journal as it is now.
    fn resolve(&mut self, mut write: Write) -> Write {
        let Some(link) = write.link.take() else {
            return write;
        };
        let read = |file: &Bytes, at: u64, size: usize| {
            file.slice(at as usize..file.len().min(at as usize + size))
        };
        let journal = self.journal[link.slot as usize].content.share();
        let map = LinkMap::find(|at, size| read(&write.bytes[0], at, size));
        let map = map.expect("the map is valid");
        let mut bytes = write.bytes.concat();
        bytes.resize(link.size as usize, 0);
        let from_journal = |at, size| Ok::<_, Infallible>(read(&journal, at, size));
        let Ok(()) = map.fill(0, &mut bytes, from_journal);
        // Corruption that the process has not noticed becomes the segment's.
        let linked = &bytes[map.position() as usize..][..map.size() as usize];
        let valid = blocks(linked)
            .map_while(Result::ok)
            .map(|it| it.bytes().len());
        if valid.sum::<usize>() < linked.len()
            && let Target::File(Source::Segment { group, number }) = write.target
        {
            self.wounded.insert((group.0, number));
        }
        self.link_count += 1;
        write.bytes = vec![bytes.into()];
        write
    }

    /// Submits the replacement of a segment by its rebuilt file.
    pub(crate) fn replace(&mut self, group: GroupId, number: u32) -> u64 {
        self.push(Write {
            target: Target::Mended { group, number },
            position: 0,
            bytes: Vec::new(),
            is_replacement: true,
            link: None,
        })
    }

    /// Deletes a segment's partly rebuilt file.
    pub(crate) fn discard(&mut self, group: GroupId, number: u32) {
        self.mended.remove(&(group.0, number));
    }

    fn push(&mut self, write: Write) -> u64 {
        self.next_write += 1;
        self.writes.insert(self.next_write, write);
        self.next_write
    }

    /// Completes a write, making it durable.
    pub(crate) fn complete(&mut self, number: u64) {
        let write = self.writes.remove(&number).expect("a write completes once");
        let Write {
            target,
            position,
            bytes,
            is_replacement,
            ..
        } = self.resolve(write);
        if is_replacement {
            self.put_in_place(target);
            return;
        }
        let file = self.file_mut(target);
        let mut at = usize::try_from(position).expect("small files");
        for slice in &bytes {
            file.put(at, slice, true);
            at += slice.len();
        }
    }

    /// Syncs the rebuilt file and then renames it, so that the segment is never incomplete.
    fn put_in_place(&mut self, target: Target) {
        let Target::Mended { group, number } = target else {
            unreachable!("only what was written beside takes a place")
        };
        let key = (group.0, number);
        let mut file = self.mended.remove(&key).expect("it was written");
        file.sync();
        self.segments.insert(key, file);
        self.wounded.remove(&key);
    }

    /// Records the segments that an exiting process knew to be corrupt. The next process must rediscover
    /// them.
    pub(crate) fn leave_wounds(&mut self, wounds: impl Iterator<Item = (GroupId, u32)>) {
        self.wounded
            .extend(wounds.map(|(group, number)| (group.0, number)));
    }

    /// Whether any segment is known to be corrupt and not yet rebuilt.
    pub(crate) fn is_wounded(&self) -> bool {
        !self.wounded.is_empty()
    }

    /// Drops a refused write without applying any of it.
    pub(crate) fn refuse(&mut self, number: u64) {
        self.writes
            .remove(&number)
            .expect("a write is refused once");
    }

    /// Completes a write but loses part or all of it. Returns what should have been stored.
    pub(crate) fn lose(&mut self, number: u64, chance: &mut Chance) -> Lost {
        let write = self.writes.remove(&number).expect("a write completes once");
        let Write {
            target,
            position,
            bytes,
            ..
        } = self.resolve(write);
        let bytes = bytes.concat();
        let unit = chance.pick(&[PIECE, 8 * PIECE]);
        let place = usize::try_from(position).expect("small files");
        let unit_count = bytes.len().div_ceil(unit) as u64;
        let lost = chance.below(unit_count) as usize;
        let is_whole = chance.one_in(2);
        for (number, piece) in bytes.chunks(unit).enumerate() {
            if !is_whole && number != lost {
                self.file_mut(target)
                    .put(place + number * unit, piece, true);
            }
        }
        Lost {
            target,
            position: place,
            bytes,
        }
    }

    /// Undoes the loss of a write.
    pub(crate) fn put_back(&mut self, lost: &Lost) {
        self.file_mut(lost.target)
            .put(lost.position, &lost.bytes, true);
    }

    /// Corrupts durable bytes within the given range. Returns a description for the trace.
    pub(crate) fn damage(
        &mut self,
        source: Source,
        position: u64,
        size: usize,
        chance: &mut Chance,
    ) -> &'static str {
        let file = self.file_mut(Target::File(source));
        let begin = usize::try_from(position).expect("small files");
        let unit = chance.pick(&[PIECE, 8 * PIECE]);
        let unit_count = size / unit;
        let unit_at = |chance: &mut Chance| begin + chance.below(unit_count as u64) as usize * unit;
        let at = unit_at(chance);
        let was = file.content.0[at..at + unit].to_vec();
        let elsewhere = chance.below((file.size() / unit) as u64) as usize * unit;
        let (is, how) = match chance.below(5) {
            0 => {
                let mut is = was;
                is[chance.below(unit as u64) as usize] ^= 1 << chance.below(8);
                (is, "a bit is turned over")
            }
            1 => (vec![0; unit], "a piece is zero"),
            2 => {
                let noise = |_| chance.below(256) as u8;
                (was.iter().map(noise).collect(), "a piece is noise")
            }
            3 => (
                file.content.0[elsewhere..][..unit].to_vec(),
                "a piece is another's",
            ),
            _ => {
                // A misdirected write. It may only hit an earlier position, because later data may be the
                // only evidence of the loss.
                if at >= unit {
                    file.put(elsewhere % at / unit * unit, &was, true);
                }
                (vec![0; unit], "a piece lies in another's place")
            }
        };
        file.put(at, &is, true);
        how
    }

    /// Whether no write is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty()
    }

    /// Syncs the two-sector files: the peer identities and the durable-LSN marker.
    pub(crate) fn sync_pairs(&mut self) {
        let pairs = self.pins.iter_mut().chain(&mut self.persist);
        pairs.for_each(File::sync);
    }

    /// Syncs all journal files.
    pub(crate) fn sync_journal(&mut self) {
        self.journal.iter_mut().for_each(File::sync);
    }

    /// Reads up to the end of the file. A range with a write in flight may return a mix of old and new
    /// sectors.
    pub(crate) fn read(
        &self,
        source: Source,
        position: u64,
        size: usize,
        chance: &mut Chance,
    ) -> Result<Bytes, DiskFault> {
        let file = match self.file(source) {
            Some(file) => file,
            None => {
                let removed = self.removed_file(source).ok_or(NOT_FOUND)?;
                // The read succeeds only if the file was opened before its deletion.
                if chance.one_in(2) {
                    return Ok(Bytes::new());
                }
                removed
            }
        };
        let begin = usize::try_from(position)
            .expect("small files")
            .min(file.size());
        let end = (begin + size).min(file.size());
        let found = file.content.share().slice(begin..end);
        let is_met =
            |write: &&Write| write.target == Target::File(source) && write.meets(begin, end);
        let mut met = self.writes.values().filter(is_met).peekable();
        if met.peek().is_none() {
            return Ok(found);
        }
        let mut bytes = BytesMut::from(&found[..]);
        for write in met {
            let mut at = usize::try_from(write.position).expect("small files");
            for slice in &write.bytes {
                for (number, piece) in slice.chunks(PIECE).enumerate() {
                    let piece_at = at + number * PIECE;
                    if piece_at >= begin && piece_at + PIECE <= end && chance.one_in(2) {
                        bytes[piece_at - begin..][..PIECE].copy_from_slice(piece);
                    }
                }
                at += slice.len();
            }
        }
        Ok(bytes.freeze())
    }

    /// Applies a process crash, which tears each write in flight. With `power`, unsynced data may also be
    /// lost.
    pub(crate) fn crash(&mut self, power: bool, chance: &mut Chance) {
        for (_, write) in std::mem::take(&mut self.writes) {
            let write = self.resolve(write);
            if !write.is_replacement {
                self.tear(&write, chance);
            } else if chance.one_in(2) {
                self.put_in_place(write.target);
            }
        }
        self.mended.clear();
        if power {
            self.journal
                .iter_mut()
                .for_each(|file| file.lose_power(chance));
            self.segments
                .values_mut()
                .for_each(|file| file.lose_power(chance));
            let small = self.pins.iter_mut().chain(&mut self.persist);
            small.for_each(|file| file.lose_power(chance));
            if chance.one_in(2) {
                self.segments.retain(|_, file| file.safe_size > 0);
            }
        }
    }

    fn tear(&mut self, write: &Write, chance: &mut Chance) {
        let unit = chance.pick(&[512, 4096]);
        let bytes: Vec<u8> = write.bytes.iter().flatten().copied().collect();
        let unit_count = bytes.len().div_ceil(unit) as u64;
        let manner = chance.below(4);
        let cut = chance.below(unit_count + 1);
        let position = usize::try_from(write.position).expect("small files");
        for (number, piece) in bytes.chunks(unit).enumerate() {
            let is_done = match manner {
                0 => false,
                1 => true,
                2 => (number as u64) < cut,
                _ => chance.one_in(2),
            };
            if is_done {
                self.file_mut(write.target)
                    .put(position + number * unit, piece, false);
            }
        }
    }

    /// The non-empty segment files and their sizes.
    pub(crate) fn segments(&self) -> Vec<(Source, usize)> {
        let source = |&(group, number): &(u32, u32)| Source::Segment {
            group: GroupId(group),
            number,
        };
        let segments = self.segments.iter();
        segments
            .filter(|(_, file)| file.size() > 0)
            .map(|(name, file)| (source(name), file.size()))
            .collect()
    }

    /// Immediately deletes a group's segments numbered below `below`. Returns their count.
    pub(crate) fn remove_segments(&mut self, group: GroupId, below: u32) -> usize {
        let is_gone = |key: &(u32, u32)| key.0 == group.0 && key.1 < below;
        for write in self.writes.values() {
            if let Target::File(Source::Segment { group, number }) = write.target {
                assert!(!is_gone(&(group.0, number)), "deleted while it is written");
            }
        }
        let gone: Vec<_> = self
            .segments
            .extract_if(.., |key, _| is_gone(key))
            .collect();
        let count = gone.len();
        self.removed.extend(gone);
        self.wounded.retain(|key| !is_gone(key));
        count
    }

    fn removed_file(&self, source: Source) -> Option<&File> {
        match source {
            Source::Segment { group, number } => self.removed.get(&(group.0, number)),
            Source::Journal { .. } | Source::Pins | Source::Persist => None,
        }
    }

    /// Undoes a random subset of a crashed process's deletions. Returns the number of files restored.
    pub(crate) fn bring_back_removed(&mut self, chance: &mut Chance) -> u64 {
        let mut count = 0;
        for (key, file) in std::mem::take(&mut self.removed) {
            if chance.one_in(2) {
                count += 1;
                self.segments.entry(key).or_insert(file);
            }
        }
        count
    }

    /// Segment files that exist.
    pub(crate) fn segment_count(&self) -> usize {
        self.segments.len()
    }
}
