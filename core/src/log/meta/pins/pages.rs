//! The whole pins file: the first page, and overflow pages for further peers and later logs.
//!
//! Each page is an independent sector pair. An entry never moves between pages, so no change needs
//! more than one atomic write. A sector of an overflow page:
//!
//! ```text
//! 0        16         24            28          32          3104
//! | header | sequence | group count | pin count | 96 pins   | 248 groups that have diverged |
//! ```

use super::{
    ACCESS_REVISION_AT, PIN_COUNT_AT, PIN_SIZE, PINS_FILE_SIZE, Pin, Pins, PinsDamaged,
    SEQUENCE_AT, SectorKind, Start, pin_at, put_pin, put_u32, put_u64, u32_at, u64_at,
};
use crate::id::{GroupId, Lsn, NodeId};
use crate::limits::{SECTOR_SIZE, START_COUNT_MAX, VOTER_COUNT_MAX};

/// Has room for twice as many peers as gossip supports.
pub const PINS_FILE_SIZE_MAX: usize = 256 * PINS_FILE_SIZE;

const GROUP_COUNT_AT: usize = SEQUENCE_AT + 8;
const PINS_AT: usize = PIN_COUNT_AT + 4;
const PAGE_PIN_COUNT: usize = 96;
const GROUPS_AT: usize = PINS_AT + PAGE_PIN_COUNT * PIN_SIZE;
const PAGE_GROUP_COUNT: usize = (SECTOR_SIZE - GROUPS_AT) / 4;
const KIND: SectorKind =
    SectorKind { magic: u32::from_le_bytes(*b"RWPX"), version: 1, end_at: SECTOR_SIZE };

#[derive(Debug, Default)]
struct Page {
    /// In an overflow page, `stopped` holds group ids and there are no starts.
    content: Pins,
    /// The durable sequence number of each sector.
    stored: [u64; 2],
}

/// The content of a pins file, and which of it is durable.
#[derive(Debug)]
pub struct PinsFile {
    node_tag: u32,
    /// The shard's founding logs, which the first page identifies by position.
    founding: Vec<GroupId>,
    pages: Vec<Page>,
    /// Part of the first page. It is 0 below feature level 4.
    access_revision: u64,
    /// The page and sector being written, and their sequence number.
    writing: Option<(usize, usize, u64)>,
}

/// A page and its first sequence number that includes some change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change(usize, u64);

impl PinsFile {
    /// Decodes a file. `founding` lists the shard's founding logs in ascending order.
    pub fn read(file: &[u8], node_tag: u32, founding: Vec<GroupId>) -> Result<Self, PinsDamaged> {
        let overflow = file
            .chunks(PINS_FILE_SIZE)
            .skip(1)
            .map(|page| Pins::newest_by(page, |bytes| decode(bytes, node_tag)));
        let mut pages = Vec::new();
        for newest in std::iter::once(Pins::newest(file, node_tag)).chain(overflow) {
            let (content, sector) = newest?;
            let mut stored = [0, 0];
            stored[sector] = content.sequence;
            pages.push(Page { content, stored });
        }
        let newest = pages[0].stored.iter().position(|it| *it > 0);
        Ok(Self {
            access_revision: newest
                .map_or(0, |at| u64_at(file, at * SECTOR_SIZE + ACCESS_REVISION_AT)),
            node_tag,
            founding,
            pages,
            writing: None,
        })
    }

    /// The page with this node's starts.
    pub(crate) fn first(&self) -> &Pins {
        &self.pages[0].content
    }

    pub(crate) fn add_start(&mut self, start: Start, beginning: Lsn) -> Change {
        self.edit(0, |page| {
            page.starts.insert(0, start);
            page.starts.truncate(START_COUNT_MAX);
            page.beginnings.insert(0, beginning);
            page.beginnings.truncate(START_COUNT_MAX);
        })
    }

    pub(crate) fn access_revision(&self) -> u64 {
        self.access_revision
    }

    pub(crate) fn set_access_revision(&mut self, revision: u64) -> Change {
        self.access_revision = revision;
        self.edit(0, |_| ())
    }

    /// The pins of all pages.
    pub fn pins(&self) -> impl Iterator<Item = &Pin> {
        self.pages.iter().flat_map(|page| &page.content.pins)
    }

    pub(crate) fn set_pin(&mut self, pin: Pin) -> Change {
        let known = self
            .pages
            .iter()
            .position(|page| page.content.pins.iter().any(|it| it.node == pin.node));
        let at = match known {
            Some(at) => at,
            None if self.first().pins.len() < VOTER_COUNT_MAX => 0,
            None => self.overflow_page(|page| page.pins.len() < PAGE_PIN_COUNT),
        };
        self.edit(at, |page| match page.pins.binary_search_by_key(&pin.node, |it| it.node) {
            Ok(at) => page.pins[at] = pin,
            Err(at) => page.pins.insert(at, pin),
        })
    }

    /// Removes the selected nodes' pins, and returns whether there were any.
    pub fn unpin(&mut self, selects: impl Fn(NodeId) -> bool) -> bool {
        let mut has_changed = false;
        for Page { content, .. } in &mut self.pages {
            if content.pins.extract_if(.., |pin| selects(pin.node)).count() > 0 {
                content.sequence += 1;
                has_changed = true;
            }
        }
        has_changed
    }

    /// The logs whose replica has diverged.
    pub fn diverged(&self) -> impl Iterator<Item = GroupId> {
        let founding = self.first().stopped.iter().filter_map(|at| self.founding.get(*at));
        let later = self.pages[1..].iter().flat_map(|page| &page.content.stopped);
        founding.copied().chain(later.map(|group| GroupId(*group as u32)))
    }

    pub(crate) fn set_diverged(&mut self, group: GroupId, is_diverged: bool) {
        if self.diverged().any(|it| it == group) == is_diverged {
            return;
        }
        let id = group.0 as usize;
        let (at, key) = match self.founding.binary_search(&group) {
            Ok(position) => (0, position),
            Err(_) if is_diverged => {
                (self.overflow_page(|page| page.stopped.len() < PAGE_GROUP_COUNT), id)
            }
            Err(_) => (self.overflow_page(|page| page.stopped.contains(&id)), id),
        };
        self.edit(at, |page| {
            if !page.stopped.remove(&key) {
                page.stopped.insert(key);
            }
        });
    }

    /// The first suitable overflow page, or a new one.
    fn overflow_page(&mut self, suits: impl Fn(&Pins) -> bool) -> usize {
        let found = (1..self.pages.len()).find(|at| suits(&self.pages[*at].content));
        found.unwrap_or_else(|| {
            self.pages.push(Page::default());
            assert!(self.pages.len() * PINS_FILE_SIZE <= PINS_FILE_SIZE_MAX);
            self.pages.len() - 1
        })
    }

    fn edit(&mut self, at: usize, change: impl FnOnce(&mut Pins)) -> Change {
        let content = &mut self.pages[at].content;
        change(content);
        content.sequence += 1;
        Change(at, content.sequence)
    }

    pub(crate) fn is_durable(&self, Change(at, sequence): Change) -> bool {
        self.pages[at].stored.iter().any(|stored| *stored >= sequence)
    }

    /// The page to write next, unless a write is in flight.
    pub(crate) fn due_page(&self) -> Option<usize> {
        let due = self.pages.iter().position(|page| page.stored != [page.content.sequence; 2]);
        due.filter(|_| self.writing.is_none())
    }

    /// The byte position and content of the next write, if one is due.
    pub fn next_write(&mut self) -> Option<(u64, [u8; SECTOR_SIZE])> {
        let at = self.due_page()?;
        let Page { content, stored } = &self.pages[at];
        let sector = usize::from(stored[0] > stored[1]);
        self.writing = Some((at, sector, content.sequence));
        let bytes = match at {
            0 => {
                let mut bytes = content.encode(self.node_tag);
                put_u64(&mut bytes, ACCESS_REVISION_AT, self.access_revision);
                super::KIND.seal(&mut bytes, self.node_tag);
                bytes
            }
            _ => encode(content, self.node_tag),
        };
        Some(((at * PINS_FILE_SIZE + sector * SECTOR_SIZE) as u64, bytes))
    }

    /// That write is durable.
    pub fn on_stored(&mut self) {
        let (at, sector, sequence) = self.writing.take().expect("a write is in flight");
        self.pages[at].stored[sector] = sequence;
    }
}

fn encode(page: &Pins, node_tag: u32) -> [u8; SECTOR_SIZE] {
    let mut bytes = [0; SECTOR_SIZE];
    put_u64(&mut bytes, SEQUENCE_AT, page.sequence);
    put_u32(&mut bytes, GROUP_COUNT_AT, page.stopped.len() as u32);
    put_u32(&mut bytes, PIN_COUNT_AT, page.pins.len() as u32);
    for (at, pin) in page.pins.iter().enumerate() {
        put_pin(&mut bytes, PINS_AT + at * PIN_SIZE, pin);
    }
    for (at, group) in page.stopped.iter().enumerate() {
        put_u32(&mut bytes, GROUPS_AT + at * 4, *group as u32);
    }
    KIND.seal(&mut bytes, node_tag);
    bytes
}

fn decode(bytes: &[u8], node_tag: u32) -> Option<Pins> {
    if !KIND.is_valid(bytes, node_tag) {
        return None;
    }
    let [group_count, pin_count] =
        [GROUP_COUNT_AT, PIN_COUNT_AT].map(|at| u32_at(bytes, at) as usize);
    (group_count <= PAGE_GROUP_COUNT && pin_count <= PAGE_PIN_COUNT).then(|| Pins {
        sequence: u64_at(bytes, SEQUENCE_AT),
        pins: (0..pin_count).map(|at| pin_at(bytes, PINS_AT + at * PIN_SIZE)).collect(),
        stopped: (0..group_count).map(|at| u32_at(bytes, GROUPS_AT + at * 4) as usize).collect(),
        ..Pins::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Incarnation;

    fn open(file: &[u8]) -> Result<PinsFile, PinsDamaged> {
        PinsFile::read(file, 5, vec![GroupId(2), GroupId(4)])
    }

    fn pin(node: u64) -> Pin {
        Pin {
            node: NodeId(node),
            incarnation: Incarnation(node + 1),
            start: Start { generation: 3, number: node + 2 },
        }
    }

    /// Also checks that the file would open if any of the writes were torn.
    fn store(pins: &mut PinsFile, file: &mut Vec<u8>) {
        while let Some((position, sector)) = pins.next_write() {
            let range = position as usize..position as usize + SECTOR_SIZE;
            file.resize(file.len().max(range.end), 0);
            let before = open(file).unwrap();
            file[range.clone()].fill(0xa5);
            let torn = open(file).unwrap();
            assert!(torn.pins().eq(before.pins()) && torn.diverged().eq(before.diverged()));
            file[range].copy_from_slice(&sector);
            pins.on_stored();
        }
    }

    #[test]
    fn the_file_grows_only_beyond_the_founding_nodes_and_logs() {
        let (mut pins, mut file) = (open(&[]).unwrap(), Vec::new());
        (1..=6).for_each(|node| _ = pins.set_pin(pin(node)));
        pins.set_diverged(GroupId(4), true);
        store(&mut pins, &mut file);
        assert_eq!(file.len(), PINS_FILE_SIZE);
        assert_eq!(Pins::newest(&file, 5).unwrap().0.stopped, [1].into());

        (1..=300).for_each(|node| _ = pins.set_pin(pin(node)));
        (5..600).for_each(|group| pins.set_diverged(GroupId(group), true));
        store(&mut pins, &mut file);
        let mut pins = open(&file).unwrap();
        assert!(pins.unpin(|node| node.0 > 250));
        pins.set_diverged(GroupId(4), false);
        pins.set_diverged(GroupId(599), false);
        store(&mut pins, &mut file);
        let pins = open(&file).unwrap();
        assert!(pins.pins().copied().eq((1..=250).map(pin)));
        assert!(pins.diverged().eq((5..599).map(GroupId)));

        for at in (PINS_FILE_SIZE..PINS_FILE_SIZE + SECTOR_SIZE).step_by(97) {
            let mut file = file.clone();
            file[at] ^= 1;
            assert!(open(&file).unwrap().pins().eq(pins.pins()));
            file[at + SECTOR_SIZE] ^= 1;
            assert!(open(&file).is_err());
        }
    }
}
