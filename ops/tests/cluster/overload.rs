//! An overloaded node slows its producers, says so, and stays within its memory.

use std::fs;
use std::path::{Path, PathBuf};

use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, eventually, skip, unused_address};

/// The least for one shard.
const MEMORY_MIB: u64 = 640;

/// A memory cgroup. Its processes must end before it is dropped.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create() -> Option<Self> {
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let (parent, limit) = match own.lines().find_map(|it| it.split_once(":memory:")) {
            Some((_, path)) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup".into(), "memory.max"),
        };
        let it = Self(Path::new(&parent).join(format!("ringwood-test-{}", std::process::id())));
        fs::create_dir(&it.0).ok()?;
        fs::read(it.0.join(limit)).ok()?;
        fs::write(it.0.join(limit), format!("{MEMORY_MIB}M")).ok()?;
        Some(it)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn a_node_with_the_least_memory_slows_its_producers_and_reports_that() {
    let Some(cgroup) = Cgroup::create() else {
        return skip("needs a memory cgroup");
    };
    let (mut fleet, http) = (Fleet::init(1, "--logs first --shards 1"), unused_address());
    fleet.fails(5, "serve n1 --memory 600MiB", &format!("at least {MEMORY_MIB}MiB"));
    // No hard link reaches another file system, so the node must copy its records.
    let elsewhere = tempfile::tempdir_in("/dev/shm").unwrap();
    std::os::unix::fs::symlink(&elsewhere, fleet.dir("n1").join("shared")).unwrap();
    fleet.serve("n1", &format!("--memory {MEMORY_MIB}MiB --http {http}"));
    fs::write(cgroup.0.join("cgroup.procs"), fleet.running["n1"].0.id().to_string()).unwrap();
    fleet.await_health();
    eventually("status shows the backpressure", || {
        let report = fleet.json("bench --closed --concurrency 1024 --logs 500 --payload 32KiB --warmup 0s --duration 2s");
        assert_eq!(report["errors"], 0);
        let causes = report["causes"][0]["all"]["parts"].as_array().cloned();
        let is_named =
            causes.iter().flatten().any(|it| it["part"] == "backpressure" && it["node"] == "n1");
        is_named && fleet.run("status").contains("n1 slows producers")
    });
    let status = fleet.json("status");
    assert!(status["nodes"][0]["backpressure"]["own_segments"]["appends"].as_u64() > Some(0));
    let metrics = scrape(&http);
    assert!(metrics[r#"backpressure_seconds_total{cause="own_segments"}"#] > 0.0);
    assert_eq!(metrics["read_cache_limit_bytes"], f64::from(16 << 20));
}
