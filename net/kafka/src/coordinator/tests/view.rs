//! What a monitor learns from the log in Kafka's format.

use bytes::Buf;
use ringwood_net::client::Message;

use super::*;
use crate::coordinator::view;
use crate::wire::reader::Reader;

/// The offset and commit time of each group's partitions.
type Known = BTreeMap<(String, Partition), (i64, i64)>;

fn learn(known: &mut Known, message: Message) -> Option<()> {
    let mut key = Reader::new(message.key?);
    if key.i16()? == 1 {
        let key = (key.string()?, Partition::new(&key.string()?, key.i32()?));
        match message.value {
            Some(it) => known.insert(key, ((&it[2..]).get_i64(), (&it[it.len() - 8..]).get_i64())),
            None => known.remove(&key),
        };
    }
    Some(())
}

#[test]
fn a_monitor_that_reads_every_record_has_the_offsets_of_the_coordinator() {
    for seed in 0..40 {
        let (mut random, mut rig) = (fastrand::Rng::with_seed(seed), Rig::new());
        let (mut known, mut read_count, mut next) = (Known::new(), 0, 0);
        rig.retention = Some(Duration::from_secs(5));
        for step in 1..100 {
            (rig.group, rig.groups.time) = (format!("g{}", random.u8(..3)), step);
            let (log, now) = (GroupId(random.u32(1..3)), rig.now);
            let topic = format!("t{}", log.0);
            match random.u8(..12) {
                0 => drop(rig.groups.delete(&rig.group, now)),
                1 => drop(rig.groups.delete_offsets(&rig.group, &[Partition::new(&topic, 1)], now)),
                2 => rig.deleted_log = random.bool().then_some(log),
                3 => rig.pass(random.u64(..5)),
                4 => rig.fail_over(),
                5..8 => rig.write_all(),
                _ => {
                    let value = Committed { log, ..committed(step, 0) };
                    rig.commit("", &topic, random.i32(1..70), &value).unwrap();
                }
            }
            if !rig.writer.is_idle(&rig.groups) {
                continue;
            }
            assert_eq!((rig.first_offset, rig.groups.backlog.size()), (0, 0));
            for (offset, record) in (0..).zip(&rig.log).skip(read_count) {
                for (offset, message) in view::messages(offset, record, |_, _| true) {
                    assert!(std::mem::replace(&mut next, offset + 1) <= offset);
                    learn(&mut known, message).unwrap();
                }
            }
            read_count = rig.log.len();
            let stored = rig.groups.by_name.iter().flat_map(|(name, group)| {
                let offsets = group.offsets.all().iter();
                offsets.map(|(key, it)| ((name.clone(), key.clone()), (it.offset, it.offset)))
            });
            assert!(known == stored.collect(), "seed {seed}, step {step}");
        }
    }
}
