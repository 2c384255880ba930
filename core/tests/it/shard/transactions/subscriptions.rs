//! Subscriptions, and how soon a follower's readers see a commit.

use super::*;

/// A listener's client on one node, and what its subscription has reported.
struct Subscriber {
    remote: Remote,
    isolation: Isolation,
    from: u64,
    /// The frames that it has sent since the subscription began.
    sent_count: usize,
}

impl Subscriber {
    fn new(log: &mut Log, node: usize, isolation: Isolation) -> Self {
        let mut remote = Remote::of_listener(9, LONG, node);
        let local = request(0, 0, ReadMode::AnyReplica);
        remote.fetch(log.cluster.now, log.group, 0, local, Isolation::None);
        log.fetched(&mut remote);
        remote.subscribe(log.group, 1, 0, isolation);
        remote.turn(&mut log.cluster);
        Self { remote, isolation, from: 0, sent_count: 0 }
    }

    /// Runs the cluster for a while. Returns each reply as its offsets, and then the log's start and end.
    fn replies(&mut self, log: &mut Log) -> Vec<String> {
        let mut replies = Vec::new();
        for _ in 0..3_000 {
            log.cluster.run(1);
            self.remote.turn(&mut log.cluster);
            self.sent_count += self.remote.unsent_count();
            match self.remote.fetches.remove(&1) {
                Some(Ok(fetched)) => replies.push(self.describe(log.group, fetched)),
                Some(Err(_)) => replies.push("ended".into()),
                None => {}
            }
        }
        replies
    }

    fn describe(&mut self, group: GroupId, mut blocks: FetchedBlocks) -> String {
        blocks.take_stability(self.isolation);
        let messages = blocks.messages(group, Offset(self.from)).unwrap();
        let offsets = Vec::from_iter(messages.iter().map(|message| message.offset));
        self.from += offsets.len() as u64;
        format!("{offsets:?} {}..{}", blocks.first_offset.0, blocks.end_offset.0)
    }
}

#[test]
fn a_subscription_reports_each_change_without_a_further_request() {
    let mut log = Log::new(Cluster::seeded(3, Shape::SMALL, 1), &[0, 1, 2]);
    let leader = log.cluster.leader(log.group);
    let mut all = Subscriber::new(&mut log, leader, Isolation::Uncommitted);
    assert_eq!(all.replies(&mut log), ["[] 0..0"]);
    let mut stable = Subscriber::new(&mut log, leader, Isolation::Committed);
    assert_eq!(stable.replies(&mut log), ["[] 0..0"]);

    let script: [(Request, &[&str], &[&str]); 4] = [
        (append((6, 0), 0, 0, false), &["[0] 0..1"], &["[0] 0..1"]),
        (step(Begin, (7, 1), (5, 1)), &[], &[]),
        (append((7, 1), 0, 0, true), &["[1] 0..2"], &["[] 0..2"]),
        (step(Commit, (7, 1), (5, 2)), &["[2] 0..3"], &["[1, 2] 0..3"]),
    ];
    for (request, of_all, of_stable) in script {
        log.call(request).unwrap();
        assert_eq!(all.replies(&mut log), of_all);
        assert_eq!(stable.replies(&mut log), of_stable);
    }
    log.cluster.trim(log.group, 2);
    assert_eq!(all.replies(&mut log), ["[] 2..3"]);
    assert_eq!(stable.replies(&mut log), ["[] 2..3"]);
    assert_eq!([all.sent_count, stable.sent_count], [0, 0]);

    // The end of one subscription is one frame, and leaves the other.
    all.remote.unsubscribe(1);
    all.remote.turn(&mut log.cluster);
    assert_eq!(all.remote.unsent_count(), 1);
    assert!(all.replies(&mut log).is_empty());
    log.call(append((6, 0), 1, 0, false)).unwrap();
    assert!(all.replies(&mut log).is_empty());
    assert_eq!(all.sent_count, 0, "the client would answer a further reply");
    assert_eq!(stable.replies(&mut log), ["[3] 2..4"]);
}

#[test]
fn a_subscription_ends_with_its_leader_or_its_connection() {
    let mut log = Log::new(Cluster::seeded(3, Shape::SMALL, 1), &[0, 1, 2]);
    let leader = log.cluster.leader(log.group);
    let mut at_follower = Subscriber::new(&mut log, (leader + 1) % 3, Isolation::Uncommitted);
    assert_eq!(at_follower.replies(&mut log), ["ended"]);

    let mut closed = Subscriber::new(&mut log, leader, Isolation::Uncommitted);
    closed.remote.disconnect(log.cluster.now);
    assert_eq!(closed.replies(&mut log), ["ended"]);

    let mut cut_off = Subscriber::new(&mut log, leader, Isolation::Uncommitted);
    assert_eq!(cut_off.replies(&mut log), ["[] 0..0"]);
    log.cluster.cut = (0..3).flat_map(|peer| [(leader, peer), (peer, leader)]).collect();
    assert_eq!(cut_off.replies(&mut log), ["ended"]);
}

#[test]
fn an_idle_leader_tells_its_followers_of_a_commit_at_once() {
    let mut log = Log::new(Cluster::seeded(3, Shape::SMALL, 1), &[0, 1, 2]);
    let follower = (log.cluster.leader(log.group) + 1) % 3;
    for sequence in 0..4 {
        log.cluster.run(3_000 + 37 * sequence as usize);
        log.cluster.send_fetch(follower, log.group, sequence, 10_000_000);
        log.call(append((6, 0), sequence, 0, false)).unwrap();
        let committed_at = log.cluster.now;
        assert_eq!(log.cluster.fetch_reply().0.end_offset, sequence + 1);
        let delay = log.cluster.now.since(committed_at);
        assert!(delay <= Nanos::from_millis(5), "{delay:?}");
    }
}
