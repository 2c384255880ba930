//! franz-go, Sarama, aiokafka and kafkajs against three nodes.

use std::path::{Path, PathBuf};

use ringwood_testing::{command, skip, succeed};

use super::Brokers;

pub(crate) fn source(path: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka")).join(path)
}

/// Finds a product of `.ci/build-kafka-clients`, or reports that the test is skipped.
pub(crate) fn built(name: &str) -> Option<PathBuf> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("kafka-clients");
    let found = Some(folder.join(name)).filter(|path| path.exists());
    if found.is_none() {
        skip("needs the programs of .ci/build-kafka-clients");
    }
    found
}

fn start() -> Brokers {
    Brokers::start(3, "--kafka-initial-rebalance-delay 0")
}

#[test]
fn franz_go_administers_produces_and_consumes() {
    let Some(franz) = built("franz") else { return };
    let brokers = start();
    succeed(&mut command(franz.to_str().unwrap(), &brokers.list()), "");
}

#[test]
#[ignore = "`.ci/soak kafka` runs it"]
fn sarama_aiokafka_and_kafkajs_resume_at_their_committed_offsets() {
    let Some(sarama) = built("sarama") else {
        return;
    };
    let brokers = start();
    for (name, interpreter, program, version) in [
        ("sarama11", "", sarama.clone(), "0.11.0.0"),
        ("sarama1", "", sarama.clone(), "1.0.0"),
        ("sarama2", "", sarama, "2.3.0"),
        ("aiokafka", "python3", source("aio.py"), ""),
        ("kafkajs", "node", source("js/client.js"), ""),
    ] {
        brokers.fleet.run(&format!("log create {name}-0"));
        for first in [0, 10] {
            let mut client = command("timeout", &format!("120 {interpreter}"));
            client.arg(&program).args([&brokers.list(), name]);
            let printed = succeed(client.args(version.split_whitespace()), "");
            let expected = (0..10).map(|number| format!("{} {number}\n", first + number));
            assert_eq!(printed, String::from_iter(expected), "{name}");
        }
        let group = brokers.fleet.json(&format!("consumer describe {name}"));
        assert_eq!(group["lag"], "0", "{name}");
    }
}
