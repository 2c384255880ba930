//! A simulated disk: files, writes in flight, and the effect of crashes on both.
//!
//! A write is durable once it is reported complete. Before that, a crash may keep all, none or some of it,
//! torn at 512 or 4096 bytes. The next process can read such data, but a power loss can still undo it until
//! it is synced.

mod packs;
pub(super) mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::id::GroupId;
use crate::log::recovery::DiskFault;
use crate::log::ring::Ring;
use crate::pack::PackIndex;
use crate::shard::Source;
use crate::shared::{Name, SharedFiles};
use crate::sim::check::segments::WrittenSegments;
use crate::sim::rng::Rng;

/// The smallest unit that drives write atomically.
const SECTOR: usize = 512;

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
    unsynced_sectors: BTreeMap<usize, [u8; SECTOR]>,
    /// The minimum file size after a power loss.
    synced_size: usize,
}

impl File {
    fn put(&mut self, position: usize, bytes: &[u8], is_synced: bool) {
        let end = position + bytes.len();
        let content = self.content.write();
        if content.len() < end {
            content.resize(end, 0);
        }
        if is_synced && self.unsynced_sectors.is_empty() {
            content[position..end].copy_from_slice(bytes);
            self.synced_size = self.synced_size.max(end);
            return;
        }
        for (at, sector) in bytes.chunks(SECTOR).enumerate() {
            let number = position / SECTOR + at;
            let old = &mut content[number * SECTOR..][..SECTOR];
            if is_synced {
                self.unsynced_sectors.remove(&number);
            } else {
                let was = <[u8; SECTOR]>::try_from(&*old).expect("a whole sector");
                self.unsynced_sectors.entry(number).or_insert(was);
            }
            old.copy_from_slice(sector);
        }
        if is_synced {
            self.synced_size = self.synced_size.max(end);
        }
    }

    fn sync(&mut self) {
        self.unsynced_sectors.clear();
        self.synced_size = self.size();
    }

    fn lose_power(&mut self, rng: &mut Rng) {
        for (number, was) in std::mem::take(&mut self.unsynced_sectors) {
            if rng.one_in(2) {
                self.content.write()[number * SECTOR..][..SECTOR].copy_from_slice(&was);
            }
        }
        if rng.one_in(2) && self.synced_size < self.size() {
            self.content.write().truncate(self.synced_size);
        }
        self.synced_size = self.size();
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
    Rebuilt {
        group: GroupId,
        number: u32,
    },
    Pack(u64),
    /// A shared file, a table or a map.
    Shared(Name),
}

/// One write that has not been reported complete.
#[derive(Debug)]
struct Write {
    target: Target,
    position: u64,
    bytes: Vec<Bytes>,
    /// Writes nothing, but syncs the target and renames it over the segment.
    is_replacement: bool,
}

impl Write {
    /// Whether the write overlaps `begin..end`.
    fn overlaps(&self, begin: usize, end: usize) -> bool {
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
    /// The recorded peer identities and the durable-LSN marker; `None` until first written.
    identities: Option<File>,
    marker: Option<File>,
    segments: BTreeMap<(u32, u32), File>,
    rebuilt: BTreeMap<(u32, u32), File>,
    /// Segments known to be corrupt and not yet rebuilt.
    corrupt: BTreeSet<(u32, u32)>,
    /// Segments deleted by the current process. Open handles can still read them, and a crash may undo the
    /// deletion.
    removed: BTreeMap<(u32, u32), File>,
    writes: BTreeMap<u64, Write>,
    next_write: u64,
    shared: BTreeMap<Name, File>,
    /// The running process's view of `shared`.
    shared_files: Option<Arc<SharedFiles>>,
    pub(crate) limit: shared::Limit,
    read_fault: shared::ReadFault,
    /// The number of spans in each file that was shared.
    pub(crate) span_counts: Vec<usize>,
    packs: BTreeMap<u64, File>,
    /// The running process's view of `packs`.
    pub(crate) pack_index: PackIndex,
    pub(crate) deleted_pack_count: u64,
    /// `None` in a run without packs and shared files.
    pub(crate) written: Option<WrittenSegments>,
}

impl Disk {
    /// A disk with an empty journal.
    pub(crate) fn new(ring: &Ring) -> Self {
        let size = usize::try_from(ring.file_size).expect("small rings are simulated");
        let file = || File {
            content: Content(Arc::new(vec![0; size])),
            synced_size: size,
            ..File::default()
        };
        Self {
            journal: (0..ring.file_count).map(|_| file()).collect(),
            identities: None,
            marker: None,
            segments: BTreeMap::new(),
            rebuilt: BTreeMap::new(),
            corrupt: BTreeSet::new(),
            removed: BTreeMap::new(),
            writes: BTreeMap::new(),
            next_write: 0,
            shared: BTreeMap::new(),
            shared_files: None,
            limit: shared::Limit::default(),
            read_fault: shared::ReadFault::default(),
            span_counts: Vec::new(),
            packs: BTreeMap::new(),
            pack_index: PackIndex::default(),
            deleted_pack_count: 0,
            written: None,
        }
    }

    fn file(&self, source: Source) -> Option<&File> {
        match source {
            Source::Journal { slot } => self.journal.get(slot as usize),
            Source::Segment { group, number } => self.segments.get(&(group.0, number)),
            Source::Pins => self.identities.as_ref(),
            Source::Persist => self.marker.as_ref(),
        }
    }

    fn file_mut(&mut self, target: Target) -> &mut File {
        match target {
            Target::File(Source::Journal { slot }) => &mut self.journal[slot as usize],
            Target::File(Source::Segment { group, number }) => {
                self.segments.entry((group.0, number)).or_default()
            }
            Target::File(Source::Pins) => self.identities.get_or_insert_default(),
            Target::File(Source::Persist) => self.marker.get_or_insert_default(),
            Target::Rebuilt { group, number } => self.rebuilt.entry((group.0, number)).or_default(),
            Target::Pack(number) => self.packs.entry(number).or_default(),
            Target::Shared(name) => self.shared.entry(name).or_default(),
        }
    }

    /// Submits a write. Returns the number to pass to `complete`.
    pub(crate) fn write(
        &mut self,
        target: Target,
        position: u64,
        bytes: impl IntoIterator<Item = Bytes>,
    ) -> u64 {
        if let (Target::Rebuilt { group, number }, 0) = (target, position) {
            self.rebuilt.remove(&(group.0, number));
        }
        self.file_mut(target);
        self.push(Write {
            target,
            position,
            bytes: bytes.into_iter().collect(),
            is_replacement: false,
        })
    }

    /// Submits the replacement of a segment by its rebuilt file.
    pub(crate) fn replace(&mut self, group: GroupId, number: u32) -> u64 {
        self.push(Write {
            target: Target::Rebuilt { group, number },
            position: 0,
            bytes: Vec::new(),
            is_replacement: true,
        })
    }

    /// Deletes a segment's partly rebuilt file.
    pub(crate) fn discard(&mut self, group: GroupId, number: u32) {
        self.rebuilt.remove(&(group.0, number));
    }

    fn push(&mut self, write: Write) -> u64 {
        self.next_write += 1;
        self.writes.insert(self.next_write, write);
        self.next_write
    }

    /// Completes a write, making it durable.
    pub(crate) fn complete(&mut self, number: u64) {
        let write = self.writes.remove(&number).expect("a write completes once");
        let Write { target, position, bytes, is_replacement } = write;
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
        let Target::Rebuilt { group, number } = target else {
            unreachable!("only a rebuilt file replaces a segment")
        };
        let key = (group.0, number);
        let mut file = self.rebuilt.remove(&key).expect("it was written");
        file.sync();
        self.segments.insert(key, file);
        self.corrupt.remove(&key);
    }

    /// Records the segments that an exiting process knew to be corrupt. The next process must rediscover
    /// them.
    pub(crate) fn keep_corrupt(&mut self, corrupt: impl Iterator<Item = (GroupId, u32)>) {
        self.corrupt.extend(corrupt.map(|(group, number)| (group.0, number)));
    }

    /// Whether any segment is known to be corrupt and not yet rebuilt.
    pub(crate) fn has_corrupt_segment(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// Drops a refused write without applying any of it.
    pub(crate) fn refuse(&mut self, number: u64) {
        self.writes.remove(&number).expect("a write is refused once");
    }

    /// Ends a write that runs out of space. Parts of it may be stored.
    pub(crate) fn abort(&mut self, number: u64, rng: &mut Rng) {
        let write = self.writes.remove(&number).expect("a write ends once");
        self.tear(&write, rng);
    }

    /// Completes a write but loses part or all of it. Returns what should have been stored.
    pub(crate) fn lose(&mut self, number: u64, rng: &mut Rng) -> Lost {
        let write = self.writes.remove(&number).expect("a write completes once");
        let Write { target, position, bytes, .. } = write;
        let bytes = bytes.concat();
        let unit = rng.pick(&[SECTOR, 8 * SECTOR]);
        let place = usize::try_from(position).expect("small files");
        let unit_count = bytes.len().div_ceil(unit) as u64;
        let lost = rng.below(unit_count) as usize;
        let is_whole = rng.one_in(2);
        for (number, sector) in bytes.chunks(unit).enumerate() {
            if !is_whole && number != lost {
                self.file_mut(target).put(place + number * unit, sector, true);
            }
        }
        Lost { target, position: place, bytes }
    }

    /// Undoes the loss of a write.
    pub(crate) fn undo_loss(&mut self, lost: &Lost) {
        self.file_mut(lost.target).put(lost.position, &lost.bytes, true);
    }

    /// Corrupts durable bytes within the given range. Returns a description for the trace.
    pub(crate) fn damage(
        &mut self,
        target: Target,
        position: u64,
        size: usize,
        rng: &mut Rng,
    ) -> &'static str {
        if let Some(written) = &mut self.written
            && !matches!(target, Target::File(Source::Journal { .. }))
        {
            written.on_damage();
        }
        let file = self.file_mut(target);
        let begin = usize::try_from(position).expect("small files");
        let unit = rng.pick(&[SECTOR, 8 * SECTOR]);
        let unit_count = size / unit;
        let unit_at = |rng: &mut Rng| begin + rng.below(unit_count as u64) as usize * unit;
        let at = unit_at(rng);
        let was = file.content.0[at..at + unit].to_vec();
        let elsewhere = rng.below((file.size() / unit) as u64) as usize * unit;
        let (is, how) = match rng.below(5) {
            0 => {
                let mut is = was;
                is[rng.below(unit as u64) as usize] ^= 1 << rng.below(8);
                (is, "a flipped bit")
            }
            1 => (vec![0; unit], "a zeroed sector"),
            2 => {
                let noise = |_| rng.below(256) as u8;
                (was.iter().map(noise).collect(), "a sector of random bytes")
            }
            3 => (file.content.0[elsewhere..][..unit].to_vec(), "a copy of another sector"),
            _ => {
                // A misdirected write. It may only hit an earlier position, because later data may be the
                // only evidence of the loss.
                if at >= unit {
                    file.put(elsewhere % at / unit * unit, &was, true);
                }
                (vec![0; unit], "a misdirected write")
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
        let pairs = self.identities.iter_mut().chain(&mut self.marker);
        pairs.for_each(File::sync);
    }

    pub(crate) fn sync_journal(&mut self) {
        self.journal.iter_mut().for_each(File::sync);
    }

    /// Reads a file as a process does: a segment includes its spans and its packed writes.
    pub(crate) fn read(
        &self,
        source: Source,
        position: u64,
        size: usize,
        rng: &mut Rng,
    ) -> Result<Bytes, DiskFault> {
        let bytes = self.read_file(source, position, size, rng)?;
        Ok(self.with_parts(source, position, size, bytes))
    }

    /// Reads up to the end of the file. A range with a write in flight may return a mix of old and new
    /// sectors.
    fn read_file(
        &self,
        source: Source,
        position: u64,
        size: usize,
        rng: &mut Rng,
    ) -> Result<Bytes, DiskFault> {
        let file = match self.file(source) {
            Some(file) => file,
            None => {
                let removed = self.removed_file(source).ok_or(NOT_FOUND)?;
                // The read succeeds only if the file was opened before its deletion.
                if rng.one_in(2) {
                    return Ok(Bytes::new());
                }
                removed
            }
        };
        let begin = usize::try_from(position).expect("small files").min(file.size());
        let end = (begin + size).min(file.size());
        let found = file.content.share().slice(begin..end);
        let overlaps =
            |write: &&Write| write.target == Target::File(source) && write.overlaps(begin, end);
        let mut overlapping = self.writes.values().filter(overlaps).peekable();
        if overlapping.peek().is_none() {
            return Ok(found);
        }
        let mut bytes = BytesMut::from(&found[..]);
        for write in overlapping {
            let mut at = usize::try_from(write.position).expect("small files");
            for slice in &write.bytes {
                for (number, sector) in slice.chunks(SECTOR).enumerate() {
                    let sector_at = at + number * SECTOR;
                    if sector_at >= begin && sector_at + SECTOR <= end && rng.one_in(2) {
                        bytes[sector_at - begin..][..SECTOR].copy_from_slice(sector);
                    }
                }
                at += slice.len();
            }
        }
        Ok(bytes.freeze())
    }

    /// Applies a process crash, which tears each write in flight. With `power`, unsynced data may also be
    /// lost.
    pub(crate) fn crash(&mut self, power: bool, rng: &mut Rng) {
        for (_, write) in std::mem::take(&mut self.writes) {
            if !write.is_replacement {
                self.tear(&write, rng);
            } else if rng.one_in(2) {
                self.put_in_place(write.target);
            }
        }
        self.rebuilt.clear();
        if power {
            self.journal.iter_mut().for_each(|file| file.lose_power(rng));
            self.segments.values_mut().for_each(|file| file.lose_power(rng));
            let small = self.identities.iter_mut().chain(&mut self.marker);
            small.chain(self.packs.values_mut()).for_each(|file| file.lose_power(rng));
            if rng.one_in(2) {
                self.segments.retain(|_, file| file.synced_size > 0);
                self.packs.retain(|_, file| file.synced_size > 0);
            }
        }
    }

    fn tear(&mut self, write: &Write, rng: &mut Rng) {
        let unit = rng.pick(&[512, 4096]);
        let bytes: Vec<u8> = write.bytes.iter().flatten().copied().collect();
        let unit_count = bytes.len().div_ceil(unit) as u64;
        let pattern = rng.below(4);
        let cut = rng.below(unit_count + 1);
        let position = usize::try_from(write.position).expect("small files");
        for (number, sector) in bytes.chunks(unit).enumerate() {
            let is_done = match pattern {
                0 => false,
                1 => true,
                2 => (number as u64) < cut,
                _ => rng.one_in(2),
            };
            if is_done {
                self.file_mut(write.target).put(position + number * unit, sector, false);
            }
        }
    }

    /// The non-empty segment files and their sizes.
    pub(crate) fn segments(&self) -> Vec<(Target, usize)> {
        let source =
            |&(group, number): &(u32, u32)| Source::Segment { group: GroupId(group), number };
        let segments = self.segments.iter();
        segments
            .filter(|(_, file)| file.size() > 0)
            .map(|(name, file)| (Target::File(source(name)), file.size()))
            .collect()
    }

    /// Immediately deletes a group's segments numbered below `below`. Returns their count.
    pub(crate) fn remove_segments(&mut self, group: GroupId, below: u32) -> usize {
        let is_removed = |key: &(u32, u32)| key.0 == group.0 && key.1 < below;
        for write in self.writes.values() {
            if let Target::File(Source::Segment { group, number }) = write.target {
                assert!(
                    !is_removed(&(group.0, number)),
                    "a segment is deleted during a write to it"
                );
            }
        }
        self.remove_maps(group, below);
        let removed: Vec<_> = self.segments.extract_if(.., |key, _| is_removed(key)).collect();
        let count = removed.len();
        self.removed.extend(removed);
        self.corrupt.retain(|key| !is_removed(key));
        if let Some(written) = &mut self.written {
            written.on_removed(group, below);
        }
        count
    }

    fn removed_file(&self, source: Source) -> Option<&File> {
        match source {
            Source::Segment { group, number } => self.removed.get(&(group.0, number)),
            Source::Journal { .. } | Source::Pins | Source::Persist => None,
        }
    }

    /// Undoes a random subset of a crashed process's deletions. Returns the number of files restored.
    pub(crate) fn undo_removals(&mut self, rng: &mut Rng) -> u64 {
        let mut count = 0;
        for (key, file) in std::mem::take(&mut self.removed) {
            if rng.one_in(2) {
                count += 1;
                self.segments.entry(key).or_insert(file);
            }
        }
        count
    }

    pub(crate) fn segment_count(&self) -> usize {
        self.segments.len()
    }
}
