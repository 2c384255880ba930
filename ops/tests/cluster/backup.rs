//! `backup`, with a directory and with an S3 server.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use rustix::process::Signal;
use serde_json::Value;

use crate::fleet::Fleet;
use crate::nodes::{CURRENT, command, eventually, succeed, unused_address};
use crate::skip::skip;
use crate::{HANG_TIMEOUT, Served, feed, json, stderr, tempdir};

fn token(fleet: &Fleet) -> u64 {
    let lease = fleet.json("lease acquire l --holder h --ttl 1h");
    lease["token"].as_str().unwrap().parse().unwrap()
}

fn bytes(report: &Value) -> u64 {
    report["bytes"].as_str().unwrap().parse().unwrap()
}

#[test]
fn a_restored_cluster_has_the_records_settings_tokens_and_users() {
    let mut old = Fleet::start(3, "--logs plain,trimmed,emptied,empty");
    old.run("log create compacted --compact --max-compaction-lag 1ms --yes");
    old.run("log create single --replicas 1 --retain-for 7d --yes");
    old.run("user grant ann read --log plain --yes");
    for log in ["trimmed", "trimmed", "emptied", "single"] {
        old.run(&format!("append {log} --count 100 --size 100"));
    }
    old.feed("append plain --producer 7 --epoch 0 --sequence 0", "a\n");
    old.feed("append plain --key k --timestamp 1h --fence 35", "b\n");
    old.run("log trim trimmed --before 150");
    old.run("log trim emptied --before 100");
    (0..9).for_each(|n| _ = old.feed(&format!("append compacted --key k{}", n % 3), "v\n"));
    eventually("the log is compacted", || {
        old.run("read compacted").lines().count() == 3
    });
    let location = old.dir("backup").display().to_string();
    old.run(&format!("backup create {location}"));
    // Two segments, and a change that only the second backup holds.
    old.run("append trimmed --count 70 --size 1MB");
    old.run(&format!("backup create {location}"));
    let contents = |fleet: &Fleet| {
        let logs = [
            "plain",
            "trimmed",
            "emptied",
            "empty",
            "compacted",
            "single",
        ];
        let reads = logs.map(|log| fleet.run(&format!("read {log} -o json")));
        let settings = ["name", "retention", "compaction", "first_offset"];
        let settings = settings.map(|field| fleet.column("log list", "logs", field));
        let rest = ["user list", "log fence plain", "read plain --since 2h"];
        (reads, settings, rest.map(|args| fleet.run(args)))
    };
    let expected = contents(&old);
    old.feed("append empty", "after the backup\n");
    let old_token = token(&old);

    // The new nodes have the old names, and one has an address that the old cluster still dials.
    old.kill("n3");
    let addresses = [
        unused_address(),
        unused_address(),
        old.addresses["n3"].clone(),
    ];
    let mut new = Fleet::restore(&location, &addresses, "--shards 2");
    for name in ["n1", "n2", "n3"] {
        new.run(&format!("verify {name}"));
        new.serve(name, "");
    }
    new.await_health();
    assert!(contents(&new) == expected);
    let first_token = token(&new);
    assert!(first_token > old_token);
    new.fails(5, "append plain --count 1 --fence 34", "35");
    new.fails(5, &format!("backup create {location}"), "another cluster");
    let repeated = "append plain --producer 7 --epoch 0 --sequence 0 --fence 35";
    assert!(new.feed(repeated, "a\n").contains("first 0,"));
    assert!(new.feed("append emptied", "x\n").contains("first 100,"));
    assert_eq!(old.run("read empty"), "after the backup\n");
    assert_eq!(new.run("read empty"), "");

    // A new replica gets the restored logs from its peers.
    let expected = contents(&new);
    new.await_gossip();
    new.join("n4", "");
    new.change("member replace n1 n4");
    new.kill("n1");
    for log in ["plain", "trimmed", "emptied", "compacted"] {
        new.change(&format!("leader transfer {log} n4"));
    }
    assert!(contents(&new) == expected);
    new.run("scrub --wait --timeout 60s");
    drop(new);

    let first = old.run(&format!("backup list {location}"));
    let first = format!("--id {}", first.lines().next().unwrap());
    let mut again = Fleet::restore(&location, &[unused_address()], &first);
    again.serve("n1", "");
    assert_eq!(again.run("read trimmed").lines().count(), 50);
    assert!(token(&again) > first_token);
}

#[test]
fn backups_under_load_hold_every_acknowledged_record() {
    let old = Fleet::start(3, "--logs a");
    old.run("log create c --compact --max-compaction-lag 1ms --yes");
    let (load, location) = (old.load(&["a"]), old.dir("backup").display().to_string());
    let mut acknowledged = String::new();
    for round in 0..6 {
        let line = |key| format!("{{\"key\":\"{key}\",\"text\":\"{round}\"}}\n");
        old.feed(
            "append c --input json",
            &String::from_iter((round..9).map(line)),
        );
        acknowledged = old.run("read a");
        let paused = Some("n2").filter(|_| round == 3);
        paused.iter().for_each(|it| old.signal(it, Signal::STOP));
        old.run(&format!("backup create {location}"));
        paused.iter().for_each(|it| old.signal(it, Signal::CONT));
    }
    load.finish(&old);
    let mut new = Fleet::restore(&location, &[unused_address()], "");
    new.serve("n1", "");
    let restored = new.run("read a");
    assert!(restored.starts_with(&acknowledged) && old.run("read a").starts_with(&restored));
    eventually("each key has its last value", || {
        new.run("read c") == "0\n1\n2\n3\n4\n5\n5\n5\n5\n"
    });
}

#[test]
fn a_backup_does_not_continue_deleted_ones() {
    let fleet = Fleet::start(1, "--logs a");
    for _ in 0..2 {
        fleet.feed("append a", "x\n");
        fleet.run("backup create copy");
    }
    let oldest = &fleet.dir("copy").list("manifests")[0];
    std::fs::remove_file(fleet.dir("copy").join(oldest)).unwrap();
    fleet.fails(4, "backup verify copy", "is missing");
    fleet.run("backup create copy");
    fleet.run("backup verify copy");
}

#[test]
fn a_cluster_that_reuses_offsets_is_copied_again() {
    let home = tempdir();
    let location = home.path().display().to_string();
    for records in ["a\n", "b\nc\n"] {
        // The same names give the same cluster id.
        let fleet = Fleet::start(1, "--logs a");
        records
            .lines()
            .for_each(|it| _ = fleet.feed("append a", it));
        fleet.run(&format!("backup create {location}"));
    }
    let mut new = Fleet::restore(&location, &[unused_address()], "");
    new.serve("n1", "");
    assert_eq!(new.run("read a"), "b\nc\n");
}

/// A location, and access to its objects behind the program's back.
trait Location {
    fn url(&self) -> String;
    fn environment(&self) -> Vec<(&'static str, String)>;
    /// The objects' names below a folder, sorted.
    fn list(&self, folder: &str) -> Vec<String>;
    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>));
}

impl Location for PathBuf {
    fn url(&self) -> String {
        self.display().to_string()
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    fn list(&self, folder: &str) -> Vec<String> {
        let mut names = Vec::new();
        for entry in self.join(folder).read_dir().into_iter().flatten().flatten() {
            let name = format!("{folder}/{}", entry.file_name().display());
            match entry.path().is_dir() {
                true => names.extend(self.list(&name)),
                false => names.extend(Some(name).filter(|it| !it.contains('#'))),
            }
        }
        names.sort();
        names
    }

    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>)) {
        let mut bytes = std::fs::read(self.join(name)).unwrap();
        change(&mut bytes);
        std::fs::write(self.join(name), bytes).unwrap();
    }
}

struct S3 {
    _server: Served,
    endpoint: String,
}

impl S3 {
    fn start(dir: &Path) -> Option<Self> {
        let addresses = [(); 4].map(|()| unused_address());
        let host = addresses[0].split_once(':').unwrap().0;
        let mut weed = Command::new("weed");
        weed.args([
            "server",
            "-s3",
            "-s3.port.iceberg=0",
            "-master.telemetry=false",
        ]);
        weed.args(["-master.volumeSizeLimitMB=64", "-master.peers=none"]);
        weed.arg(format!("-ip={host}")).arg("-dir").arg(dir);
        for (part, address) in ["master", "volume", "filer", "s3"].iter().zip(&addresses) {
            weed.arg(format!(
                "-{part}.port={}",
                address.split_once(':').unwrap().1
            ));
        }
        for part in ["filer", "s3"] {
            weed.arg(format!("-{part}.localSocket")).arg(dir.join(part));
        }
        let endpoint = format!("http://{}", addresses[3]);
        weed.envs(Self::credentials()).current_dir(dir);
        let server = weed.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let s3 = Self {
            _server: Served(server.ok()?),
            endpoint,
        };
        eventually("the S3 server stores objects", || {
            s3.request("PUT", "", b"");
            s3.request("PUT", "/probe", &[0; 99]).status.success()
        });
        Some(s3)
    }

    fn credentials() -> [(&'static str, String); 2] {
        [
            ("AWS_ACCESS_KEY_ID", "id".into()),
            ("AWS_SECRET_ACCESS_KEY", "secret".into()),
        ]
    }

    fn request(&self, method: &str, path: &str, body: &[u8]) -> Output {
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            "id:secret",
        ]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-X", method]);
        if !body.is_empty() {
            curl.args(["-H", "content-type: text/plain", "--data-binary", "@-"]);
        }
        feed(curl.arg(format!("{}/bucket{path}", self.endpoint)), body)
    }
}

impl Location for S3 {
    fn url(&self) -> String {
        "s3://bucket/ring/".into()
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        let endpoint = ("AWS_ENDPOINT_URL", self.endpoint.clone());
        [&Self::credentials()[..], &[endpoint]].concat()
    }

    fn list(&self, folder: &str) -> Vec<String> {
        let xml = String::from_utf8(self.request("GET", "", b"").stdout).unwrap();
        let keys = xml
            .split("<Key>ring/")
            .skip(1)
            .map(|it| it.split('<').next().unwrap());
        keys.filter(|it| it.starts_with(folder))
            .map(String::from)
            .collect()
    }

    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>)) {
        let path = format!("/ring/{name}");
        let mut bytes = self.request("GET", &path, b"").stdout;
        change(&mut bytes);
        assert!(self.request("PUT", &path, &bytes).status.success());
    }
}

#[track_caller]
fn assert_fails(command: &mut Command, code: i32, cause: &str) {
    let output = feed(command, b"");
    let is_expected = output.status.code() == Some(code) && stderr(&output).contains(cause);
    assert!(is_expected, "{command:?}: {output:?}");
}

fn interrupt_and_corrupt(location: &dyn Location) {
    let mut old = Fleet::start(1, "--logs a");
    let backup = |fleet: &Fleet, verb: &str, args: &str| {
        let mut command = fleet.command(&format!("backup {verb} {} {args}", location.url()));
        command.envs(location.environment());
        command
    };
    let create = |fleet: &Fleet, args: &str| {
        let output = feed(
            &mut backup(fleet, "create", &format!("-o json {args}")),
            b"",
        );
        assert!(output.status.success(), "{output:?}");
        bytes(&json(&output))
    };
    old.run("append a --count 40 --size 1MB");
    // Progress is saved after 8 MiB. A run that finishes before it is killed does not count.
    let mut attempts = (0..).map(|attempt| {
        let count = location.list("manifests").len();
        let mut command = backup(&old, "create", if attempt > 0 { "--full" } else { "" });
        let running = Served(command.stdout(Stdio::null()).spawn().unwrap());
        let started = Instant::now();
        while location.list("manifests").len() == count {
            assert!(started.elapsed() < HANG_TIMEOUT, "no progress is saved");
        }
        drop(running);
        location.list("manifests").pop().unwrap()
    });
    if attempts.position(|last| last.ends_with(".partial")) == Some(0) {
        assert_fails(&mut backup(&old, "verify", ""), 5, "no complete backup");
    }
    assert!(create(&old, "") < 33_000_000, "it starts from nothing");
    old.feed("append a", "last\n");
    assert!((1..200).contains(&create(&old, "")));
    assert_eq!(create(&old, ""), 0);
    succeed(&mut backup(&old, "verify", ""), "");

    let voters = format!("--cluster d --node d --voters d={}", unused_address());
    let restore = |fleet: &Fleet| backup(fleet, "restore", &format!("d {voters}"));
    let (object, manifest) = (
        location.list("data").pop(),
        location.list("manifests").pop(),
    );
    let (object, manifest) = (object.unwrap(), manifest.unwrap());
    for (name, cause) in [
        (&object, "offsets 40 to 40 of a"),
        (&manifest, "is corrupt"),
    ] {
        location.change(name, &|bytes| bytes[100] ^= 1);
        assert_fails(&mut backup(&old, "verify", ""), 4, cause);
        assert_fails(&mut restore(&old), 4, cause);
        assert_eq!(old.dir("d").read_dir().unwrap().count(), 0);
    }
    assert_fails(&mut backup(&old, "create", ""), 4, "--full");
    location.change(&manifest, &|bytes| bytes[100] ^= 1);
    location.change(&object, &|bytes| bytes.truncate(9));
    assert_fails(&mut backup(&old, "verify", ""), 4, "offsets 40 to 40 of a");
    assert!(create(&old, "--full") > 40_000_000);

    // A restore that is killed leaves no node, and can be repeated.
    let killed = Served(restore(&old).stdout(Stdio::null()).spawn().unwrap());
    eventually("the restore has begun", || old.dir("d/log-1").exists());
    drop(killed);
    if !old.dir("d/node.toml").exists() {
        old.fails(5, "serve d", "restore");
        succeed(&mut restore(&old), "");
    }
    assert_fails(&mut restore(&old), 5, "not empty");
    let expected = old.run("read a");
    old.kill("n1");
    let address = voters.rsplit_once('=').unwrap().1;
    old.addresses.insert("d".into(), address.into());
    old.serve("d", "");
    assert!(old.run("read a") == expected);
}

#[test]
fn a_directory_survives_interruption_and_shows_corruption() {
    let home = tempdir();
    interrupt_and_corrupt(&home.path().join("new/folder"));
}

#[test]
fn s3_survives_interruption_and_shows_corruption() {
    let home = tempdir();
    let Some(s3) = S3::start(home.path()) else {
        return skip("needs SeaweedFS: put `weed` on the PATH");
    };
    interrupt_and_corrupt(&s3);
    for (location, variable, code, cause) in [
        (
            "s3://bucket",
            ("AWS_SECRET_ACCESS_KEY", "wrong"),
            8,
            "signature",
        ),
        (
            "s3://bucket",
            ("AWS_ENDPOINT_URL", "localhost:1"),
            2,
            "https://",
        ),
        ("s3://other", ("AWS_REGION", "us-east-1"), 5, "bucket"),
        (
            "s3://a:9000/b",
            ("AWS_REGION", "us-east-1"),
            2,
            "AWS_ENDPOINT_URL",
        ),
    ] {
        let mut verify = command(CURRENT, &format!("backup verify {location}"));
        assert_fails(verify.envs(s3.environment()).envs([variable]), code, cause);
    }
}
