//! The HTTP routes, through plain sockets.

use std::io::{BufRead, Read};

use ringwood_testing::http::{connect, get, get_json, scrape, send};
use ringwood_testing::{Dev, command, current, eventually, feed, stderr, tempdir};
use serde_json::{Value, json};

use super::{Cluster, start_simulator};

#[test]
fn metrics_and_probes_follow_a_failover_and_a_lost_quorum() {
    let mut cluster = Cluster::start(3, "a,b,c");
    let first = cluster.http[0].clone();
    for address in &cluster.http {
        eventually("the node is ready", || get(address, "/readyz") == (200, "ok\n".into()));
    }
    cluster.fleet.run("append a --count 500 --size 100");
    cluster.fleet.run("read a");
    // After an election, a retry can be accepted a second time.
    eventually("the traffic is counted", || {
        cluster.sum("appended_records_total") >= 500.0
            && cluster.sum("read_bytes_total") >= 50_000.0
            && cluster.sum("append_duration_seconds_count") >= 1.0
            && cluster.sum("append_stage_duration_seconds_count{stage=\"follower_disk\"}") >= 1.0
            && cluster.sum("replicas{state=\"leader\"}") == 3.0
    });
    assert!(cluster.sum("appended_bytes_total") >= 50_000.0);
    assert!(cluster.sum("journal_written_bytes_total") >= 100_000.0);
    eventually("the links are measured", || {
        scrape(&first).contains_key("peer_rtt_seconds{peer=\"n2\"}")
    });

    eventually("n3 leads", || cluster.fleet.succeeds("leader transfer a --to n3 --yes"));
    cluster.fleet.kill("n3");
    cluster.fleet.run("append a --count 100 --size 1000");
    eventually("the failure shows", || {
        cluster.sum("under_replicated_logs") == 3.0
            && cluster.sum("log_size_bytes{log=\"a\"}") >= 300_000.0
            && cluster.sum("peer_connected{peer=\"n3\"}") == 0.0
            && cluster.sum("gossip_members{state=\"dead\"}") == 2.0
    });
    // n3 lacks only the second append, which a leader that has never heard from it cannot know.
    assert!(cluster.sum("replication_lag_bytes") < 150_000.0);
    let causes = ["leader_down", "timeout", "higher_term"];
    let won = causes.map(|cause| cluster.sum(&format!("elections_won_total{{cause=\"{cause}\"}}")));
    assert!(won.iter().sum::<f64>() >= 1.0);
    // Both survivors report the election and its cause, whichever of them won.
    for address in &cluster.http[..2] {
        eventually("the page has the election", || {
            let page = get_json(address, "/api/cluster");
            let mut elections = page["elections"].as_array().into_iter().flatten();
            elections.any(|it| {
                it["previous"] == "n3" && causes.iter().any(|cause| it["cause"] == *cause)
            })
        });
    }

    cluster.fleet.kill("n2");
    eventually("n1 is not ready", || {
        get(&first, "/readyz") == (503, "replicas without a leader: 3\n".into())
    });
    assert_eq!(get(&first, "/livez").0, 200);
    assert_eq!(scrape(&first)["ready"], 0.0);
    eventually("the page has no leader", || {
        let summary = &get_json(&first, "/api/cluster")["summary"];
        summary["led"] == 0 && summary.to_string().contains("reaches no majority")
    });
    for path in ["/api/log?name=new", "/api/topics"] {
        eventually("n1 does not speak for all", || get(&first, path).0 == 503);
    }

    // A restarted node reports ready only once it has caught up.
    cluster.serve(3);
    eventually("n3 is ready", || get(&cluster.http[2], "/readyz").0 == 200);
    assert!(scrape(&cluster.http[2])["stored_bytes"] >= 150_000.0);
}

#[test]
fn dev_serves_a_read_only_page_that_refuses_other_sites() {
    let dir = tempdir();
    let mut dev = Dev::start_sparse(dir.path(), 1, &[]);
    let mut lines = (&mut dev.stdout).lines().map(Result::unwrap);
    let url = lines.find_map(|it| Some(it.strip_prefix("  console at http://")?.to_owned()));
    let address = &url.unwrap().replace('/', "");
    assert!(get(address, "/").1.contains("<title>Ringwood</title>"));
    assert_eq!(get(address, "/health").0, 404);
    assert_eq!(get(address, "/api/cluster?logs_page=x").0, 400);
    for path in ["/", "/metrics", "/api/cluster", "/api/records", "/readyz"] {
        for method in ["POST", "PUT", "DELETE"] {
            assert_eq!(
                send(address, &format!("{method} {path}"), "host: localhost\r\n", "").0,
                405
            );
        }
    }

    let rebound = "host: rebound.example.com\r\n";
    for path in ["/", "/metrics", "/api/cluster"] {
        let (status, text) = send(address, &format!("GET {path}"), rebound, "");
        assert!(status == 403 && text.contains("--http-host"), "{path}: {text}");
    }
    assert_eq!(send(address, "GET /livez", rebound, "").0, 200);
    assert_eq!(send(address, "GET /api/cluster", "sec-fetch-site: cross-site\r\n", "").0, 403);

    // The listener closes idle connections to admit new ones.
    let mut idle = Vec::from_iter((0..200).map(|_| connect(address)));
    assert_eq!(get(address, "/livez").0, 200);
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);

    for args in [format!("serve nowhere --http {address}"), format!("sim --web {address}")] {
        let output = feed(&mut command(current(), &args), b"");
        assert_eq!(output.status.code(), Some(5));
        assert!(stderr(&output).contains("Address already in use"), "{output:?}");
    }
}

#[test]
fn the_simulator_refuses_other_origins_and_bad_commands_and_bounds_its_sessions() {
    let (simulator, address) = start_simulator();
    let json = "content-type: application/json\r\n";
    let post = |headers: &str, body: Value| {
        send(&address, "POST /api/simulation", headers, &body.to_string())
    };
    let start = || json!({ "command": { "nodes": 3 } });
    let own = format!("{json}host: {address}\r\norigin: http://{address}\r\n");
    let (status, reply) = post(&own, start());
    assert_eq!(status, 200, "{reply}");
    let session = serde_json::from_str::<Value>(&reply).unwrap()["session"].clone();

    for (headers, expected) in [
        (format!("{json}host: {address}\r\norigin: http://example.com\r\n"), 403),
        (format!("{json}host: {address}\r\norigin: http://127.0.0.1:1\r\n"), 403),
        (format!("{json}host: {address}\r\norigin: null\r\n"), 403),
        (format!("{json}host: example.com\r\norigin: http://example.com\r\n"), 403),
        (format!("{json}sec-fetch-site: same-site\r\n"), 403),
        // An HTML form on another site can send this type without a preflight request.
        ("content-type: text/plain\r\n".to_owned(), 415),
    ] {
        assert_eq!(post(&headers, start()).0, expected, "{headers}");
    }
    for (command, cause) in [
        (json!({ "nodes": 8 }), "1 to 7 nodes"),
        (json!({ "story": "../x" }), "no story"),
        (json!({ "act": { "kill": 4 } }), "no node 4"),
        (json!({ "act": { "restart": 1 } }), "node 1 is running"),
        (json!({ "act": { "partition": [1, 2, 3] } }), "both sides"),
        (json!({ "act": "explode" }), "unknown variant"),
    ] {
        let (status, text) = post(json, json!({ "session": session, "command": command }));
        assert!(status == 422 && text.contains(cause), "{command}: {text}");
    }
    assert_eq!(post(json, json!({ "session": "x".repeat(5_000) })).0, 413);

    let step = || post(json, json!({ "session": session, "command": "step" })).0;
    assert_eq!(step(), 200);
    (0..16).for_each(|_| assert_eq!(post(json, start()).0, 200));
    assert_eq!(step(), 410);
    simulator.end();
}
