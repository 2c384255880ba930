//! Fencing, conditional and atomic appends, record attributes and receipts, with real processes.

use std::time::Duration;

use ringwood_net::client::{
    AppendError, Batch, Client, FetchError, Message, NotCommittedReason, Outcome, Resolution,
};
use ringwood_testing::{
    HANG_TIMEOUT, Nodes, Served, command, current, feed, json, pid_of, stderr, succeed, tempdir,
};
use rustix::process::{Signal, kill_process};

use crate::compat::released;

#[track_caller]
fn assert_refused(nodes: &Nodes, args: &str, stdin: &str, cause: &str) {
    let output = feed(&mut nodes.client(current(), args), stdin.as_bytes());
    assert!(
        output.status.code() == Some(5) && stderr(&output).contains(cause),
        "{}: {}",
        output.status,
        stderr(&output)
    );
}

async fn connect(nodes: &Nodes, append_timeout: Duration) -> Client {
    let builder = Client::builder()
        .endpoints(&nodes.addresses)
        .append_timeout(append_timeout);
    builder
        .request_timeout(HANG_TIMEOUT)
        .connect()
        .await
        .unwrap()
}

#[test]
fn conditions_and_attributes_hold_across_a_restart() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a,timed,copy --shards 2");
    let served = nodes.serve_all(current(), "");
    let run = |args: &str, stdin: &str| nodes.run(current(), args, stdin);
    assert_eq!(run("log fence a", ""), "a has no fencing token\n");
    let sequenced = "append a --fence 34 --producer 7 --epoch 1 --sequence 0";
    assert!(run(sequenced, "x\ny\n").contains("first 0, last 1"));
    assert_eq!(run("log fence a 35", ""), "a is fenced with token 35\n");
    run("append a --fence 35 --count 5000 --size 1000", "");
    run("log trim a --before 5002", "");
    run("append timed", "plain\n");
    for time in [5_000, 9_100, 2_000, 9_500] {
        run(
            &format!("append timed --timestamp {time} --key k --header h=1 --header h=2"),
            &format!("{time}\n"),
        );
    }
    run("append timed --count 5000 --size 1000", "");
    drop(served);
    let _served = nodes.serve_all(current(), "");

    for args in ["append a", "append a --fence 34", "log fence a 34"] {
        assert_refused(&nodes, args, "z\n", "fenced with token 35");
    }
    assert!(run(sequenced, "x\ny\n").contains("first 0, last 1"));
    assert_refused(&nodes, sequenced, "x\nz\n", "different records");
    assert_refused(
        &nodes,
        "append a --producer 7 --epoch 1 --sequence 3",
        "z\n",
        "next sequence is 2",
    );
    assert_refused(
        &nodes,
        "append a --producer 7 --sequence 2",
        "z\n",
        "epoch 1",
    );
    for end in [5001, 5003] {
        assert_refused(
            &nodes,
            &format!("append a --fence 36 --if-end {end}"),
            "z\n",
            "ends at offset 5002",
        );
    }
    assert_refused(
        &nodes,
        "append a --fence 35 --atomic --count 2000 --size 1000",
        "",
        "a batch holds at most",
    );
    let large = "k".repeat(65_537);
    assert_refused(
        &nodes,
        &format!("append copy --key {large}"),
        "z\n",
        "a key exceeds",
    );
    assert_refused(
        &nodes,
        &format!("append copy --header h={large}"),
        "z\n",
        "headers exceed",
    );
    run("append a --fence 35 --if-end 5002", "p\nq\n");
    assert_eq!(run("read a", ""), "p\nq\n");

    run("append timed --timestamp 1", "early\n");
    run("append timed --timestamp now", "recent\n");
    for (since, first) in [
        ("0", "5000\n"),
        ("5001", "9100\n"),
        ("9101", "9500\n"),
        ("9501", "recent\n"),
        ("1h", "recent\n"),
        ("2999-01-01", ""),
    ] {
        assert_eq!(
            run(&format!("read timed --count 1 --since {since}"), ""),
            first,
            "{since}"
        );
    }
    let lines = run("read timed --count 5 -o json", "");
    assert!(
        lines.contains(
            r#""text":"9100","key":"k","headers":[["h","1"],["h","2"]],"timestamp_ms":9100}"#
        ),
        "{lines}"
    );
    run("append copy --input json", &lines);
    assert_eq!(run("read copy -o json", ""), lines);
    if let Some(old) = released() {
        assert!(nodes.run(&old, "read timed", "") == run("read timed", ""));
        assert_eq!(nodes.run(&old, "read a --from 5002", ""), "p\nq\n");
        assert_eq!(
            feed(&mut nodes.client(&old, "append a"), b"z\n")
                .status
                .code(),
            Some(5)
        );
    }
}

#[tokio::test]
async fn ten_thousand_producers_are_remembered_after_a_failover_and_a_restart() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a --shards 1");
    let mut served = nodes.serve_all(current(), "");
    let client = connect(&nodes, HANG_TIMEOUT).await;
    // This waits for the upgrade that follows the first election.
    client.fence("a", 0).await.unwrap();
    let round = async || {
        let (mut pending, mut offsets) = (Vec::new(), Vec::new());
        for (producer, sequence) in (0..10_000)
            .map(|producer| (producer, 0))
            .chain((1..8).map(|sequence| (0, sequence)))
        {
            pending.push(
                client
                    .enqueue_batch(
                        "a",
                        Batch::new(["x", "y"]).sequenced(producer, 0, 2 * sequence),
                    )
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
    nodes.run(current(), "append a --count 140 --size 512KiB", "");
    client.transfer_leadership("a", "n1").await.unwrap();
    drop(served.remove(0));
    assert!(round().await == offsets);
    served.into_iter().for_each(Served::end);
    succeed(command(current(), "verify").arg(&nodes.dirs[1]), "");
    let _served = nodes.serve_all(current(), "");
    assert!(round().await == offsets);
    assert_eq!(client.end_offset("a").await, Ok(20_154));
    assert_eq!(client.next_sequence("a", 0, 0).await, Ok(16));
    let unknown = Batch::new(["z"]).sequenced(10_000, 0, 9);
    assert_eq!(
        client.append_batch("a", unknown.clone()).await,
        Err(AppendError::UnknownProducer)
    );
    assert_eq!(
        client
            .append_batch("a", unknown.start_anywhere())
            .await
            .map(|it| it.offset),
        Ok(20_154)
    );
}

#[tokio::test]
async fn receipts_resolve_and_one_fetch_waits_on_many_logs() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a,b,c --shards 1");
    let mut served = nodes.serve_all(current(), "");
    let client = connect(&nodes, HANG_TIMEOUT).await;
    let mut set = client.fetch_set(1 << 20);
    ["a", "b", "c", "none"]
        .into_iter()
        .for_each(|log| set.seek(log, 0));
    assert_eq!(
        set.fetch(HANG_TIMEOUT).await,
        [("none".into(), Err(FetchError::UnknownLog))]
    );
    assert_eq!(set.fetch(Duration::from_millis(20)).await, []);
    for (log, offset) in [("c", 0), ("b", 0), ("c", 1)] {
        let message = Message::default().with_key(log);
        assert_eq!(
            client
                .with_token(2)
                .enqueue_message(log, message.clone())
                .await
                .await
                .offset(),
            Some(offset)
        );
        let [(name, Ok(read))] = &set.fetch(HANG_TIMEOUT).await[..] else {
            panic!("one log has records")
        };
        assert_eq!(
            (
                &name[..],
                read.messages[0].offset,
                &read.messages[0].message
            ),
            (log, offset, &message)
        );
        assert_eq!(
            client.append(log, "late").await,
            Outcome::NotCommitted(NotCommittedReason::Fenced)
        );
    }

    // The append waits in the socket of a frozen node, which then continues or dies.
    let impatient = connect(&nodes, Duration::from_millis(500)).await;
    for (signal, count) in [(Signal::CONT, "2"), (Signal::KILL, "0")] {
        impatient.end_offset("a").await.unwrap();
        let pid = pid_of(&served[0].0);
        kill_process(pid, Signal::STOP).unwrap();
        rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::UNTRACED).unwrap();
        let result = impatient.append_batch("a", Batch::new(["x", "y"])).await;
        let Err(AppendError::Unknown(Some(receipt))) = result else {
            panic!("{result:?}")
        };
        kill_process(pid, signal).unwrap();
        let expected = if signal == Signal::KILL {
            drop(served);
            served = nodes.serve_all(current(), "");
            Resolution::NotCommitted
        } else {
            client.tail("a", 0).next_messages().await.unwrap();
            Resolution::Committed {
                offset: 0,
                count: 2,
            }
        };
        assert_eq!(client.resolve("a", receipt).await, Ok(expected));
        assert_eq!(
            json(&feed(
                &mut nodes.client(current(), &format!("log resolve a {receipt} -o json")),
                b""
            ))["count"],
            count
        );
        assert_refused(
            &nodes,
            &format!("log resolve b {receipt}"),
            "",
            "not for this log",
        );
    }
}
