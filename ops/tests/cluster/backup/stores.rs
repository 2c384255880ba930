//! Interrupted and corrupted backups, in a directory and in an S3 server.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use ringwood_testing::{
    Fleet, HANG_TIMEOUT, Served, command, current, eventually, exits, feed, json, skip, succeed,
    tempdir, unused_address,
};

use super::bytes;

/// A location, and access to its objects behind the program's back.
pub(crate) trait Location {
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

pub(crate) struct S3 {
    pub(crate) server: Served,
    endpoint: String,
}

impl S3 {
    pub(crate) fn start(dir: &Path) -> Option<Self> {
        let addresses = [(); 4].map(|()| unused_address());
        let host = addresses[0].split_once(':').unwrap().0;
        let mut weed = Command::new("weed");
        weed.args(["server", "-s3", "-s3.port.iceberg=0", "-master.telemetry=false"]);
        weed.args(["-master.volumeSizeLimitMB=64", "-master.peers=none", "-volume.max=200"]);
        weed.arg(format!("-ip={host}")).arg("-dir").arg(dir);
        for (part, address) in ["master", "volume", "filer", "s3"].iter().zip(&addresses) {
            weed.arg(format!("-{part}.port={}", address.split_once(':').unwrap().1));
        }
        for part in ["filer", "s3"] {
            weed.arg(format!("-{part}.localSocket")).arg(dir.join(part));
        }
        let endpoint = format!("http://{}", addresses[3]);
        weed.envs(Self::credentials()).current_dir(dir);
        let server = weed.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let s3 = Self { server: Served(server.ok()?), endpoint };
        eventually("the S3 server stores objects", || {
            s3.request("PUT", "", b"");
            s3.request("PUT", "/probe", &[0; 99]).status.success()
        });
        Some(s3)
    }

    fn credentials() -> [(&'static str, String); 2] {
        [("AWS_ACCESS_KEY_ID", "id".into()), ("AWS_SECRET_ACCESS_KEY", "secret".into())]
    }

    fn request(&self, method: &str, path: &str, body: &[u8]) -> Output {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "id:secret"]);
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
        // On a busy machine, a debug build parses a host's CA bundle for longer than a probe may take.
        let bundle = ("AWS_CA_BUNDLE", String::new());
        [&Self::credentials()[..], &[endpoint, bundle]].concat()
    }

    fn list(&self, folder: &str) -> Vec<String> {
        let xml = String::from_utf8(self.request("GET", "", b"").stdout).unwrap();
        let keys = xml.split("<Key>ring/").skip(1).map(|it| it.split('<').next().unwrap());
        keys.filter(|it| it.starts_with(folder)).map(String::from).collect()
    }

    fn change(&self, name: &str, change: &dyn Fn(&mut Vec<u8>)) {
        let path = format!("/ring/{name}");
        let mut bytes = self.request("GET", &path, b"").stdout;
        change(&mut bytes);
        assert!(self.request("PUT", &path, &bytes).status.success());
    }
}

fn interrupt_and_corrupt(location: &dyn Location) {
    let mut old = Fleet::start(1, "--logs a");
    let backup = |fleet: &Fleet, verb: &str, args: &str| {
        let mut command = fleet.command(&format!("backup {verb} {} {args}", location.url()));
        command.envs(location.environment());
        command
    };
    let create = |fleet: &Fleet, args: &str| {
        let output = feed(&mut backup(fleet, "create", &format!("-o json {args}")), b"");
        assert!(output.status.success(), "{output:?}");
        bytes(&json(&output))
    };
    old.run("append a --count 40 --size 1MB");
    // The second manifest saves the progress after 8 MiB. A run that finishes before it is killed does not count.
    let mut attempts = (0..).map(|attempt| {
        let count = location.list("manifests").len();
        let mut command = backup(&old, "create", if attempt > 0 { "--full" } else { "" });
        let running = Served(command.stdout(Stdio::null()).spawn().unwrap());
        let started = Instant::now();
        while location.list("manifests").len() <= count + 1 {
            assert!(started.elapsed() < HANG_TIMEOUT, "no progress is saved");
        }
        drop(running);
        location.list("manifests").pop().unwrap()
    });
    if attempts.position(|last| last.ends_with(".partial")) == Some(0) {
        exits(&mut backup(&old, "verify", ""), "", 5, "no complete backup");
    }
    assert!(create(&old, "") < 33_000_000, "it starts from nothing");
    old.feed("append a", "last\n");
    assert!((1..200).contains(&create(&old, "")));
    assert_eq!(create(&old, ""), 0);
    succeed(&mut backup(&old, "verify", ""), "");

    let voters = format!("--cluster d --node d --voters d={}", unused_address());
    let restore = |fleet: &Fleet| backup(fleet, "restore", &format!("d {voters}"));
    let (object, manifest) = (
        location.list("logs").into_iter().find(|it| it.contains("-41-")),
        location.list("manifests").pop(),
    );
    let (object, manifest) = (object.unwrap(), manifest.unwrap());
    for (name, cause) in [(&object, "offsets 40 to 40 of a"), (&manifest, "is corrupt")] {
        location.change(name, &|bytes| bytes[100] ^= 1);
        exits(&mut backup(&old, "verify", ""), "", 4, cause);
        exits(&mut restore(&old), "", 4, cause);
        assert_eq!(old.dir("d").read_dir().unwrap().count(), 0);
    }
    exits(&mut backup(&old, "create", ""), "", 4, "--full");
    location.change(&manifest, &|bytes| bytes[100] ^= 1);
    location.change(&object, &|bytes| bytes.truncate(9));
    exits(&mut backup(&old, "verify", ""), "", 4, "offsets 40 to 40 of a");
    assert!(create(&old, "--full") > 40_000_000);

    // A restore that is killed leaves no node, and can be repeated.
    let killed = Served(restore(&old).stdout(Stdio::null()).spawn().unwrap());
    eventually("the restore has begun", || old.dir("d/log-1").exists());
    drop(killed);
    if !old.dir("d/node.toml").exists() {
        old.fails(5, "serve d", "restore");
        succeed(&mut restore(&old), "");
    }
    exits(&mut restore(&old), "", 5, "not empty");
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
        ("s3://bucket", ("AWS_SECRET_ACCESS_KEY", "wrong"), 8, "signature"),
        ("s3://bucket", ("AWS_ENDPOINT_URL", "localhost:1"), 2, "https://"),
        ("s3://other", ("AWS_REGION", "us-east-1"), 5, "bucket"),
        ("s3://a:9000/b", ("AWS_REGION", "us-east-1"), 2, "AWS_ENDPOINT_URL"),
    ] {
        let mut verify = command(current(), &format!("backup verify {location}"));
        exits(verify.envs(s3.environment()).envs([variable]), "", code, cause);
    }
}
