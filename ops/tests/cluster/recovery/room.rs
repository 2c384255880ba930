//! A recovery needs no room on the survivors' disks.

use std::fs;

use ringwood_testing::{Fleet, eventually, start};

use crate::full_disk::Mounted;

#[test]
fn survivors_with_nearly_full_disks_set_their_state_aside_elsewhere_or_go_without() {
    let fleet = Fleet::init(4, "--shards 1 --logs a");
    let Some(mut cluster) = Mounted::new(fleet, &["n1", "n2"], 480 << 20) else {
        return;
    };
    let Mounted { fleet, disks } = &mut cluster;
    for name in ["n1", "n2", "n3", "n4"] {
        fleet.serve(name, "");
    }
    fleet.await_health();
    fleet.change("log create b --replicas 4");
    fleet.run("append b --count 320 --size 64KiB");
    eventually("all nodes have stored the records", || {
        let durable = fleet.column("log describe b", "replicas", "durable");
        durable.iter().all(|it| it.is_string() && *it == durable[0])
    });
    fleet.running.clear();
    for disk in disks {
        let filling = fs::File::options().write(true).open(disk.fill()).unwrap();
        filling.set_len(filling.metadata().unwrap().len() - (8 << 20)).unwrap();
        filling.sync_all().unwrap();
    }

    for mode in ["--dry-run", "--yes"] {
        fleet.fails(5, &format!("recover n1 {mode}"), "no room to set this node's state aside");
        fleet.fails(5, &format!("recover n1 {mode} --set-aside other"), "not a directory");
    }
    assert!(fleet.run("recover n1 --dry-run --no-set-aside").contains("cannot be undone"));
    // A survivor with room needs no option.
    fleet.run("recover n3 --dry-run");
    fs::create_dir(fleet.dir("other")).unwrap();
    fleet.run("recover n1 --yes --set-aside other");
    let entry = fleet.dir("other/n1").read_dir().unwrap().next().unwrap().unwrap().path();
    fleet.run(&format!("verify {}", entry.display()));
    // The second plan starts from the catalog that still has n2.
    fleet.run("recover n1 --keep n2 --yes");

    fleet.serve("n1", "");
    let log = fleet.dir("n2.log");
    let mut serve = fleet.command("serve n2 --spin never");
    fleet.running.insert("n2".into(), start(serve.stderr(fs::File::create(&log).unwrap())));
    eventually("n2 says that it lacks room", || {
        fs::read_to_string(&log).unwrap().contains("no room to set this node's state aside")
    });
    eventually("status says so too", || {
        let warnings = fleet.json("status")["warnings"].to_string();
        warnings.contains("n2 cannot apply") && warnings.contains("no room to set")
    });
    let status = fleet.json("status").to_string();
    assert!(!status.contains("recovered without"), "{status}");
    fleet.kill("n2");
    fleet.serve("n2", "--no-set-aside");
    eventually("n2 follows", || {
        let list = format!("member list --endpoints {}", fleet.addresses["n2"]);
        fleet.succeeds(&list) && fleet.column(&list, "members", "name") == ["n1", "n2"]
    });
    assert!(!fleet.dir("n2/set-aside").exists());
    assert_eq!(fleet.run("read b -o json").lines().count(), 320);
}
