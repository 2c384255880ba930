//! A simulated disk's shared files, tables and maps.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Content, Disk, File, Target};
use crate::id::GroupId;
use crate::limits::SECTOR_SIZE;
use crate::log::block::blocks;
use crate::pack::Segment;
use crate::shard::{Share, Source};
use crate::shared::{self, Found, Name, ReadDisk, SharedFiles, WriteDisk};

/// Few tables, so that runs write maps.
const TABLE_COUNT: usize = 2;

/// The disk is full, or the process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refused;

/// How far a call of [`SharedFiles`] gets.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limit {
    pub(crate) is_full: bool,
    /// The changes until the process ends.
    pub(crate) change_count: Option<u64>,
}

/// Makes one read of [`SharedFiles`] fail.
#[derive(Debug, Default)]
pub(crate) struct ReadFault {
    /// The reads that succeed before it.
    read_count: Cell<Option<u64>>,
    /// The read finds damage where it can, instead of returning an error.
    is_damage: bool,
}

impl ReadFault {
    fn strikes(&self) -> bool {
        let count = self.read_count.get();
        self.read_count.set(count.and_then(|it| it.checked_sub(1)));
        count == Some(0)
    }

    fn begin_read(&self) -> Result<(), Refused> {
        if self.strikes() { Err(Refused) } else { Ok(()) }
    }
}

impl Disk {
    /// Reads the newest tables, as a starting process does.
    pub(crate) fn open_shared(&mut self) {
        let files = SharedFiles::open(self, TABLE_COUNT).expect("reads succeed");
        (self.shared_files, self.limit) = (Some(Arc::new(files)), Limit::default());
    }

    /// The running process's view of the shared files.
    pub(crate) fn shared_files(&self) -> Arc<SharedFiles> {
        Arc::clone(self.shared_files.as_ref().expect("a process has started"))
    }

    /// Lays a segment's spans over the result of a read of its file.
    pub(super) fn with_spans(&self, segment: Segment, range: (u64, usize), bytes: Bytes) -> Bytes {
        let Some(files) = self.shared_files.as_ref() else {
            return bytes;
        };
        let spans = files.cached(segment).map_or_else(|| files.load(self, segment), Ok);
        let spans = spans.expect("reads succeed");
        if spans.is_empty() {
            return bytes;
        }
        let mut filled = bytes.to_vec();
        shared::fill(self, &spans, range, &mut filled).expect("reads succeed");
        filled.into()
    }

    /// Makes a journal file a shared file. Returns whether its spans are durable.
    pub(crate) fn share(&mut self, share: &Share) -> bool {
        let is_shared =
            self.shared_files().add(self, share.ring_position, &share.spans) == Ok(true);
        let journal = self.journal[share.ring_position as usize].content.share();
        for span in &share.spans {
            let (segment, Range { start, end }) = (span.segment, span.range());
            let mut bytes = vec![0; (end - start) as usize];
            let read = |at: u64, size| Ok::<_, Refused>(journal.slice(at as usize..).slice(..size));
            span.fill(start, &mut bytes, read).expect("reads succeed");
            // Corruption that the process has not noticed becomes the segment's.
            let valid = blocks(&bytes[..span.map.size() as usize]).map_while(Result::ok);
            let is_intact = valid.map(|it| it.bytes().len() as u64).sum::<u64>() == span.map.size();
            if is_shared && !is_intact {
                self.corrupt.insert((segment.0.0, segment.1));
            }
            if let Some(written) = &mut self.written {
                written.on_write(share.write, segment, start, Some(bytes.into()));
                if is_shared {
                    written.on_stored(share.write, |_| unreachable!("the write has its data"));
                }
            }
        }
        self.span_counts.extend(is_shared.then_some(share.spans.len()));
        is_shared
    }

    /// Call it before a group's segments below a number are deleted.
    pub(super) fn remove_maps(&mut self, group: GroupId, below: u32) {
        if let Some(files) = &self.shared_files {
            files.release(self, group, below).expect("reads succeed");
        }
        let deleted = Name::Map((group, 0))..Name::Map((group, below));
        self.shared.retain(|name, _| !deleted.contains(name));
    }

    /// The shared files, tables and maps, with their sizes.
    pub(crate) fn shared_targets(&self) -> Vec<(Target, usize)> {
        let files = self.shared.iter();
        files.map(|(name, file)| (Target::Shared(*name), file.size())).collect()
    }

    pub(crate) fn lose_shared(&mut self, name: Name) {
        self.shared.remove(&name);
    }

    fn named(&self, name: Name) -> Option<&File> {
        match name {
            Name::Segment((group, number)) => self.file(Source::Segment { group, number }),
            _ => self.shared.get(&name),
        }
    }

    fn begin_change(&mut self, needs_space: bool) -> Result<(), Refused> {
        if let Some(count) = &mut self.limit.change_count {
            *count = count.checked_sub(1).ok_or(Refused)?;
        }
        (!needs_space || !self.limit.is_full).then_some(()).ok_or(Refused)
    }

    fn insert(&mut self, name: Name, content: Content) {
        let mut file = File { content, ..File::default() };
        file.sync();
        self.shared.insert(name, file);
    }
}

impl ReadDisk for Disk {
    type Error = Refused;

    fn shared_files(&self) -> Result<Vec<u64>, Refused> {
        self.read_fault.begin_read()?;
        let number = |name: &Name| match *name {
            Name::Shared(number) | Name::Table(number) => Some(number),
            Name::Segment(_) | Name::Map(_) => None,
        };
        Ok(self.shared.keys().filter_map(number).collect())
    }

    fn groups(&self) -> Result<Vec<GroupId>, Refused> {
        self.read_fault.begin_read()?;
        let mut groups = Vec::from_iter(self.segments.keys().map(|key| GroupId(key.0)));
        groups.dedup();
        Ok(groups)
    }

    fn maps(&self, group: GroupId) -> Result<Vec<u32>, Refused> {
        self.read_fault.begin_read()?;
        let number = |name: &Name| match *name {
            Name::Map((of, number)) if of == group => Some(number),
            _ => None,
        };
        Ok(self.shared.keys().filter_map(number).collect())
    }

    fn size(&self, name: Name) -> Result<Option<u64>, Refused> {
        self.read_fault.begin_read()?;
        let size = |file: &File| match name {
            Name::Shared(_) => {
                let sectors = file.content.0.chunks(SECTOR_SIZE);
                sectors.filter(|it| *it != [0; SECTOR_SIZE]).count() * SECTOR_SIZE
            }
            _ => file.size(),
        };
        Ok(self.named(name).map(|file| size(file) as u64))
    }

    fn read(&self, name: Name, position: u64, target: &mut [u8]) -> Result<Found, Refused> {
        if self.read_fault.strikes() {
            return if self.read_fault.is_damage { Ok(Found::Damaged) } else { Err(Refused) };
        }
        let Some(file) = self.named(name) else {
            return Ok(Found::Missing);
        };
        let rest = file.content.0.get(position as usize..).unwrap_or_default();
        let size = rest.len().min(target.len());
        target[..size].copy_from_slice(&rest[..size]);
        Ok([Found::Damaged, Found::Whole][usize::from(size == target.len())])
    }

    fn has_data(&self, segment: Segment, range: Range<u64>) -> Result<bool, Refused> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        ReadDisk::read(self, Name::Segment(segment), range.start, &mut bytes)?;
        Ok(bytes.iter().any(|byte| *byte != 0))
    }
}

impl WriteDisk for Disk {
    fn is_transient(_: &Refused) -> bool {
        true
    }

    fn link(&mut self, slot: u32, file: u64) -> Result<(), Refused> {
        self.begin_change(true)?;
        // The content is copied on write, like a journal file that is replaced.
        let content = self.journal[slot as usize].content.clone();
        self.insert(Name::Shared(file), content);
        Ok(())
    }

    fn put(&mut self, name: Name, bytes: &[u8]) -> Result<(), Refused> {
        self.begin_change(true)?;
        self.insert(name, Content(Arc::new(bytes.to_vec())));
        Ok(())
    }

    fn write(&mut self, segment: Segment, position: u64, bytes: &[u8]) -> Result<(), Refused> {
        self.begin_change(true)?;
        if let Some(file) = self.segments.get_mut(&(segment.0.0, segment.1)) {
            file.put(position as usize, bytes, true);
        }
        Ok(())
    }

    fn delete(&mut self, name: Name) -> Result<(), Refused> {
        self.begin_change(false)?;
        self.shared.remove(&name);
        Ok(())
    }

    fn punch(&mut self, file: u64, holes: &[Range<u64>]) -> Result<(), Refused> {
        self.begin_change(false)?;
        if let Some(file) = self.shared.get_mut(&Name::Shared(file)) {
            let content = file.content.write();
            let size = content.len();
            for hole in holes {
                content[size.min(hole.start as usize)..size.min(hole.end as usize)].fill(0);
            }
        }
        Ok(())
    }
}
