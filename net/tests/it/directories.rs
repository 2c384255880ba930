//! A voter restarts with the wrong directory: a new one, an old backup, or another node's files.
//! It is refused until it has its own directory again.

use std::path::Path;
use std::process::Command;

use ringwood_net::config::Identity;
use ringwood_net::{Cluster, ClusterOptions, Layout, VoterAddress};
use ringwood_testing::wire::Wire;
use ringwood_testing::{cluster_options, embed, eventually, runtime, tempdir};

/// The position of the node whose directory is replaced.
const THIRD: usize = 2;

fn alarms(cluster: &Cluster, position: usize) -> Vec<String> {
    let node = cluster.nodes()[position].as_ref().unwrap();
    let status = Wire::greet(&node.address().to_string()).status();
    let text = |alarm: &Vec<u8>| String::from_utf8(alarm.clone()).unwrap();
    status.alarms.iter().map(text).collect()
}

/// Waits until both peers refuse the third node for `cause`, and the third node reports `reason`.
fn await_refusal(cluster: &Cluster, cause: &str, reason: &str) {
    for position in [0, 1] {
        eventually(cause, || {
            let alarms = alarms(cluster, position);
            alarms.iter().any(|alarm| alarm.contains("refuses node-3") && alarm.contains(cause))
        });
    }
    eventually(reason, || {
        let prefix = |name: &str| format!("{name} refuses this node: {reason}");
        let alarms = alarms(cluster, THIRD);
        ["node-1", "node-2"]
            .iter()
            .all(|name| alarms.iter().any(|alarm| alarm.starts_with(&prefix(name))))
    });
}

fn await_no_alarms(cluster: &Cluster) {
    eventually("all alarms to clear", || {
        (0..3).all(|position| alarms(cluster, position).is_empty())
    });
}

/// Initialises an empty directory with the same cluster and node names as `old`.
fn reinitialise(dir: &Path, old: &Path) {
    let identity = Identity::read(old).unwrap();
    let voter = |voter: &ringwood_core::shard::Voter| VoterAddress {
        name: voter.name.clone(),
        address: voter.address.clone(),
    };
    let layout = Layout {
        cluster: identity.cluster_name.clone(),
        node: identity.node_name.clone(),
        voters: identity.voters.iter().map(voter).collect(),
        logs: identity.logs.iter().map(|log| log.name.clone()).collect(),
    };
    ringwood_net::init(dir, &layout).unwrap();
}

#[test]
fn peers_refuse_a_voter_with_an_emptied_stale_or_copied_directory() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    await_no_alarms(&cluster);
    let home = dir.path().join("node-3");
    let (aside, backup) = (dir.path().join("aside"), dir.path().join("backup"));

    // The directory is lost, and initialised again under the same name.
    cluster.stop_node(THIRD).unwrap();
    std::fs::rename(&home, &aside).unwrap();
    reinitialise(&home, &aside);
    cluster.start_node(THIRD).unwrap();
    let third = cluster.nodes()[THIRD].as_ref().unwrap();
    eventually("the node to stop", || !third.is_running());
    let reason = third.exclusion().unwrap();
    assert!(reason.contains("wrong_incarnation"), "{reason}");
    eventually("a peer's alarm", || {
        let mut alarms = [0, 1].into_iter().flat_map(|at| alarms(&cluster, at));
        alarms.any(|alarm| alarm.contains("refuses node-3") && alarm.contains("emptied"))
    });
    cluster.stop_node(THIRD).unwrap_err();
    let error = cluster.start_node(THIRD).unwrap_err();
    assert!(error.to_string().contains("member replace"), "{error}");
    // The error also says how to start again if the peer's directory is the wrong one.
    let file = ringwood_net::config::EXCLUDED_FILE;
    assert!(error.to_string().contains(&format!("'{file}'")), "{error}");
    assert!(home.join(file).exists());
    std::fs::remove_dir_all(&home).unwrap();
    std::fs::rename(&aside, &home).unwrap();

    // `unpin` makes a stopped node forget a peer's directory, and accept the next one that it meets.
    cluster.stop_node(0).unwrap();
    let first = dir.path().join("node-1");
    assert!(ringwood_net::unpin(&first, "node-3").unwrap());
    assert!(!ringwood_net::unpin(&first, "node-3").unwrap());
    let unknown = ringwood_net::unpin(&first, "node-9").unwrap_err();
    assert!(unknown.to_string().contains("not a voter"), "{unknown}");
    let running = ringwood_net::unpin(&dir.path().join("node-2"), "node-3");
    assert!(running.unwrap_err().to_string().contains("in use"));
    cluster.start_node(0).unwrap();

    // The original directory is accepted again. A backup that misses its last two starts is not.
    let copied = Command::new("cp").arg("-a").args([&home, &backup]).status();
    assert!(copied.unwrap().success());
    cluster.start_node(THIRD).unwrap();
    await_no_alarms(&cluster);
    cluster.stop_node(THIRD).unwrap();
    cluster.start_node(THIRD).unwrap();
    await_no_alarms(&cluster);
    cluster.stop_node(THIRD).unwrap();
    std::fs::rename(&home, &aside).unwrap();
    std::fs::rename(&backup, &home).unwrap();
    cluster.start_node(THIRD).unwrap();
    await_refusal(&cluster, "outdated", "stale_directory");
    // After another start, the backup has as many starts as the original, but not the same ones.
    cluster.stop_node(THIRD).unwrap();
    cluster.start_node(THIRD).unwrap();
    await_refusal(&cluster, "started separately", "copied_directory");
    cluster.stop_node(THIRD).unwrap();
    std::fs::remove_dir_all(&home).unwrap();
    std::fs::rename(&aside, &home).unwrap();
    cluster.start_node(THIRD).unwrap();
    await_no_alarms(&cluster);
}

#[test]
fn another_nodes_files_are_refused_at_startup() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    // Each start writes one of the pins file's two sectors. Until both are written, a foreign file
    // cannot be distinguished from a torn first write.
    for node in [1, THIRD] {
        cluster.stop_node(node).unwrap();
        cluster.start_node(node).unwrap();
    }
    cluster.stop_node(1).unwrap();
    cluster.stop_node(THIRD).unwrap();
    let pins = |name: &str| dir.path().join(name).join("pins");
    let own = std::fs::read(pins("node-3")).unwrap();
    std::fs::copy(pins("node-2"), pins("node-3")).unwrap();
    let error = cluster.start_node(THIRD).unwrap_err();
    assert!(
        error.to_string().starts_with("the pins file is damaged or belongs to another node"),
        "{error}"
    );
    // A truncated file is refused too. A file with one corrupt sector is accepted.
    std::fs::write(pins("node-3"), &own[..4096]).unwrap();
    let error = cluster.start_node(THIRD).unwrap_err();
    assert!(error.to_string().contains("pins has 4096 bytes"), "{error}");
    let mut damaged = own;
    damaged[100] ^= 1;
    std::fs::write(pins("node-3"), &damaged).unwrap();
    cluster.start_node(THIRD).expect("the second sector is valid");
    cluster.stop_node(THIRD).unwrap();
    // The node also refuses another node's journal and identity file.
    for (file, cause) in
        [("journal-0", "belongs to another node"), ("node.toml", "belongs to node")]
    {
        let path = |name: &str| dir.path().join(name).join(file);
        let own = std::fs::read(path("node-3")).unwrap();
        std::fs::copy(path("node-2"), path("node-3")).unwrap();
        let error = cluster.start_node(THIRD).expect_err(file);
        assert!(error.to_string().contains(cause), "{error}");
        std::fs::write(path("node-3"), own).unwrap();
    }
    cluster.start_node(THIRD).unwrap();
    cluster.start_node(1).unwrap();
    await_no_alarms(&cluster);
}

/// A node that recreated its journal would forget its votes and the records that it acknowledged.
#[test]
fn a_lost_journal_is_not_recreated() {
    let dir = tempdir();
    let options = || cluster_options(1, &["a"]);
    let cluster = embed(dir.path(), options());
    let append = async { cluster.connect().await.unwrap().append("a", "kept").await };
    assert_eq!(runtime().block_on(append).offset(), Some(0));
    cluster.stop().unwrap();
    let journal = dir.path().join("node-1").join("journal-0");
    std::fs::remove_file(&journal).unwrap();
    let refused = Cluster::start(dir.path(), options()).unwrap_err();
    assert!(refused.to_string().contains("journal-0"), "{refused}");
    assert!(!journal.exists(), "the journal was recreated");
    // The node must also refuse to start when all journal files are removed.
    for name in ["journal-1", "journal-2", "journal-3", "journal.made", "journal.persist"] {
        std::fs::remove_file(dir.path().join("node-1").join(name)).unwrap();
    }
    let refused = Cluster::start(dir.path(), options()).unwrap_err();
    assert!(refused.to_string().contains("journal-0"), "{refused}");
    assert!(!journal.exists(), "the journal was recreated");
}
