//! An epoch for each transaction (KIP-890).

use super::*;

impl Producer {
    /// Writes to every partition in one request, to the listener of `node`.
    fn write(&self, brokers: &Brokers, node: &str, value: &'static str) -> Result<(), Code> {
        let (mut raw, mut code) = (brokers.connect(node), None);
        eventually("the batches get a final answer", || {
            code = self.try_write(&mut raw, 0, value);
            !code.is_some_and(|it| it.is_retriable())
        });
        code.map_or(Ok(()), Err)
    }

    fn try_write(&self, raw: &mut Raw, sequence: i32, value: &'static str) -> Option<Code> {
        let record = Record {
            transactional: true,
            producer_id: self.producer,
            producer_epoch: self.epoch,
            sequence,
            ..record(value)
        };
        let mut request = produce("t", 0, record).with_transactional_id(Some(text(self.id)));
        let partitions = &mut request.topic_data[0].partition_data;
        *partitions = Vec::from(PARTITIONS.map(|it| partitions[0].clone().with_index(it)));
        let response = raw.call(12, &request).responses.remove(0);
        let mut partitions = response.partition_responses.iter();
        partitions.find_map(|it| Code::try_from_code(it.error_code))
    }

    /// Returns the producer of the next transaction.
    fn renew(&self, brokers: &Brokers, commits: bool) -> Result<Self, Code> {
        let request = self.end_request(commits);
        let (coordinator, response) = brokers.ask(5, &request, |it| it.error_code)?;
        Ok(Self {
            id: self.id,
            producer: response.producer_id.0,
            epoch: response.producer_epoch,
            sequence: 0,
            coordinator,
        })
    }
}

#[test]
fn late_requests_do_not_join_the_next_transaction_at_any_listener_or_after_a_takeover() {
    let mut brokers = start();
    let first = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    // The producer gives up before any of its requests has arrived.
    let second = first.renew(&brokers, false).unwrap();
    // A commit overtakes all batches, and a second batch the first.
    let mut raw = brokers.connect(&second.coordinator);
    let early = raw.call(5, &second.end_request(true)).error_code;
    assert_eq!(early, Code::ConcurrentTransactions.code());
    assert_eq!(second.renew(&brokers, true).err(), Some(Code::InvalidTxnState));
    eventually("the gap gets a final answer", || {
        second.try_write(&mut raw, 1, "early").unwrap() == Code::OutOfOrderSequenceNumber
    });
    for node in ["n1", "n2", "n3"] {
        second.write(&brokers, node, "second").unwrap();
        let late = first.write(&brokers, node, "late");
        assert_eq!(late, Err(Code::InvalidProducerEpoch));
    }
    let late = first.commit_offset(&brokers, 5, 9);
    assert_eq!(late, Err(Code::InvalidProducerEpoch));
    let late = first.renew(&brokers, false).err();
    assert_eq!(late, Some(Code::ProducerFenced));
    let third = second.renew(&brokers, true).unwrap();

    brokers.fleet.kill(&third.coordinator);
    assert_eq!(second.renew(&brokers, true).unwrap().epoch, third.epoch);
    third.commit_offset(&brokers, 5, 3).unwrap();
    for node in brokers.fleet.running.keys() {
        third.write(&brokers, node, "third").unwrap();
    }
    third.renew(&brokers, true).unwrap();
    brokers.assert_committed("second third");
    assert_eq!(brokers.stable_offset(), 3);
}

#[test]
fn a_producer_gets_a_new_id_when_its_epochs_run_out_in_either_protocol() {
    let mut brokers = Brokers::start(1, "");
    brokers.connect("n1").create("t", 3, 1, &[]);
    let [mut new, mut old] = ["new", "old"].map(|id| Producer::new(&brokers, id, LONG_TIMEOUT_MS));
    (new.epoch, old.epoch) = (i16::MAX - 1, i16::MAX - 1);
    let tokens = brokers.fleet.column("lease list", "leases", "token");
    let token = tokens.last().unwrap().as_str().unwrap();
    let records = brokers.fleet.run("read __kafka_groups");
    let records = records.replace("\"epoch\":0", "\"epoch\":32766");
    brokers.fleet.feed(&format!("append __kafka_groups --fence {token}"), &records);
    brokers.restart_all();

    new.write(&brokers, "n1", "last").unwrap();
    let next = new.renew(&brokers, true).unwrap();
    assert!(next.producer != new.producer && next.epoch == 0);
    assert_eq!(new.renew(&brokers, true).unwrap().producer, next.producer);
    next.write(&brokers, "n1", "first").unwrap();
    let late = new.commit_offset(&brokers, 5, 9);
    assert_eq!(late, Err(Code::InvalidProducerIdMapping));
    next.renew(&brokers, true).unwrap();

    old.begin(&brokers, "aborted", 9);
    let mut next = Producer::new(&brokers, "old", LONG_TIMEOUT_MS);
    assert!(next.producer != old.producer && next.epoch == 0);
    assert_eq!(old.send(&brokers, "late"), Err(Code::InvalidProducerEpoch));
    next.begin(&brokers, "old", 1);
    next.end(&brokers, true).unwrap();
    brokers.assert_committed("last first old");
}
