//! Compares a running fixture with what its release was given.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, EndTxnRequest, InitProducerIdRequest, ProducerId,
    SaslAuthenticateRequest, SaslHandshakeRequest,
};
use ringwood_net::Client;
use ringwood_testing::kafka::member::{Member, result};
use ringwood_testing::kafka::{Raw, fetch, record, records, text};
use ringwood_testing::{HANG_TIMEOUT, eventually, feed, json, runtime, wait_for};
use serde_json::{Value, json};

use super::expected::{Log, Record, TRANSACTION_LOG};
use super::fixture::Fixture;

/// A 64-bit number as the commands' JSON has it.
fn wide(number: Option<u64>) -> Value {
    json!(number.map(|number| number.to_string()))
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().unwrap().iter()
}

#[track_caller]
fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    let found = elements(list).find(|element| element["name"] == name);
    found.unwrap_or_else(|| panic!("{name} is missing from {list}"))
}

/// Reads the whole log. A reader stops at `stable_end`, where an open transaction begins.
pub(super) async fn assert_log(client: &Client, name: &str, expected: &Log, stable_end: u64) {
    let log = client.log(name);
    let mut reader = log.read(..).await.unwrap_or_else(|error| panic!("{name}: {error}"));
    for record in expected.records.iter().take_while(|record| record.offset < stable_end) {
        let read = reader.next().await.unwrap_or_else(|error| panic!("{name}: {error}"));
        let is_kept = read.as_ref().is_some_and(|read| record.matches(read));
        assert!(is_kept, "{name} has {:.300} in place of {record:?}", format!("{read:?}"));
    }
    let surplus = reader.next().await.unwrap().map(|record| record.offset);
    assert_eq!(surplus, None, "{name} has a further record");
    assert_eq!(log.start_offset().await.unwrap(), expected.start, "the start of {name}");
    assert_eq!(log.end_offset().await.unwrap(), expected.end, "the end of {name}");
}

impl Fixture {
    /// Checks all records and all state. It needs a majority of the nodes, and the current level.
    pub(in crate::compat) fn assert_content(&self) {
        self.assert_records();
        self.assert_settings();
        self.assert_users();
        self.assert_lease();
        self.assert_groups();
    }

    /// Checks the records and bounds of all logs, with native reads only.
    pub(in crate::compat) fn assert_records(&self) {
        runtime().block_on(async {
            let client = self.fleet.client().await;
            for (name, log) in &self.expected.logs {
                let stable_end = match &self.expected.open_transaction {
                    Some(transaction) if name == TRANSACTION_LOG => transaction.first,
                    _ => log.end,
                };
                assert_log(&client, name, log, stable_end).await;
            }
        });
    }

    fn assert_settings(&self) {
        let cluster = self.fleet.json("cluster show");
        assert_eq!(cluster["shards"], self.expected.shard_count);
        for (field, value) in &self.expected.settings {
            assert_eq!(&cluster[field], value, "{field}");
        }
        let listed = &self.fleet.json("log list")["logs"];
        let names = elements(listed).map(|log| log["name"].as_str().unwrap());
        let names = BTreeSet::from_iter(names.filter(|name| !name.starts_with("__")));
        assert_eq!(names, self.expected.logs.keys().map(String::as_str).collect());
        for (name, log) in &self.expected.logs {
            let shown = named(listed, name);
            assert_eq!(elements(&shown["replicas"]).count(), self.expected.node_count, "{shown}");
            assert_eq!(shown["retention"]["seconds"], wide(log.retention_seconds), "{shown}");
            assert_eq!(shown["max_record_size_bytes"], log.record_size_max, "{shown}");
            assert_eq!(shown["compaction"].is_object(), log.is_compacted, "{shown}");
            assert_eq!(shown["tiering"].is_object(), log.is_tiered, "{shown}");
            if log.fence.is_some() {
                assert_eq!(self.fleet.json(&format!("log fence {name}"))["token"], wide(log.fence));
            }
        }
        for (topic, fields) in &self.expected.topics {
            let shown = self.fleet.json(&format!("topic describe {topic}"));
            for (field, value) in fields {
                assert_eq!(&shown[field], value, "{field} of {topic}");
            }
        }
    }

    fn assert_users(&self) {
        let listed = self.fleet.json("user list");
        for (name, user) in &self.expected.users {
            let shown = named(&listed["users"], name);
            let grants = elements(&shown["grants"]).map(|grant| {
                let field = |name: &str| grant[name].as_str().unwrap();
                let resource = if grant["is_topic"] == true { "topic" } else { field("resource") };
                format!("{} {resource} {}", field("right"), field("prefix"))
            });
            assert_eq!(BTreeSet::from_iter(grants), user.grants.iter().cloned().collect());
            assert_eq!(shown["has_password"], user.password.is_some(), "{shown}");
        }
        if let Some(user) = &self.expected.acl_user {
            assert_eq!(listed["acls"][0]["user"], user.name);
            let quota = &listed["quotas"][0];
            assert_eq!(quota["user"]["name"], user.name);
            assert_eq!(quota["bytes_per_second"], wide(Some(user.producer_byte_rate)));
        }
    }

    fn assert_lease(&self) {
        let Some(leases) = &self.expected.leases else { return };
        let listed = &self.fleet.json("lease list")["leases"];
        assert_eq!(named(listed, "held")["holder"], "a");
        assert_eq!(named(listed, "held")["token"], wide(Some(leases.held)));
        assert!(elements(listed).all(|lease| lease["name"] != "released"), "{listed}");
    }

    fn assert_groups(&self) {
        for (group, offset) in &self.expected.group_offsets {
            let shown = self.fleet.json(&format!("consumer describe {group}"));
            assert_eq!(shown["partitions"][0]["committed"], wide(Some(*offset)), "{shown}");
        }
        if self.expected.member_epoch.is_some() {
            assert_eq!(self.fleet.json("consumer describe g")["members"], json!(["m"]));
        }
    }

    /// Appends a record to each log, which `assert_content` expects from then on. In a compacted log it replaces a
    /// stored record, so the cleaner rewrites what the release has kept.
    pub(in crate::compat) fn append_to_all_logs(&mut self) {
        runtime().block_on(async {
            let client = self.fleet.client().await;
            let mut pending = Vec::new();
            for (name, log) in &mut self.expected.logs {
                let key = if log.is_compacted {
                    log.records.remove(1).key.unwrap()
                } else {
                    "new".into()
                };
                let record = Record::new(log.end, key);
                let writer = match log.fence {
                    Some(token) => client.with_token(token).log(name),
                    None => client.log(name),
                };
                pending.push((name, record.offset, writer.enqueue(record.build()).await));
                log.records.push(record);
                log.end += 1;
            }
            for (name, offset, append) in pending {
                assert_eq!(append.await.unwrap(), offset, "{name}");
            }
        });
        for (name, log) in self.expected.logs.iter().filter(|(_, log)| log.is_compacted) {
            self.fleet
                .await_read(name, "the log is cleaned", |read| read.len() <= log.records.len());
        }
    }

    /// Appends records that are large enough for shared files.
    pub(in crate::compat) fn append_megabytes(&mut self, name: &str, count: u64) {
        let log = self.expected.logs.get_mut(name).unwrap();
        runtime().block_on(async {
            let writer = self.fleet.client().await.log(name);
            for _ in 0..4 * count {
                let mut record = Record::new(log.end, "new".into());
                record.padding = 250_000;
                assert_eq!(writer.append(record.build()).await.unwrap(), record.offset);
                log.records.push(record);
                log.end += 1;
            }
        });
    }

    pub(in crate::compat) fn trim_all_records(&mut self, name: &str) {
        let log = self.expected.logs.get_mut(name).unwrap();
        self.fleet.run(&format!("log trim {name} --before {} --yes", log.end));
        log.start = log.end;
        log.records.clear();
    }

    /// Checks that stored leases, fences and producers still decide what is accepted.
    pub(in crate::compat) fn assert_writers_are_remembered(&self) {
        if let Some(leases) = &self.expected.leases {
            self.fleet.run(&format!("lease renew held --token {}", leases.held));
            assert_eq!(self.fleet.output("lease acquire held --holder b").status.code(), Some(5));
            assert!(self.next_token() > leases.released);
            let unfenced = feed(&mut self.fleet.command("append fenced"), b"refused\n");
            assert_eq!(unfenced.status.code(), Some(5), "{unfenced:?}");
        }
        if let Some(offset) = self.expected.producer_offset {
            let records = &self.expected.logs["attributes"].records;
            let value = records[offset as usize].value().unwrap();
            let repeat = "append attributes --producer 7 --epoch 1 --sequence 0 -o json";
            let repeated = json(&feed(&mut self.fleet.command(repeat), &value));
            assert_eq!(repeated["first"], wide(Some(offset)), "a repeated append is stored once");
        }
    }

    pub(super) fn next_token(&self) -> u64 {
        let lease = self.fleet.json("lease acquire released --holder c --ttl 1h");
        self.fleet.run("lease release released --holder c");
        lease["token"].as_str().unwrap().parse().unwrap()
    }

    /// Connects to the only node, once that coordinates groups and transactions.
    fn coordinator(&self, group: &'static str) -> Member {
        let address = &self.brokers["n1"];
        let raw = wait_for("the listener is open", || Raw::try_connect(address, HANG_TIMEOUT).ok());
        Member::new(raw, group, None)
    }

    /// Checks what the Kafka clients of a single node get.
    pub(super) fn assert_kafka_content(&self) {
        let Some(log) = self.expected.logs.get("t-0") else { return };
        let mut client = self.coordinator("billing");
        let mut fetched = Vec::new();
        while fetched.len() < log.records.len() {
            let response = client.raw.call(12, &fetch("t", &[fetched.len() as i64], 1 << 20));
            let partition = &response.responses[0].partitions[0];
            assert_eq!(result(partition.error_code), Ok(()));
            fetched.extend(records(partition).into_iter().map(|record| (record.key, record.value)));
        }
        let built = log.records.iter().map(Record::build);
        assert_eq!(fetched, Vec::from_iter(built.map(|record| (record.key, record.value))));

        // The batches have three records each.
        for (offset, batch) in (0..).step_by(3).zip(&self.expected.batches) {
            let mut request = fetch("t", &[offset], 1 << 20);
            request.topics[0].partitions[0].partition = 1;
            let response = client.raw.call(12, &request);
            let sent = response.responses[0].partitions[0].records.clone().unwrap();
            assert!(sent.windows(batch.len()).any(|part| part == batch), "batch {offset} of t-1");
        }
        if let Some(offset) = self.expected.group_offsets.get("billing") {
            assert_eq!(client.offsets(), [format!("t={offset}")]);
        }
        if let Some(epoch) = self.expected.member_epoch {
            let heartbeat = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(text("g"))
                .with_member_id(text("m"))
                .with_member_epoch(epoch);
            assert_eq!(result(client.raw.call(1, &heartbeat).error_code), Ok(()));
        }
    }

    /// The producer of the open transaction commits it.
    pub(super) fn commit_open_transaction(&mut self) {
        let Some(transaction) = &self.expected.open_transaction else { return };
        let commit = EndTxnRequest::default()
            .with_transactional_id(text(&transaction.transactional_id))
            .with_producer_id(ProducerId(transaction.id))
            .with_producer_epoch(transaction.epoch)
            .with_committed(true);
        assert_eq!(result(self.coordinator("g").raw.call(3, &commit).error_code), Ok(()));
        self.await_marker(true);
    }

    /// A new producer takes over the id of the open transaction, which aborts it unless it has timed out.
    pub(in crate::compat) fn abort_open_transaction(&mut self) {
        let Some(transaction) = &self.expected.open_transaction else { return };
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&transaction.transactional_id)))
            .with_transaction_timeout_ms(60_000);
        let mut raw = self.coordinator("g").raw;
        eventually("the producer has the id", || raw.call(4, &init).error_code == 0);
        self.await_marker(false);
    }

    /// Waits until the open transaction has ended, and expects this outcome from then on.
    pub(super) fn await_marker(&mut self, commits: bool) {
        if self.expected.open_transaction.is_some() {
            self.expected.end_transaction(commits);
            self.await_stable_end();
        }
    }

    /// Waits until no transaction hides the last record of its log.
    pub(super) fn await_stable_end(&self) {
        let Some(log) = self.expected.logs.get(TRANSACTION_LOG) else { return };
        let last = log.records.last().map(|record| record.offset);
        self.fleet.await_read(TRANSACTION_LOG, "the transaction ends", |read| {
            read.last().map(|record| record.offset) >= last
        });
    }

    /// Starts the only node with new certificates, because grants and passwords apply only with TLS.
    pub(super) fn serve_with_tls(&mut self) {
        let address = self.fleet.addresses["n1"].clone();
        self.fleet.run("cert init");
        self.fleet.run(&format!("cert issue --node n1 --host {address} --valid-for 5years"));
        self.fleet.run("cert issue --user admin --force --valid-for 5years");
        self.fleet.tls = Some("admin".into());
        self.serve_with("n1", "--tls-cert certs/n1.crt");
    }

    /// Checks what each user can do, after `serve_with_tls`.
    pub(super) fn assert_access(&self) {
        let issue =
            |user: &str| self.fleet.run(&format!("cert issue --user {user} --valid-for 5years"));
        let connect =
            |user: &str| Raw::connect_as(&self.brokers["n1"], &self.fleet.dir("certs"), user);
        for (name, user) in &self.expected.users {
            issue(name);
            for (logs, code) in [(&user.readable, 0), (&user.unreadable, 8)] {
                for log in logs {
                    let read =
                        self.fleet.output(&format!("read {log} --tls-cert certs/{name}.crt"));
                    assert_eq!(read.status.code(), Some(code), "{name} reads {log}");
                }
            }
            if let Some(password) = &user.password {
                assert_eq!(log_in(connect("admin"), name, password), Ok(()));
                let refused = log_in(connect("admin"), name, "wrong");
                assert_eq!(refused, Err(Code::SaslAuthenticationFailed));
            }
        }
        if let Some(user) = &self.expected.acl_user {
            issue(&user.name);
            let mut raw = connect(&user.name);
            let read = raw.call(12, &fetch("t", &[0], 1)).responses[0].partitions[0].error_code;
            assert_eq!(result(read), Ok(()));
            let written = raw.produce("t", 0, record("refused")).error_code;
            assert_eq!(result(written), Err(Code::TopicAuthorizationFailed));
        }
    }
}

fn log_in(mut raw: Raw, user: &str, password: &str) -> Result<(), Code> {
    let handshake = SaslHandshakeRequest::default().with_mechanism(text("PLAIN"));
    result(raw.call(1, &handshake).error_code)?;
    let message = format!("\0{user}\0{password}");
    let login = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    result(raw.call(2, &login).error_code)
}
