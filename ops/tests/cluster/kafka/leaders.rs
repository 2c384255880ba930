//! Clients that follow leaders, read in their rack, and outlive a recovery.

use std::io::{BufReader, ErrorKind};
use std::process::Stdio;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{
    ApiVersionsRequest, BrokerId, FetchRequest, MetadataRequest, MetadataResponse,
};
use kafka_protocol::records::Record;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, fetch, produce, record, records, text};
use ringwood_testing::{Fleet, Served, eventually, next_line, unused_address, wait_for_ok};
use rustix::process::Signal;

use super::Brokers;
use super::python::has_clients;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Each node is in the rack of its name. `n1` leads the topic `t`.
struct Racks {
    brokers: Brokers,
    /// The address of the metrics of `n3`.
    http: String,
}

impl Racks {
    fn start() -> Self {
        let mut brokers = Brokers {
            fleet: Fleet::init(3, "--logs t-0 --shards 1"),
            addresses: <_>::default(),
            serve_args: String::new(),
        };
        let http = unused_address();
        for name in NODES {
            brokers.serve_args = format!("--rack {name} --no-balance");
            if name == "n3" {
                brokers.serve_args += &format!(" --http {http}");
            }
            brokers.serve(name);
        }
        brokers.fleet.await_health();
        let it = Self { brokers, http };
        for name in NODES {
            eventually("all brokers have a rack", || {
                let brokers = it.metadata(name).brokers;
                brokers.iter().filter(|it| it.rack.is_some()).count() == 3
            });
        }
        it.transfer("n1");
        it
    }

    fn metadata(&self, name: &str) -> MetadataResponse {
        let request = MetadataRequest::default().with_topics(None);
        self.brokers.connect(name).call(12, &request)
    }

    fn id(&self, name: &str) -> BrokerId {
        let mut brokers = self.metadata("n1").brokers.into_iter();
        brokers.find(|it| it.rack == Some(text(name))).unwrap().node_id
    }

    fn epoch(&self, asked: &str) -> i32 {
        self.metadata(asked).topics[0].partitions[0].leader_epoch
    }

    fn transfer(&self, to: &str) {
        self.brokers.fleet.change(&format!("leader transfer t-0 {to}"));
    }

    fn fetch(&self, offset: i64, rack: &str) -> FetchRequest {
        let mut request = fetch("t", &[offset], 1 << 20).with_rack_id(text(rack));
        request.topics[0].topic_id = self.metadata("n1").topics[0].topic_id;
        request
    }

    fn follower_bytes(&self) -> f64 {
        scrape(&self.http)["kafka_follower_read_bytes_total"]
    }
}

fn read(raw: &mut Raw, request: &FetchRequest) -> PartitionData {
    raw.call(16, request).responses[0].partitions.remove(0)
}

/// Leaves `n1` as the leader.
fn replies_name_the_new_leader(racks: &Racks) {
    let (mut producer, mut consumer) = (racks.brokers.connect("n1"), racks.brokers.connect("n1"));
    let mut send = |version, sequence| {
        let record = Record { producer_id: 7, producer_epoch: 0, sequence, ..record("a") };
        producer.call(version, &produce("t", 0, record))
    };
    let mut request = racks.fetch(0, "");
    let old_epoch = racks.epoch("n1");
    request.topics[0].partitions[0].current_leader_epoch = old_epoch;
    assert_eq!(send(10, 0).responses[0].partition_responses[0].error_code, 0);
    assert_eq!(read(&mut consumer, &request).error_code, 0);

    racks.transfer("n2");
    let epoch = racks.epoch("n2");
    assert!(epoch > old_epoch);
    eventually("the consumer is refused", || {
        read(&mut consumer, &request).error_code == Code::FencedLeaderEpoch.code()
    });
    let (response, leader) = (consumer.call(16, &request), racks.id("n2"));
    let (hint, endpoint) =
        (&response.responses[0].partitions[0].current_leader, &response.node_endpoints[0]);
    assert_eq!((hint.leader_id, hint.leader_epoch), (leader, epoch));
    assert_eq!(
        (endpoint.node_id, format!("{}:{}", endpoint.host, endpoint.port)),
        (leader, racks.brokers.addresses["n2"].clone())
    );
    // An older client could not follow the hint.
    assert_eq!(consumer.call(15, &request).responses[0].partitions[0].error_code, 0);

    let mut response = send(10, 0);
    eventually("the producer is refused", || {
        assert_eq!(send(9, 0).responses[0].partition_responses[0].error_code, 0);
        response = send(10, 0);
        response.responses[0].partition_responses[0].error_code == Code::NotLeaderOrFollower.code()
    });
    let hint = &response.responses[0].partition_responses[0].current_leader;
    assert_eq!((hint.leader_id, hint.leader_epoch), (leader, epoch));
    assert_eq!(response.node_endpoints[0].port, endpoint.port);
    // One that stays is served: first its retry, and then its next batch.
    let offsets = [0, 1].map(|it| send(10, it).responses[0].partition_responses[0].base_offset);
    assert_eq!(offsets, [0, 1]);
    racks.transfer("n1");
}

/// Expects two records, and leaves 12.
fn a_consumer_reads_in_its_rack(racks: &Racks) {
    let (mut leader, mut follower) = (racks.brokers.connect("n1"), racks.brokers.connect("n3"));
    for rack in ["n1", "elsewhere"] {
        let found = read(&mut leader, &racks.fetch(0, rack));
        assert_eq!((found.preferred_read_replica.0, records(&found).len()), (-1, 2));
    }
    let mut request = racks.fetch(0, "n3");
    eventually("the consumer is sent to its rack", || {
        let found = read(&mut leader, &request);
        (found.preferred_read_replica, records(&found).len(), found.high_watermark)
            == (racks.id("n3"), 0, 2)
    });
    assert_eq!(records(&read(&mut follower, &request)).len(), 2);
    // Clients reset their offset only if the leader refuses it.
    racks.brokers.fleet.run("log trim t-0 --before 1 --yes");
    for offset in [0, 500] {
        let found = read(&mut leader, &racks.fetch(offset, "n3"));
        let told = (found.error_code, found.preferred_read_replica.0);
        assert_eq!(told, (Code::OffsetOutOfRange.code(), -1));
    }
    let bytes = racks.follower_bytes();
    assert!(bytes > 0.0);

    // The consumer has read from the leader what the follower lacks yet.
    request.max_wait_ms = 0;
    for end in 3..13 {
        racks.brokers.fleet.signal("n3", Signal::STOP);
        assert_eq!(leader.produce("t", 0, record("b")).base_offset, end - 1);
        request.topics[0].partitions[0].fetch_offset = end;
        follower.send(16, &request);
        racks.brokers.fleet.signal("n3", Signal::CONT);
        let found = &follower.receive::<FetchRequest>(16).unwrap().responses[0].partitions[0];
        assert_eq!((found.error_code, found.high_watermark), (0, end));
    }
    request.topics[0].partitions[0].fetch_offset = 13;
    assert_eq!(read(&mut follower, &request).error_code, Code::OffsetOutOfRange.code());
}

/// librdkafka, without a group. The records that replace the lost ones reach beyond its position.
fn a_consumer_goes_back_after_a_recovery(mut racks: Racks) {
    let bytes = racks.follower_bytes();
    let mut python = racks.brokers.python("assigned");
    let mut python = Served(python.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(python.0.stdout.take().unwrap());
    assert_eq!(next_line(&mut lines), "11 b");
    assert!(racks.follower_bytes() > bytes);

    racks.brokers.fleet.kill("n2");
    racks.brokers.fleet.feed("append t-0", "lost\n");
    assert_eq!(next_line(&mut lines), "12 lost");
    racks.brokers.fleet.running.clear();
    racks.brokers.fleet.run("recover n2 --confirm c");
    racks.brokers.fleet.serve("n2", "");
    racks.brokers.fleet.feed("append t-0", "c\nd\n");
    racks.brokers.fleet.await_health();
    racks.brokers.fleet.kill("n2");
    racks.brokers.serve_args.clear();
    racks.brokers.serve("n2");
    assert_eq!([(); 2].map(|()| next_line(&mut lines)), ["12 c", "13 d"]);
    // A restore takes its epoch from the clock, and clients would ignore a lower one.
    let since_2020 = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 1_577_836_800;
    assert!(racks.epoch("n2") < since_2020 as i32 + 10);
}

#[test]
fn clients_follow_leaders_read_in_their_rack_and_notice_a_recovery() {
    let racks = Racks::start();
    replies_name_the_new_leader(&racks);
    a_consumer_reads_in_its_rack(&racks);
    if has_clients() {
        a_consumer_goes_back_after_a_recovery(racks);
    }
}

#[test]
fn a_node_in_a_minority_serves_its_own_partitions_and_sends_clients_away() {
    let mut brokers = Brokers::start(3, "");
    let (mut raw, all) = (brokers.connect("n1"), MetadataRequest::default());
    let all = all.with_topics(None);
    raw.create("t", 1, 3, &[]);
    raw.create("own", 1, 1, &[]);
    let own = brokers.fleet.column("log describe own-0", "replicas", "node");
    let mut nodes = NODES;
    nodes.sort_by_key(|it| own[0] != *it);
    let mut raw = brokers.connect(nodes[0]);
    let mut await_in_sync = |what, count| {
        wait_for_ok(what, || {
            let it = raw.call(9, &all);
            let found = Vec::from_iter(it.topics.iter().flat_map(|it| &it.partitions));
            let is_met = matches!(found[..], [own, other]
                if (it.brokers.len(), other.isr_nodes.len(), other.error_code) == (3, count, 0)
                    && (count == 3 || own.leader_id != other.leader_id));
            is_met.then_some(()).ok_or_else(|| format!("{it:?}"))
        });
    };
    await_in_sync("it knows all", 3);
    nodes[1..].iter().for_each(|it| brokers.fleet.kill(it));
    // This outlasts the election timeout, so the metadata is that of a candidate.
    brokers.fleet.fails(7, "read unknown", "no leader");
    await_in_sync("it names another leader", 1);
    assert_eq!(raw.produce("own", 0, record("x")).error_code, 0);

    brokers.fleet.running.clear();
    brokers.serve(nodes[1]);
    let failure = |brokers: &Brokers| {
        let mut raw = brokers.connect(nodes[1]);
        raw.send(0, &ApiVersionsRequest::default());
        raw.receive::<ApiVersionsRequest>(0).err().map(|it| it.kind())
    };
    eventually("it has nothing to serve", || failure(&brokers).is_some());
    assert_eq!(failure(&brokers), Some(ErrorKind::ConnectionReset));
    brokers.serve(nodes[2]);
    eventually("it has a majority again", || failure(&brokers).is_none());
}
