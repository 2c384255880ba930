use bytes::{BufMut, Bytes};

use super::*;
use crate::id::{GroupId, Index, Offset};
use crate::log::cache::Bounds;
use crate::log::test_rng::Rng;

const SLAB_SIZE: usize = 16 << 10;
const LOG: GroupId = GroupId(1);

/// A pool with everyone who holds its memory.
struct World {
    pool: Pool,
    index: BlockIndex,
    now: Nanos,
    block_count: u64,
    order_count: usize,
    /// The slices of unsent replies, each with the byte that fills it.
    replies: Vec<(u8, Bytes)>,
    lent: Vec<Slab>,
}

impl World {
    fn new(slab_count: usize) -> Self {
        let mut world = Self {
            pool: Pool::new(SLAB_SIZE),
            index: BlockIndex::new(),
            now: Nanos(0),
            block_count: 0,
            order_count: 0,
            replies: Vec::new(),
            lent: Vec::new(),
        };
        // The half slab is for the index.
        world.pool.set_limit(slab_count * SLAB_SIZE + SLAB_SIZE / 2, &mut world.index);
        world
    }

    /// Caches the log's next block, which has one record. Returns whether there was room.
    fn cache(&mut self, origin: Origin, size: usize, is_pinned: bool) -> bool {
        let Some(mut memory) = self.pool.allocate(origin, size, &mut self.index) else {
            return false;
        };
        assert_eq!(memory.capacity(), size);
        let number = self.block_count;
        self.block_count += 1;
        memory.put_bytes(number as u8, size);
        let bytes = memory.freeze();
        if is_pinned {
            self.replies.push((number as u8, bytes.clone()));
        }
        let block = Index(number + 1);
        let bounds =
            Bounds { first: block, last: block, start: Offset(number), end: Offset(number + 1) };
        let slab = self.pool.slab_of(&bytes).expect("the slab is cached");
        self.index.insert(LOG, bounds, bytes, slab, false);
        true
    }

    fn has(&self, offset: u64) -> bool {
        self.index.end_after(LOG, Offset(offset)).is_some()
    }

    /// Takes the pool's requests, as a host does after a turn.
    fn end_turn(&mut self) {
        while self.pool.order_slab(self.now, &mut self.index).is_some() {
            self.order_count += 1;
        }
        while let Some(mut slab) = self.pool.take_surplus(self.now, &self.index) {
            assert!(slab.reclaim(), "a slab with slices is returned to the kernel");
        }
    }

    fn deliver_orders(&mut self) {
        for _ in 0..std::mem::take(&mut self.order_count) {
            self.pool.add_slab(Slab::new(SLAB_SIZE));
        }
    }

    fn act(&mut self, rng: &mut Rng) {
        match rng.below(16) {
            0..8 => {
                let origin = if rng.chance(2) { Origin::Window } else { Origin::Disk };
                self.cache(origin, 1 + rng.below(SLAB_SIZE as u64) as usize, rng.chance(4));
            }
            8 => self.replies.retain(|_| rng.chance(2)),
            9 if rng.chance(4) => {
                let limit = rng.below(40 * SLAB_SIZE as u64) as usize;
                self.pool.set_limit(limit, &mut self.index);
            }
            10 if self.order_count > 0 && rng.chance(8) => {
                self.order_count -= 1;
                self.pool.add_slab(None);
            }
            10 => self.deliver_orders(),
            11 if self.lent.len() < 4 => {
                let mut slab = self.pool.lend().expect("the journal never waits");
                let mut batch = slab.take(100);
                batch.put_bytes(0xAB, 100);
                self.replies.push((0xAB, batch.freeze()));
                self.lent.push(slab);
            }
            12 | 13 => {
                if let Some(slab) = self.lent.pop() {
                    self.pool.take_back(slab);
                }
            }
            14 if rng.chance(8) => {
                self.index.drop_before(LOG, Offset(rng.below(self.block_count + 1)));
                self.pool.free_empty_slabs(&mut self.index);
            }
            _ => self.now = self.now.after(Nanos::from_millis(rng.below(40_000))),
        }
    }
}

#[test]
fn random_use_keeps_the_limit_and_every_slice_and_ends_with_nothing() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut world = World::new(rng.below(30) as usize);
        for _ in 0..1000 {
            world.act(&mut rng);
            world.end_turn();
            let pool = &world.pool;
            pool.assert_invariants(&world.index);
            assert_eq!(
                (pool.lent_count, pool.ordered_count),
                (world.lent.len(), world.order_count)
            );
            assert!(pool.pinned.len() <= world.replies.len(), "seed {seed}: nothing pins a slab");
            let returnable_count = pool.free.len() + pool.cached.len();
            let allowed_count = (pool.limit.unwrap() / SLAB_SIZE).saturating_sub(pool.lent_count);
            assert!(returnable_count <= allowed_count, "seed {seed}: the limit is exceeded");
            for (byte, slice) in &world.replies {
                let ends = [slice[0], slice[slice.len() - 1]];
                assert_eq!(ends, [*byte; 2], "seed {seed}: a slice has changed");
            }
        }
        world.replies.clear();
        for slab in world.lent.drain(..) {
            world.pool.take_back(slab);
        }
        world.deliver_orders();
        world.pool.set_limit(0, &mut world.index);
        world.end_turn();
        assert_eq!((world.pool.slab_count, world.index.size()), (0, 0), "seed {seed}");
    }
}

/// A full pool of 30 slabs, whose oldest ones a reply pins. The pool has replaced as many of those as it may.
fn with_pinned_slabs(count: usize) -> World {
    let mut world = World::new(30);
    for number in 0..30 + PINNED_COUNT_MAX {
        assert!(world.cache(Origin::Window, SLAB_SIZE, number < count));
    }
    assert_eq!(world.pool.pinned.len(), PINNED_COUNT_MAX);
    world
}

#[test]
fn a_reply_that_pins_every_slab_does_not_empty_the_cache() {
    let mut world = with_pinned_slabs(30);
    assert!(!world.cache(Origin::Disk, SLAB_SIZE, false));
    assert!(!world.cache(Origin::Window, SLAB_SIZE, false));
    assert!((9..38).all(|offset| world.has(offset)));
    world.replies.clear();
    assert!(world.cache(Origin::Window, SLAB_SIZE, false));
}

#[test]
fn slabs_that_stay_pinned_do_not_keep_new_blocks_out() {
    let mut world = with_pinned_slabs(10);
    let refused_count = (0..100).filter(|_| !world.cache(Origin::Window, SLAB_SIZE, false)).count();
    assert_eq!((refused_count, world.pool.cached.len()), (2, 28));
}

#[test]
fn a_replay_evicts_itself_once_it_has_its_share() {
    let mut world = World::new(20);
    for _ in 0..20 {
        world.cache(Origin::Window, SLAB_SIZE, false);
    }
    for _ in 0..100 {
        assert!(world.cache(Origin::Disk, SLAB_SIZE, false));
    }
    assert!((8..20).all(|offset| world.has(offset)));
    assert_eq!(world.pool.read_count(), READ_COUNT_MIN);
}

#[test]
fn only_a_fast_load_gets_slabs_ahead() {
    for (pause_ms, expected_count) in [(2_000, 0), (10, READY_COUNT_MAX)] {
        let mut world = World::new(30);
        for _ in 0..10 {
            world.now = world.now.after(Nanos::from_millis(pause_ms));
            world.end_turn();
            world.cache(Origin::Window, SLAB_SIZE, false);
            world.end_turn();
            world.deliver_orders();
        }
        assert_eq!(world.pool.free.len(), expected_count);
    }
}

#[test]
fn ordered_slabs_count_against_the_limit_before_they_arrive() {
    let mut world = World::new(6);
    for _ in 0..5 {
        world.cache(Origin::Window, SLAB_SIZE, false);
    }
    world.end_turn();
    assert_eq!(world.order_count, 1);
    world.cache(Origin::Window, SLAB_SIZE, false);
    world.deliver_orders();
    assert_eq!(world.pool.slab_count, 6);
}

#[test]
fn after_a_refused_allocation_the_pool_reuses_its_slabs_until_the_next_limit() {
    let mut world = World::new(30);
    world.cache(Origin::Window, SLAB_SIZE, false);
    world.cache(Origin::Window, SLAB_SIZE, false);
    world.end_turn();
    world.pool.add_slab(None);
    for _ in 0..5 {
        assert!(world.cache(Origin::Window, SLAB_SIZE, false));
        assert_eq!(world.pool.order_slab(world.now, &mut world.index), None);
    }
    assert_eq!((world.pool.slab_count, world.pool.refused_count()), (2, 1));
    world.pool.set_limit(30 * SLAB_SIZE, &mut world.index);
    assert_eq!(world.pool.order_slab(world.now, &mut world.index), Some(SLAB_SIZE));
}

#[test]
fn an_impossible_allocation_is_refused_without_an_abort() {
    assert!(Slab::new(1 << 60).is_none());
}
