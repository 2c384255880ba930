//! A sequence conflict proves that the other append is committed.

use ringwood_core::client::{AppendError, Message, Options, RecordsBuilder};
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::Nanos;

use crate::support::Cluster;
use crate::support::remote::Remote;

#[test]
fn a_conflict_with_an_uncommitted_append_is_not_reported_until_that_commits() {
    let mut cluster = Cluster::new(3);
    for _ in 0..8 {
        let group = cluster.create(&[0, 1, 2]);
        cluster.fill(group, 0..1);
        let leader = cluster.leader(group);
        let commit = |it: &Cluster| it.replica(leader, group).unwrap().commit;
        let before = commit(&cluster);
        let mut options = Options::default();
        options.conditions.operation = Operation::Sequenced;
        options.conditions.has_attributes = true;
        let mut remotes = ["one", "other"].map(|value| {
            let mut records = RecordsBuilder::new();
            records.push_message(Message::new(value));
            let mut remote = Remote::new(7, Nanos::from_millis(20_000));
            remote.submit(cluster.now, group, 0, records.finish(), options);
            remote
        });
        cluster.until("both results", |it| {
            remotes.iter_mut().for_each(|remote| remote.turn(it));
            let count = remotes.iter().map(|it| it.results.len()).sum::<usize>();
            assert!(count == 0 || commit(it) > before, "a result precedes the commit");
            count == 2
        });
        let results = remotes.map(|it| it.results[&0]);
        let conflict = Err(AppendError::SequenceConflict);
        assert!(results.contains(&Ok(1)) && results.contains(&conflict), "{results:?}");
    }
}
