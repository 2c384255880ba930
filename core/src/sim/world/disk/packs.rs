//! A simulated disk's pack files.

use std::convert::Infallible;

use bytes::Bytes;

use super::{Disk, Target};
use crate::pack::PackIndex;
use crate::pack::format::DATA_AT;
use crate::shard::{SegmentWriteId, Source};

/// A few packs, so that runs reach the limit.
const WASTE_SIZE_MAX: u64 = 256 << 10;

impl Disk {
    /// Reads the packs as a starting process does, and checks that no acknowledged segment write is lost.
    pub(crate) fn open_packs(&mut self) {
        self.pack_index = PackIndex::new(WASTE_SIZE_MAX);
        for (number, file) in &self.packs {
            let start = &file.content.0[..DATA_AT.min(file.size())];
            self.pack_index.add_found(*number, file.size() as u64, start);
        }
        if let Some(newest) = self.pack_index.newest() {
            self.file_mut(Target::Pack(newest)).sync();
        }
        self.written.get_or_insert_default().on_start();
        for ((group, number), size) in self.written.iter().flat_map(|it| it.sizes()) {
            let source = Source::Segment { group, number };
            let file = self.file(source).map(|file| file.content.share());
            self.with_parts(source, 0, size, file.unwrap_or_default());
        }
    }

    /// Lays a segment's spans and packed writes over the result of a read of its file, and checks the outcome.
    pub(super) fn with_parts(
        &self,
        source: Source,
        position: u64,
        size: usize,
        mut bytes: Bytes,
    ) -> Bytes {
        let Source::Segment { group, number } = source else {
            return bytes;
        };
        bytes = self.with_spans((group, number), (position, size), bytes);
        if let Some(packed) = self.pack_index.packed((group, number)) {
            let mut filled = bytes.to_vec();
            let Ok(()) = packed.fill(position, size, &mut filled, self.pack_reader());
            bytes = filled.into();
        }
        if let Some(written) = &self.written {
            written.check((group, number), position, size, &bytes);
        }
        bytes
    }

    pub(crate) fn pack_reader(&self) -> impl Fn(u64, u64, &mut [u8]) -> Result<(), Infallible> {
        |number, at, target| {
            let pack = self.packs.get(&number);
            let rest = pack.and_then(|pack| pack.content.0.get(at as usize..)).unwrap_or_default();
            let size = rest.len().min(target.len());
            target[..size].copy_from_slice(&rest[..size]);
            Ok(())
        }
    }

    pub(crate) fn has_file(&self, source: Source) -> bool {
        self.file(source).is_some()
    }

    pub(crate) fn delete_pack(&mut self, number: u64) {
        self.packs.remove(&number);
    }

    /// The packs that have data, and their sizes.
    pub(crate) fn packs(&self) -> Vec<(Target, usize)> {
        let packs = self.packs.iter().filter(|(_, file)| file.size() > DATA_AT);
        packs.map(|(number, file)| (Target::Pack(*number), file.size())).collect()
    }

    /// A segment write or replacement is acknowledged.
    pub(crate) fn on_segment_stored(&mut self, write: SegmentWriteId) {
        if let Some(written) = &mut self.written {
            written.on_stored(write, |(group, number)| {
                self.segments[&(group.0, number)].content.share()
            });
        }
    }
}
