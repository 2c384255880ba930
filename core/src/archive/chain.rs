//! Follows the links from a head. Any record is at most three footers away.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;

use super::object::Footer;
use super::{Error, Head, Link, Name, Objects, Piece, Writer};
use crate::frame::sum::crc32c;
use crate::limits::LARGE_BODY_SIZE_MAX;
use crate::log::block::BlockHeader;

/// No object reaches this size.
const STORED_SIZE_MAX: u64 = 2 * LARGE_BODY_SIZE_MAX as u64;

/// The objects that hold a log's records from `start` on. Earlier ones are never read.
#[derive(Debug)]
pub struct Chain<'a, O> {
    objects: &'a O,
    head: Head,
    start: u64,
    /// It has bridged damage with a listing, so not all its links are the committed ones.
    pub(super) has_salvaged: Cell<bool>,
}

/// The first block of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    Offset(u64),
    /// The index of a large append's fragment.
    Fragment(u64),
}

type Outcome<T, O> = Result<T, Error<<O as Objects>::Cause>>;

impl Want {
    /// Whether it is in or before blocks that end at this offset and index.
    #[must_use]
    pub fn is_reached(self, end: u64, index: u64) -> bool {
        match self {
            Self::Offset(offset) => offset < end,
            Self::Fragment(wanted) => wanted <= index,
        }
    }
}

/// The newest of the listed objects that is wanted and intact. It downloads them whole. An object that no
/// log has committed will do, because it too holds only committed records.
pub async fn newest_intact<E>(
    names: &[String],
    is_wanted: impl Fn(&Name) -> bool,
    read: impl AsyncFn(String, Range<u64>) -> Result<Bytes, E>,
) -> Result<Option<Link>, E> {
    let names = names.iter().filter(|it| !it.contains('#'));
    let names = names.filter_map(|it| Some((Name::parse(it).filter(&is_wanted)?, it)));
    let mut names = Vec::from_iter(names);
    names.sort_unstable_by_key(|(it, _)| (it.origin, it.number, it.end));
    while let Some((name, text)) = names.pop() {
        if let Some(link) = Link::of(name, &read(text.clone(), 0..STORED_SIZE_MAX).await?) {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

impl<'a, O: Objects> Chain<'a, O> {
    pub fn new(objects: &'a O, head: Head, start: u64) -> Self {
        Self { objects, head, start, has_salvaged: Cell::new(false) }
    }

    fn newest(&self) -> Vec<Link> {
        let links = self.head.previous.into_iter().chain([self.head.last]);
        links.filter(|it| it.end > self.start).collect()
    }

    async fn footer(&self, link: &Link) -> Outcome<Footer, O> {
        if link.footer_size == 0 {
            return Err(Error::Damaged(*link));
        }
        let bytes = self.objects.read(link, link.size.into()..link.stored_size()).await?;
        link.check_footer(&bytes).ok_or(Error::Damaged(*link))
    }

    /// The links of the first of these two adjacent objects that is intact, and then both.
    async fn stored_links(&self, pair: &[Link]) -> Outcome<Vec<Link>, O> {
        let mut links = match (self.footer(&pair[0]).await, pair.get(1)) {
            (Err(Error::Damaged(_)), Some(next)) => self.footer(next).await?.links,
            (footer, _) => footer?.links,
        };
        links.retain(|it| it.end > self.start && it.number < pair[0].number);
        links.extend(pair.iter().take(2));
        match self.has_predecessor(&links, links.len() - pair.len().min(2)) {
            true => Ok(links),
            false => Err(Error::Damaged(pair[0])),
        }
    }

    /// The same, also if both are damaged. One link without a footer then stands for the damaged objects
    /// before them. Unknown times and positions are the latest possible, so that nothing expires early.
    async fn links(&self, pair: &[Link]) -> Outcome<Vec<Link>, O> {
        let next = match self.stored_links(pair).await {
            Err(Error::Damaged(_)) => pair[0],
            links => return links,
        };
        let intact = self.objects.salvage(&next).await?;
        let intact = intact.filter(|it| it.end > self.start).map(|it| Link {
            time: next.time,
            position: next.position.saturating_sub(it.size.into()),
            ..it
        });
        let gap = Link {
            number: next.number.saturating_sub(1),
            id: 0,
            first: intact.map_or(self.start, |it| it.end),
            end: next.first,
            size: 0,
            footer_size: 0,
            ..next
        };
        self.has_salvaged.set(true);
        let found = intact.into_iter().chain((gap.first < gap.end).then_some(gap));
        Ok(found.chain(pair.iter().take(2).copied()).collect())
    }

    /// Whether no object is left out directly before the one at this position.
    fn has_predecessor(&self, links: &[Link], at: usize) -> bool {
        let (it, before) = (&links[at], links[..at].last());
        it.first <= self.start
            || before.is_some_and(|before| before.number + 1 == it.number || before.end == it.first)
    }

    /// The first object that matches. All later ones must match too.
    pub(super) async fn find(&self, matches: impl Fn(&Link) -> bool) -> Outcome<Option<Link>, O> {
        let mut links = self.newest();
        while let Some(at) = links.iter().position(&matches) {
            if self.has_predecessor(&links, at) {
                return Ok(Some(links[at]));
            }
            links = self.links(&links[at..]).await?;
        }
        Ok(None)
    }

    /// All objects, in order.
    pub async fn all(&self) -> Outcome<Vec<Link>, O> {
        let mut links = self.newest();
        while let Some(at) = (0..links.len()).rfind(|at| !self.has_predecessor(&links, *at)) {
            let earlier = self.links(&links[at..]).await?;
            links.splice(..links.len().min(at + 2), earlier);
        }
        Ok(links)
    }

    /// Continues after the head. If both its objects are damaged, the next footer links only them.
    pub(super) async fn writer(&self) -> Outcome<Writer, O> {
        let mut links = self.newest();
        if !links.is_empty() && !self.has_predecessor(&links, 0) {
            links = match self.stored_links(&links).await {
                Err(Error::Damaged(_)) => links,
                stored => stored?,
            };
        }
        let last = Some(self.head.last);
        Ok(Writer { last, links })
    }

    /// An object, and its pieces from the wanted one on.
    pub async fn locate(&self, want: Want) -> Outcome<Option<(Link, Vec<Piece>)>, O> {
        let Some(link) = self.find(|it| want.is_reached(it.end, it.index)).await? else {
            return Ok(None);
        };
        let mut pieces = self.footer(&link).await?.pieces;
        pieces.retain(|it| want.is_reached(it.end, it.index));
        Ok(Some((link, pieces)))
    }

    /// The verified blocks of a piece.
    async fn load(&self, link: &Link, piece: &Piece) -> Outcome<Bytes, O> {
        let bytes = self.objects.read(link, piece.range()).await?;
        match bytes.len() == piece.size as usize && crc32c(&bytes) == piece.sum {
            true => Ok(bytes),
            false => Err(Error::Damaged(*link)),
        }
    }

    /// The wanted block, and further ones up to `size_max`. It is empty if no object has that block, or if
    /// it is a fragment of records that all lie before the start.
    pub async fn read(&self, want: Want, size_max: u32) -> Outcome<Bytes, O> {
        let first = |bytes: &[u8]| BlockHeader::read(bytes).ok().map(|it| it.first_offset.0);
        let bytes = self.read_stored(want, size_max).await?;
        let is_trimmed = matches!(want, Want::Fragment(_))
            && first(&bytes).is_some_and(|it| it < self.start)
            && first(&bytes) != first(&self.read_stored(Want::Offset(self.start), 1).await?);
        Ok(if is_trimmed { Bytes::new() } else { bytes })
    }

    async fn read_stored(&self, want: Want, size_max: u32) -> Outcome<Bytes, O> {
        let Some((link, pieces)) = self.locate(want).await? else {
            return Ok(Bytes::new());
        };
        let piece = pieces.first().ok_or(Error::Damaged(link))?;
        let (bytes, mut range) = (self.load(&link, piece).await?, 0..0);
        while let Some(Ok(header)) = bytes.get(range.end..).map(BlockHeader::read) {
            let end = range.end + header.size as usize;
            let is_wanted = match want {
                Want::Offset(offset) => offset < header.next_offset().0,
                Want::Fragment(index) => index == header.index.0 && header.record_count == 0,
            };
            match range.is_empty() {
                true if !is_wanted => range.start = end,
                false if !is_wanted || end - range.start > size_max as usize => break,
                _ => {}
            }
            range.end = end;
        }
        Ok(bytes.slice(range))
    }
}
