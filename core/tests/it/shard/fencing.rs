//! Fenced, conditional and sequenced appends of real clients, under random faults.

use std::collections::BTreeMap;

use ringwood_core::client::{
    AppendError, FetchedBlocks, Message, Options, Records, RecordsBuilder, Resolution, Sequencing,
};
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::{GroupId, Nanos, Offset};
use ringwood_core::shard::Shape;

use crate::support::Cluster;
use crate::support::remote::Remote;

const LONG: Nanos = Nanos::from_millis(20_000);

/// Two records that contain their request id.
fn records(request: u64) -> Records {
    let mut builder = RecordsBuilder::new();
    for _ in 0..2 {
        builder.push_message(Message::new(request.to_le_bytes().repeat(100)).with_key("key"));
    }
    builder.finish()
}

fn options(operation: Operation, token: u64) -> Options {
    let mut options = Options::default();
    options.conditions.operation = operation;
    options.conditions.token = token;
    options.conditions.has_attributes = true;
    options
}

/// Makes one request with a new client.
fn call(
    cluster: &mut Cluster,
    group: GroupId,
    records: Records,
    options: Options,
) -> Result<u64, AppendError> {
    let mut remote = Remote::new(cluster.now.0, LONG);
    remote.submit(cluster.now, group, 0, records, options);
    cluster.until("the result", |cluster| {
        remote.turn(cluster);
        !remote.results.is_empty()
    });
    remote.results[&0]
}

fn fetch(cluster: &mut Cluster, group: GroupId, from: u64) -> FetchedBlocks {
    let leader = cluster.leader(group);
    cluster.send_fetch(leader, group, from, 0);
    let (reply, blocks) = cluster.fetch_reply();
    FetchedBlocks::new(blocks.into(), Offset(reply.first_offset), Offset(reply.end_offset))
}

#[test]
fn the_token_and_the_retry_window_survive_a_trim_and_new_replicas() {
    let mut cluster = Cluster::new(4);
    let group = cluster.create(&[0, 1]);
    cluster.fill(group, 0..30);
    let sequenced = options(Operation::Sequenced, 34);
    assert_eq!(call(&mut cluster, group, records(1), sequenced), Ok(30));
    let fence = options(Operation::Fence, 35);
    assert_eq!(call(&mut cluster, group, Records::NONE, fence), Ok(35));
    cluster.trim(group, 32);
    cluster.retarget(group, &[2, 3]);
    cluster.settle();
    (2..4).for_each(|node| cluster.restart(node));
    for token in [0, 34] {
        let append = options(Operation::Append, token);
        assert_eq!(
            call(&mut cluster, group, records(2), append),
            Err(AppendError::StaleToken { current: 35 })
        );
    }
    assert_eq!(call(&mut cluster, group, records(1), sequenced), Ok(30));
    assert_eq!(
        call(&mut cluster, group, records(2), sequenced),
        Err(AppendError::SequenceConflict)
    );
    let append = options(Operation::Append, 35);
    assert_eq!(call(&mut cluster, group, records(2), append), Ok(32));
}

#[test]
fn no_trim_follows_a_higher_token_that_it_races_with() {
    let outcomes = Vec::from_iter((0..16).map(|delay| {
        let mut cluster = Cluster::new(3);
        let group = cluster.create(&[0, 1, 2]);
        cluster.fill(group, 0..3);
        let [mut old, mut new] = [1, 2].map(|id| Remote::new(id, LONG));
        old.trim(cluster.now, group, 2, 34);
        new.submit(cluster.now, group, 0, Records::NONE, options(Operation::Fence, 35));
        let (mut turn, mut fenced_start) = (0, None);
        cluster.until("both results", |cluster| {
            turn += 1;
            if turn > 8 {
                old.turn(cluster);
            }
            if turn > delay {
                new.turn(cluster);
            }
            if fenced_start.is_none() && !new.results.is_empty() {
                fenced_start = Some(fetch(cluster, group, 3).first_offset.0);
            }
            fenced_start.is_some() && !old.results.is_empty()
        });
        assert_eq!(fenced_start, Some(old.results[&2].unwrap_or(0)));
        old.results[&2].is_ok()
    }));
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}

#[test]
fn every_outcome_matches_the_log_and_no_stale_token_commits() {
    let mut seen = BTreeMap::<&str, u32>::new();
    for seed in 0..6 {
        let mut cluster = Cluster::seeded(4, Shape::SMALL, seed);
        let group = cluster.create(&[0, 1, 2]);
        let mut remotes = [(1, 12), (2, 40), (3, 2_000)]
            .map(|(id, timeout)| Remote::new(id, Nanos::from_millis(timeout)));
        let requests = run_writers(&mut cluster, group, &mut remotes);
        let mut expected = BTreeMap::new();
        for (&request, result) in remotes.iter().flat_map(|remote| &remote.results) {
            let (kind, offset) = match *result {
                Ok(offset) => ("committed", Some(offset)),
                Err(AppendError::Unknown(receipt)) => {
                    let (mut receipt, mut found) =
                        (receipt.expect("the append has records"), Resolution::NotCommitted);
                    let end = call(&mut cluster, group, Records::NONE, receipt.end_epoch())
                        .expect("there is a leader");
                    while receipt.position() < end
                        && receipt
                            .search(&fetch(&mut cluster, group, receipt.position()), &mut found)
                            == Ok(false)
                    {}
                    match found {
                        Resolution::Committed { offset, .. } => ("found", Some(offset)),
                        Resolution::NotCommitted => ("absent", None),
                    }
                }
                Err(AppendError::StaleToken { .. }) => ("stale", None),
                Err(AppendError::EndMismatch { .. }) => ("mismatch", None),
                Err(_) => ("refused", None),
            };
            *seen.entry(kind).or_default() += 1;
            if let Some(offset) = offset {
                assert!(
                    requests[request as usize].conditions.if_end.is_none_or(|end| end == offset)
                );
                expected.extend([(offset, request), (offset + 1, request)]);
            }
        }
        remotes.iter_mut().for_each(|remote| remote.deliver_late(&mut cluster));
        cluster.run(50);
        let mut stored = BTreeMap::new();
        loop {
            let from = stored.len() as u64;
            let records = fetch(&mut cluster, group, from)
                .records(group, Offset(from))
                .expect("valid blocks");
            if records.is_empty() {
                break;
            }
            stored.extend(records.iter().map(|it| {
                (it.offset.0, u64::from_le_bytes(*it.bytes.first_chunk().expect("a request")))
            }));
        }
        assert_eq!(stored, expected, "seed {seed}");
        assert!(
            stored
                .values()
                .is_sorted_by_key(|request| requests[*request as usize].conditions.token),
            "seed {seed}"
        );
    }
    assert_eq!(seen.len(), 6, "{seen:?}");
}

/// Runs three writers under random faults, and returns the options of each request. In the last
/// third, attempts on broken connections are held back and their tokens stay valid, so that only
/// resolving the outcome can stop them from committing.
fn run_writers(cluster: &mut Cluster, group: GroupId, remotes: &mut [Remote; 3]) -> Vec<Options> {
    let (mut requests, mut tokens) = (Vec::new(), [0; 3]);
    for step in 0..1_500 {
        let (writer, node) = (cluster.below(3), cluster.below(4));
        match cluster.below(400) {
            0 if step < 1_000 => {
                cluster.restart(node);
                remotes.iter_mut().for_each(|remote| remote.disconnect(cluster.now));
            }
            1 if step < 1_000 => {
                cluster.retarget(group, &(0..4).filter(|it| *it != node).collect::<Vec<_>>())
            }
            2..6 if step < 1_000 => tokens[writer] = step,
            6..16 => tokens[writer] = tokens.into_iter().max().unwrap_or(0),
            16..20 if step < 1_000 => remotes[writer].deliver_late(cluster),
            20..50 => remotes[writer].disconnect(cluster.now),
            choice @ 50..200 => {
                let (request, mut options) =
                    (requests.len() as u64, options(Operation::Append, tokens[writer]));
                if choice % 4 == 0 {
                    options.conditions.operation = Operation::Sequenced;
                    options.sequencing =
                        Sequencing { producer: 100 + request, ..Sequencing::default() };
                }
                if choice % 5 == 0 {
                    options.conditions.if_end = remotes
                        .iter()
                        .flat_map(|it| it.results.values().flatten())
                        .max()
                        .map(|last| last + 2);
                }
                remotes[writer].submit(cluster.now, group, request, records(request), options);
                requests.push(options);
            }
            _ => {}
        }
        remotes.iter_mut().for_each(|remote| remote.turn(cluster));
        cluster.run(1);
    }
    cluster.until("all results", |cluster| {
        remotes.iter_mut().for_each(|remote| remote.turn(cluster));
        remotes.iter().map(|it| it.results.len()).sum::<usize>() == requests.len()
    });
    cluster.settle();
    requests
}
