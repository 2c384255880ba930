//! Fencing, conditional and atomic appends, record attributes and receipts, with real processes.

use std::time::Duration;

use ringwood_net::client::{
    AppendError, Batch, FetchError, Message, NotCommittedReason, Outcome, Resolution,
};
use ringwood_testing::{Fleet, HANG_TIMEOUT, Served, exits};
use rustix::process::Signal;

#[test]
fn conditions_and_attributes_hold_across_a_restart() {
    let mut fleet = Fleet::start(1, "--logs a,timed,copy --shards 2");
    assert_eq!(fleet.run("log fence a"), "a has no fencing token\n");
    let sequenced = "append a --fence 34 --producer 7 --epoch 1 --sequence 0";
    assert!(fleet.feed(sequenced, "x\ny\n").contains("first 0, last 1"));
    assert_eq!(fleet.run("log fence a 35"), "a is fenced with token 35\n");
    fleet.run("append a --fence 35 --count 5000 --size 1000");
    fleet.run("log trim a --before 5002 --yes");
    fleet.feed("append timed", "plain\n");
    for time in [5_000, 9_100, 2_000, 9_500] {
        fleet.feed(
            &format!("append timed --timestamp @{time}ms --key k --header h=1 --header h=2"),
            &format!("{time}\n"),
        );
    }
    fleet.run("append timed --count 5000 --size 1000");
    fleet.kill("n1");
    fleet.serve("n1", "");
    fleet.await_health();

    let refused = |args: &str, cause| exits(&mut fleet.command(args), "z\n", 5, cause);
    for args in ["append a", "append a --fence 34", "log fence a 34"] {
        refused(args, "fenced with token 35");
    }
    assert!(fleet.feed(sequenced, "x\ny\n").contains("first 0, last 1"));
    let mut altered = fleet.command(sequenced);
    exits(&mut altered, "x\nz\n", 5, "different records");
    refused("append a --producer 7 --epoch 1 --sequence 3", "next sequence is 2");
    refused("append a --producer 7 --sequence 2", "epoch 1");
    for end in [5001, 5003] {
        refused(&format!("append a --fence 36 --if-end {end}"), "ends at offset 5002");
    }
    fleet.fails(
        5,
        "append a --fence 35 --atomic --count 2000 --size 1000",
        "a batch holds at most",
    );
    let large = "k".repeat(65_537);
    refused(&format!("append copy --key {large}"), "a key exceeds");
    refused(&format!("append copy --header h={large}"), "headers exceed");
    fleet.feed("append a --fence 35 --if-end 5002", "p\nq\n");
    assert_eq!(fleet.run("read a"), "p\nq\n");

    fleet.feed("append timed --timestamp @1ms", "early\n");
    fleet.feed("append timed --timestamp now", "recent\n");
    for (since, first) in [
        ("0", "5000\n"),
        ("@5001ms", "9100\n"),
        ("@9101ms", "9500\n"),
        ("@9501ms", "recent\n"),
        ("1h", "recent\n"),
        ("2999-01-01T00:00Z", ""),
    ] {
        assert_eq!(fleet.run(&format!("read timed --count 1 --since {since}")), first, "{since}");
    }
    let lines = fleet.run("read timed --count 5 -o json");
    assert!(
        lines.contains(
            r#""text":"9100","key":"k","headers":[["h","1"],["h","2"]],"timestamp_ms":9100}"#
        ),
        "{lines}"
    );
    fleet.feed("append copy --input json", &lines);
    assert_eq!(fleet.run("read copy -o json"), lines);
}

#[tokio::test]
async fn ten_thousand_producers_are_remembered_after_a_failover_and_a_restart() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    let client = fleet.client().await;
    // This waits for the upgrade that follows the first election.
    client.fence("a", 0).await.unwrap();
    let round = async || {
        let (mut pending, mut offsets) = (Vec::new(), Vec::new());
        for (producer, sequence) in
            (0..10_000).map(|producer| (producer, 0)).chain((1..8).map(|sequence| (0, sequence)))
        {
            pending.push(
                client
                    .enqueue_batch("a", Batch::new(["x", "y"]).sequenced(producer, 0, 2 * sequence))
                    .await,
            );
        }
        for pending in pending {
            offsets.push(pending.await.unwrap().offset);
        }
        offsets
    };
    let offsets = round().await;
    // Fill a segment, so that the producers are restored from the next segment's state snapshot.
    fleet.run("append a --count 140 --size 512KiB");
    client.transfer_leadership("a", "n1").await.unwrap();
    fleet.kill("n1");
    assert!(round().await == offsets);
    let running = std::mem::take(&mut fleet.running);
    running.into_values().for_each(Served::end);
    fleet.run("verify n2");
    ["n1", "n2", "n3"].iter().for_each(|it| fleet.serve(it, ""));
    fleet.await_health();
    assert!(round().await == offsets);
    assert_eq!(client.end_offset("a").await, Ok(20_154));
    assert_eq!(client.next_sequence("a", 0, 0).await, Ok(16));
    let unknown = Batch::new(["z"]).sequenced(10_000, 0, 9);
    assert_eq!(client.append_batch("a", unknown.clone()).await, Err(AppendError::UnknownProducer));
    assert_eq!(
        client.append_batch("a", unknown.start_anywhere()).await.map(|it| it.offset),
        Ok(20_154)
    );
}

#[tokio::test]
async fn receipts_resolve_and_one_fetch_waits_on_many_logs() {
    let mut fleet = Fleet::start(1, "--logs a,b,c --shards 1");
    let client = fleet.client().await;
    let mut set = client.fetch_set(1 << 20);
    ["a", "b", "c", "none"].into_iter().for_each(|log| set.seek(log, 0));
    assert_eq!(set.fetch(HANG_TIMEOUT).await, [("none".into(), Err(FetchError::UnknownLog))]);
    assert_eq!(set.fetch(Duration::from_millis(20)).await, []);
    for (log, offset) in [("c", 0), ("b", 0), ("c", 1)] {
        let message = Message::default().with_key(log);
        assert_eq!(
            client.with_token(2).enqueue_message(log, message.clone()).await.await.offset(),
            Some(offset)
        );
        let [(name, Ok(read))] = &set.fetch(HANG_TIMEOUT).await[..] else {
            panic!("one log has records")
        };
        assert_eq!(
            (&name[..], read.messages[0].offset, &read.messages[0].message),
            (log, offset, &message)
        );
        assert_eq!(
            client.append(log, "late").await,
            Outcome::NotCommitted(NotCommittedReason::Fenced)
        );
    }

    // The append waits in the socket of a frozen node, which then continues or dies.
    let impatient = fleet.builder().append_timeout(Duration::from_millis(500));
    let impatient = impatient.connect().await.unwrap();
    for (signal, count) in [(Signal::CONT, "2"), (Signal::KILL, "0")] {
        impatient.end_offset("a").await.unwrap();
        fleet.signal("n1", Signal::STOP);
        let result = impatient.append_batch("a", Batch::new(["x", "y"])).await;
        let Err(AppendError::Unknown(Some(receipt))) = result else { panic!("{result:?}") };
        fleet.signal("n1", signal);
        let expected = if signal == Signal::KILL {
            fleet.kill("n1");
            fleet.serve("n1", "");
            fleet.await_health();
            Resolution::NotCommitted
        } else {
            client.tail("a", 0).next_messages().await.unwrap();
            Resolution::Committed { offset: 0, count: 2 }
        };
        assert_eq!(client.resolve("a", receipt).await, Ok(expected));
        let resolved = fleet.json(&format!("log resolve a {receipt}"));
        assert_eq!(resolved["count"], count);
        fleet.fails(5, &format!("log resolve b {receipt}"), "not for this log");
    }
}
