//! The bytes and the name of an object. See "Archived objects" in docs/reference/disk-format.md.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

use super::{Head, Link, Want};
use crate::frame::sum::crc32c;
use crate::limits::FETCH_SIZE_MAX;
use crate::log::block::Block;

/// The bytes of blocks in an object, unless it has one larger append.
pub const OBJECT_SIZE: usize = 16 << 20;
/// Objects are numbered in series of this length. A footer links all earlier objects of its series, and
/// the last two of each earlier series, so that one damaged object hides no other.
pub(super) const SERIES_LENGTH: u64 = 128;
const MAGIC: &[u8] = b"RWA\x01";
/// Room for a usual footer, and for the headers of a large append's blocks.
const SPARE_SIZE: usize = 64 << 10;

/// What a listing tells about an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    pub number: u64,
    pub end: u64,
    pub origin: u64,
    pub id: u64,
}

/// Consecutive blocks that are read and verified together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    pub(super) position: u32,
    pub(super) size: u32,
    pub(super) sum: u32,
    /// The offset after its last record.
    pub end: u64,
    /// The index of its last block.
    pub(super) index: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) pieces: Vec<Piece>,
    pub(super) links: Vec<Link>,
}

/// Collects the blocks of an object.
#[derive(Debug)]
pub struct Builder {
    bytes: Vec<u8>,
    pieces: Vec<Piece>,
    offsets: Range<u64>,
    size_max: usize,
    /// The checksum of the last block.
    pub last_sum: u32,
}

/// Continues a chain of objects.
#[derive(Debug, Default)]
pub struct Writer {
    pub(super) last: Option<Link>,
    /// Those that the next footer may need, in order.
    pub(super) links: Vec<Link>,
}

impl Link {
    /// The object's name in its log's folder.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{:010}-{}-{}-{:016x}", self.number, self.end, self.origin, self.id)
    }

    /// Derives the link from the whole object, unless that is corrupt. Its time and position stay 0.
    pub(super) fn of(name: Name, object: &Bytes) -> Option<Self> {
        let mut size = 0;
        while !object[size..].starts_with(MAGIC) {
            size += Block::check(&object[size..]).ok()?.bytes().len();
        }
        let footer = &object[size..];
        let last = Footer::decode(footer)?.pieces.pop()?;
        let it = Self {
            number: name.number,
            origin: name.origin,
            id: name.id,
            first: Block::check(object).ok()?.header().first_offset.0,
            end: last.end,
            index: last.index,
            size: size as u32,
            footer_size: footer.len() as u32,
            footer_sum: crc32c(footer),
            ..Self::default()
        };
        (it.end == name.end && it.blocks_of(object).is_some()).then_some(it)
    }

    /// The blocks of the whole object, unless it is corrupt.
    #[must_use]
    pub fn blocks_of(&self, object: &Bytes) -> Option<Bytes> {
        self.damage_in(object).is_none().then(|| object.slice(..self.size as usize))
    }

    /// A read that fails, if the whole object is corrupt.
    pub(super) fn damage_in(&self, object: &[u8]) -> Option<Want> {
        let (blocks, footer) = object.split_at(object.len().min(self.size as usize));
        let Some(footer) = self.check_footer(footer) else {
            return Some(Want::Offset(self.end.saturating_sub(1)));
        };
        let bytes = |it: &Piece| blocks.get(it.position as usize..)?.get(..it.size as usize);
        let piece = footer.pieces.iter().find(|it| bytes(it).map(crc32c) != Some(it.sum))?;
        Some(Want::Fragment(piece.index))
    }

    pub(super) fn check_footer(&self, bytes: &[u8]) -> Option<Footer> {
        (crc32c(bytes) == self.footer_sum).then(|| Footer::decode(bytes))?
    }

    /// The object's bytes with its footer.
    #[must_use]
    pub fn stored_size(&self) -> u64 {
        u64::from(self.size) + u64::from(self.footer_size)
    }
}

impl Name {
    /// Also accepts `NAME#N`, which an unfinished write leaves in a directory.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let mut fields = name.split('#').next()?.splitn(4, '-');
        let mut number = || fields.next()?.parse().ok();
        Some(Self {
            number: number()?,
            end: number()?,
            origin: number()?,
            id: u64::from_str_radix(fields.next().filter(|it| it.len() == 16)?, 16).ok()?,
        })
    }

    /// Whether it has earlier records of the same history. Another origin may hold some that a recovery lost.
    #[must_use]
    pub fn precedes(&self, link: &Link) -> bool {
        self.number < link.number && self.end <= link.first && self.origin == link.origin
    }
}

impl Piece {
    /// Its bytes in the object.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.position.into()..u64::from(self.position) + u64::from(self.size)
    }
}

impl Footer {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, mut pieces, mut position) = (&mut bytes.strip_prefix(MAGIC)?, Vec::new(), 0);
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let piece = Piece {
                position,
                size: bytes.try_get_u32_le().ok()?,
                sum: bytes.try_get_u32_le().ok()?,
                end: bytes.try_get_u64_le().ok()?,
                index: bytes.try_get_u64_le().ok()?,
            };
            position = position.checked_add(piece.size)?;
            pieces.push(piece);
        }
        let mut links = Vec::new();
        while !bytes.is_empty() {
            links.push(Link::decode(bytes)?);
        }
        Some(Self { pieces, links })
    }
}

impl Builder {
    /// The first block must hold the offset `from`.
    #[must_use]
    pub fn new(from: u64, size_max: usize) -> Self {
        Self { bytes: Vec::new(), pieces: Vec::new(), offsets: from..from, size_max, last_sum: 0 }
    }

    /// The offset after the last record.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.offsets.end
    }

    /// Makes room for a block of records and its fragments. Returns false if they belong in the next object.
    pub fn reserve(&mut self, block: &Block<'_>) -> bool {
        let body_size =
            block.stub().filter(|it| it.fragment_count > 0).map_or(0, |it| it.body_size);
        let size = self.bytes.len() + block.bytes().len() + body_size as usize;
        if size > self.size_max && !self.bytes.is_empty() {
            return false;
        }
        if size + SPARE_SIZE / 2 > self.bytes.capacity() {
            let capacity = self.size_max.min(16 * size).max(size) + SPARE_SIZE;
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        true
    }

    /// Adds the next block of records, or a fragment of it.
    pub fn push(&mut self, block: &Block<'_>) {
        let (header, position) = (block.header(), self.bytes.len() as u32);
        if position == 0 && header.first_offset.0 < self.offsets.start {
            self.offsets = header.first_offset.0..header.first_offset.0;
        }
        assert_eq!(header.first_offset.0, self.end(), "blocks are consecutive");
        (self.offsets.end, self.last_sum) = (header.next_offset().0, header.sum);
        let open = self.pieces.pop_if(|it| it.size + header.size <= FETCH_SIZE_MAX);
        self.pieces.push(Piece {
            position: open.map_or(position, |it| it.position),
            size: open.map_or(0, |it| it.size) + header.size,
            sum: 0,
            end: self.offsets.end,
            index: header.index.0,
        });
        self.bytes.extend_from_slice(block.bytes());
    }
}

impl Writer {
    /// Continues after these objects, which [`Chain::all`](super::Chain::all) has listed.
    #[must_use]
    pub fn after(links: Vec<Link>) -> Self {
        let last = links.last().copied();
        Self { last, links }
    }

    /// Returns the bytes of the next object, which has at least one record, and the head that ends with it.
    pub fn finish(&mut self, builder: Builder, origin: u64, id: u64, time: u64) -> (Vec<u8>, Head) {
        let (mut bytes, previous) = (builder.bytes, self.last);
        let number = previous.map_or(0, |it| it.number + 1);
        self.links.retain(|it| {
            it.number / SERIES_LENGTH == number / SERIES_LENGTH
                || it.number % SERIES_LENGTH >= SERIES_LENGTH - 2
        });
        let mut footer = MAGIC.to_vec();
        footer.put_u32_le(builder.pieces.len() as u32);
        for piece in &builder.pieces {
            footer.put_u32_le(piece.size);
            footer.put_u32_le(crc32c(&bytes[piece.position as usize..][..piece.size as usize]));
            footer.put_u64_le(piece.end);
            footer.put_u64_le(piece.index);
        }
        self.links.iter().for_each(|it| it.encode(&mut footer));
        let last = Link {
            number,
            origin,
            id,
            first: builder.offsets.start,
            end: builder.offsets.end,
            index: builder.pieces.last().expect("it has a record").index,
            time,
            position: previous.map_or(0, |it| it.next_position()),
            size: bytes.len() as u32,
            footer_size: footer.len() as u32,
            footer_sum: crc32c(&footer),
        };
        bytes.reserve_exact(footer.len());
        bytes.append(&mut footer);
        self.links.push(last);
        self.last = Some(last);
        (bytes, Head { last, previous })
    }
}
