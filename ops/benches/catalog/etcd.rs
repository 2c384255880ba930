//! An election on three etcd processes, through their HTTP gateway with persistent connections.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::{Process, QUEUE_PAUSE, address};

pub(crate) struct Election {
    /// One per member, with its lease. The first leads.
    candidates: Vec<(Connection, Value)>,
    leader: Value,
    _members: Vec<Process>,
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn send(&mut self, path: &str, body: &Value) -> &mut Self {
        let request = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {}\r\n\r\n{body}",
            body.to_string().len()
        );
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        self
    }

    fn receive(&mut self) -> Value {
        let head: Vec<String> = (&mut self.0)
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty())
            .collect();
        assert!(head[0].contains("200"), "{head:?}");
        let size = head
            .iter()
            .find_map(|line| line.strip_prefix("Content-Length: "))
            .unwrap();
        serde_json::from_reader((&mut self.0).take(size.parse().unwrap())).unwrap()
    }
}

impl Election {
    pub(crate) fn start(home: &Path) -> Option<Self> {
        let all = [1, 2, 3]
            .map(|it| format!("e{it}=http://{}", address(20 + it)))
            .join(",");
        let start = |it: usize| {
            let (client, peer) = (address(10 + it), address(20 + it));
            let args = format!(
                "--name e{it} --initial-cluster {all} --listen-client-urls http://{client} --advertise-client-urls http://{client} \
                 --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer}"
            );
            Command::new("etcd")
                .current_dir(home)
                .args(args.split(' '))
                .stderr(Stdio::null())
                .spawn()
                .ok()
                .map(Process)
        };
        let members = (1..=3).map(start).collect::<Option<_>>()?;
        std::thread::sleep(Duration::from_secs(5));
        let connect = |it: usize| {
            let mut connection = Connection(BufReader::new(
                TcpStream::connect(address(10 + it)).unwrap(),
            ));
            let lease = connection
                .send("lease/grant", &json!({ "TTL": 3600 }))
                .receive()["ID"]
                .take();
            (connection, lease)
        };
        let mut election = Self {
            candidates: (1..=3).map(connect).collect(),
            leader: Value::Null,
            _members: members,
        };
        election.leader = election.campaign(0).receive()["leader"].take();
        Some(election)
    }

    fn campaign(&mut self, at: usize) -> &mut Connection {
        let (connection, lease) = &mut self.candidates[at];
        connection.send(
            "election/campaign",
            &json!({ "name": "ZQ==", "lease": lease, "value": "dg==" }),
        )
    }

    pub(crate) fn hand_over(&mut self) -> Duration {
        self.campaign(1);
        std::thread::sleep(QUEUE_PAUSE);
        let started = Instant::now();
        self.candidates[0]
            .0
            .send("election/resign", &json!({ "leader": self.leader }));
        self.leader = self.candidates[1].0.receive()["leader"].take();
        let elapsed = started.elapsed();
        self.candidates[0].0.receive();
        self.candidates.rotate_left(1);
        elapsed
    }

    /// A request that needs neither the disk nor another member.
    pub(crate) fn round_trip(&mut self) -> Duration {
        let started = Instant::now();
        self.candidates[0]
            .0
            .send("kv/range", &json!({ "key": "eA==", "serializable": true }))
            .receive();
        started.elapsed()
    }
}
