//! A new cluster serves only once all its founders have met.

use ringwood_testing::Fleet;

#[test]
fn emptied_founders_serve_nothing_while_the_survivor_is_down() {
    let mut fleet = Fleet::start(3, "--logs a --shards 2");
    fleet.feed("append a", "kept\n");
    fleet.await_health();
    fleet.kill("n3");
    let voters = Vec::from_iter(fleet.addresses.iter().map(|(name, at)| format!("{name}={at}")));
    let layout = format!("--cluster c --voters {} --logs a --shards 2", voters.join(","));
    let emptied = ["n1", "n2"];
    emptied.iter().for_each(|name| fleet.destroy(name));
    for name in emptied {
        fleet.run(&format!("init {name} --node {name} {layout}"));
        fleet.serve(name, "");
    }
    assert!(!fleet.succeeds("append a --count 1 --timeout 3s"));
    let status = crate::status::unwrapped(&fleet.output("status"));
    assert!(status.contains("waiting for n3"), "{status}");
    fleet.serve("n3", "");
    for name in emptied {
        assert_eq!(fleet.running.remove(name).unwrap().await_exit(), Some(5));
    }
    fleet.running.remove("n3").unwrap().end();
}
