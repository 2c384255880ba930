//! The console's detail pages. `secure.rs` tests their grants.

use ringwood_net::client::{Batch, Ticket, TransactionStep};
use ringwood_testing::http::{get, get_json, send};
use ringwood_testing::{current, eventually, succeed};
use serde_json::{Value, json};

use super::Cluster;
use super::pages::browser;

/// The offsets of a page's records.
fn offsets(page: &Value) -> Vec<u64> {
    let records = page["records"].as_array().unwrap_or_else(|| panic!("{page}"));
    let offset = |it: &Value| it["offset"].as_str().unwrap().parse().unwrap();
    records.iter().map(offset).collect()
}

#[test]
fn the_detail_pages_show_topics_records_groups_and_leases() {
    let Some(browser) = browser("console.js") else {
        return;
    };
    let Cluster { fleet, http } = Cluster::start(1, "plain");
    fleet.run("log create orders-0 orders-1 __kafka_groups --retain-for 7d");
    let log = &fleet.json("log describe orders-1")["group"];
    let committed = json!({ "log": log, "offset": 10, "metadata": "" });
    let group = "<img src=x onerror=alert(1)>/?#%";
    let record = json!({ "offsets": [group, [[["orders", 1], committed]]] });
    fleet.feed("append __kafka_groups", &record.to_string());
    let mut command = browser(&http[0]);
    command.arg(current()).env("RINGWOOD_ENDPOINTS", fleet.endpoints().join(","));
    succeed(&mut command, "");
}

#[test]
fn the_pages_of_topics_cover_all_partitions_and_say_what_is_missing() {
    let Some(browser) = browser("topic.js") else {
        return;
    };
    let Cluster { fleet, http } = Cluster::start(3, "plain");
    let mut command = browser(&http[0]);
    command.arg(current()).arg(fleet.running["n3"].0.id().to_string());
    command.env("RINGWOOD_ENDPOINTS", fleet.endpoints().join(","));
    succeed(&mut command, "");
}

#[tokio::test]
async fn pages_of_records_are_bounded_and_omit_compacted_and_uncommitted_ones() {
    let Cluster { fleet, http } = Cluster::start(1, "large,paid");
    let page = |query: &str| get_json(&http[0], &format!("/api/records?log={query}"));

    let wide = "\"".repeat(10_000);
    let record = json!({ "key": wide, "text": wide, "headers": vec![[&wide[..200]; 2]; 100] });
    fleet.feed("append large --input json", &format!("{record}\n").repeat(30));
    assert_eq!(offsets(&page("large")), Vec::from_iter(5..30));
    assert!(page("large").to_string().len() < 512 << 10);
    assert_eq!(offsets(&page(&format!("large&before={}", u64::MAX))).len(), 25);
    assert!(offsets(&page(&format!("large&offset={}", u64::MAX))).is_empty());
    for query in ["from=-1", "from=1&before=2", "limit=1000"] {
        assert_eq!(get(&http[0], &format!("/api/records?log=large&{query}")).0, 400);
    }

    // A search stops at its limit, and the next page continues it.
    let client = fleet.client().await;
    for _ in 0..70 {
        let batch = Batch::new([vec![0; 128 << 10]]);
        client.append_batch("large", batch).await.unwrap();
    }
    fleet.feed("append large", &format!("{wide}needle"));
    let first = page("large&text=needle&from=0");
    assert!(offsets(&first).is_empty());
    let next = first["next"].as_str().unwrap();
    assert_eq!(offsets(&page(&format!("large&text=needle&from={next}"))), [100]);

    // This log is newer than the listener's list of logs.
    fleet.run("log create prices --compact --max-compaction-lag 1ms");
    let key = |at| if at % 1000 == 0 { at } else { 1 };
    let lines =
        (0..3000).map(|at| format!("{}\n", json!({ "key": key(at).to_string(), "text": "" })));
    fleet.feed("append prices --input json", &String::from_iter(lines));
    eventually("the log is compacted", || offsets(&page("prices")) == [0, 1000, 2000, 2999]);
    assert_eq!(offsets(&page("prices&from=1")), [1000, 2000, 2999]);
    assert_eq!(offsets(&page("prices&before=2000")), [0, 1000]);
    assert!(offsets(&page("prices&offset=7")).is_empty());
    assert_eq!(offsets(&page("prices&key=1")), [2999]);
    assert_eq!(offsets(&page("prices&text=1")), [1000, 2999]);

    let log = client.log_id("paid").unwrap();
    let step =
        |step, counter| client.transact(log, step, 1, 0, Ticket { counter, ..Ticket::default() });
    fleet.feed("append paid", "before");
    step(TransactionStep::Begin, 1).await.unwrap();
    let batch = Batch::new(["aborted"]).sequenced(1, 0, 0).transactional();
    client.append_batch("paid", batch).await.unwrap();
    fleet.feed("append paid", "after");
    let open = page("paid");
    assert!(
        offsets(&open) == [0] && open["stable_end"] == "1" && open["end_offset"] == "3",
        "{open}"
    );
    assert!(
        fleet
            .run("log describe paid")
            .contains("open transaction: from offset 1, producer 1, epoch 0")
    );
    let listed = || fleet.column("log describe paid", "open_transactions", "first_offset");
    assert_eq!(listed(), ["1"]);
    step(TransactionStep::Abort, 2).await.unwrap();
    assert!(listed().is_empty());
    assert_eq!(offsets(&page("paid")), [0, 2]);
}

#[test]
fn without_a_certificate_only_the_chosen_audience_sees_records() {
    let Cluster { mut fleet, http } = Cluster::start(1, "a");
    let local = format!("host: {}\r\n", http[0]);
    let proxied = format!("{local}x-forwarded-for: 10.0.0.7\r\n");
    let expect = |headers: &str, expected: u16| {
        for path in ["records?log=a", "groups", "leases"] {
            eventually(&format!("{path} gives {expected} for {headers}"), || {
                send(&http[0], &format!("GET /api/{path}"), headers, "").0 == expected
            });
        }
    };
    expect(&local, 200);
    for headers in [&proxied, "host: metrics.example.com\r\n"] {
        expect(headers, 403);
        assert_eq!(send(&http[0], "GET /api/log?name=a", headers, "").0, 200);
    }
    assert!(send(&http[0], "GET /api/group?name=g", &proxied, "").1.contains("--http-records"));

    // A proxy can make its visitors look local, so the default shows nothing.
    for (flag, headers, expected) in [("", &local, 403), ("--http-records anyone", &proxied, 200)] {
        fleet.kill("n1");
        fleet.serve("n1", &format!("--http {} {flag}", http[0]));
        expect(headers, expected);
    }
    // Other web sites are refused whatever the audience.
    expect("host: rebound.example.com\r\n", 403);
    expect(&format!("{local}origin: http://example.com\r\n"), 403);
    expect(&format!("{local}sec-fetch-site: cross-site\r\n"), 403);
}
