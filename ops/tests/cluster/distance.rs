//! Commands over far and slow links.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;

use ringwood_bench::relay::Relays;
use ringwood_testing::{Fleet, proxy, proxy_replies};

use crate::security::{secure_fleet, serve};

/// Carries 1 Mbit/s, so that a large record takes longer than any wait for a reply.
fn slow_link(carried: &Arc<AtomicUsize>) -> impl FnMut(usize) -> usize + Clone + use<> {
    let carried = Arc::clone(carried);
    move |size| {
        carried.fetch_add(size, Ordering::Relaxed);
        sleep(Duration::from_micros(8 * size as u64));
        size
    }
}

#[test]
fn a_far_client_connects_with_tls() {
    let mut fleet = secure_fleet(1, "--logs a --shards 1", "");
    let hosts = format!("--host {} --host 127.0.0.1", fleet.addresses["n1"]);
    fleet.run(&format!("cert issue --force --node n1 {hosts}"));
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    fleet.await_health();
    let addresses = [fleet.addresses["n1"].clone(), "127.0.0.1:1".into()];
    let relays = Relays::start(&addresses, Duration::from_millis(400)).unwrap();
    let far = format!("--endpoints {} --timeout 20s", relays.address(1, 0));
    fleet.feed(&format!("append a {far}"), "record\n");
    fleet.run(&format!("log create b {far}"));
    assert!(fleet.run(&format!("log list {far}")).contains("\nb "));
}

#[test]
fn a_slow_upload_is_sent_once() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    let (target, carried) = (fleet.addresses["n1"].clone(), Arc::new(AtomicUsize::new(0)));
    let slow = proxy(move || target.clone(), slow_link(&carried));
    fleet.run(&format!(
        "append a --count 1 --size 800000 --endpoints {slow}"
    ));
    assert!((800_000..900_000).contains(&carried.load(Ordering::Relaxed)));
}

#[test]
fn a_slow_link_carries_each_record_once() {
    let fleet = Fleet::start(1, "--logs a --shards 1");
    fleet.run("append a --count 1 --size 800000");
    let (target, carried) = (fleet.addresses["n1"].clone(), Arc::new(AtomicUsize::new(0)));
    let slow = proxy_replies(target, slow_link(&carried));
    assert_eq!(
        fleet.run(&format!("read a --endpoints {slow}")).len(),
        800_001
    );
    assert!((800_000..900_000).contains(&carried.load(Ordering::Relaxed)));
}
