"""Real Kafka clients against a running cluster. Usage: clients.py SCENARIO BROKERS [COUNT]"""

import faulthandler
import sys
import threading
import time

import kafka
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
    admin,
)

BASE = {"bootstrap.servers": sys.argv[2], "log_level": 2}
TIMEOUT = 120


def result(futures):
    (future,) = futures.values()
    return future.result(TIMEOUT)


def refused(code, call):
    try:
        call()
    except KafkaException as error:
        assert error.args[0].code() == code, error
    else:
        raise AssertionError(f"expected error {code}")


def consumer(group, **settings):
    return Consumer(
        {**BASE, "group.id": group, "auto.offset.reset": "earliest", "heartbeat.interval.ms": 300, **settings}
    )


def take(reader, count):
    messages = reader.consume(count, TIMEOUT)
    assert len(messages) == count and not any(it.error() for it in messages)
    return messages


def send(topic, records, **settings):
    writer, reports = Producer({**BASE, "enable.idempotence": True, "linger.ms": 100, **settings}), []
    for record in records:
        writer.produce(topic, partition=0, on_delivery=lambda error, it: reports.append(error or it.offset()), **record)
    assert writer.flush(TIMEOUT) == 0
    return reports


def records():
    tool = admin.AdminClient(BASE)
    result(tool.create_topics([admin.NewTopic("records", 1, 3)]))
    sent = []
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        time_ms = 1_700_000_000_000 + 1000 * len(sent)
        batch = [
            {
                "key": b"k",
                "value": codec.encode() * 500,
                "headers": [("h", b"1"), ("h", None), ("h", b"")],
                "timestamp": time_ms,
            },
            {"key": b"", "value": None, "headers": None, "timestamp": time_ms + 7},
            {"key": None, "value": b"", "headers": None, "timestamp": time_ms - 5},
        ]
        assert send("records", batch, **{"compression.type": codec}) == list(range(len(sent), len(sent) + 3))
        sent += batch
    reader = consumer("manual", **{"check.crcs": True, "enable.auto.commit": False})
    reader.assign([TopicPartition("records", 0, 1)])
    read = [
        {"key": it.key(), "value": it.value(), "headers": it.headers(), "timestamp": it.timestamp()[1]}
        for it in take(reader, 14)
    ]
    assert read == sent[1:]
    for time_ms, offset in [(1, 0), (1_700_000_003_001, 4), (1_800_000_000_000, -1)]:
        assert reader.offsets_for_times([TopicPartition("records", 0, time_ms)], TIMEOUT)[0].offset == offset

    # A full default batch of small records, and a record beyond the limit.
    many = [{"key": b"k", "value": b"v" * 80, "headers": [("a", b"b")]}] * 10_000
    assert send("records", many, **{"linger.ms": 5000}) == list(range(15, 10_015))
    (error,) = send("records", [{"value": b"x" * 2_000_000}], **{"message.max.bytes": 5_000_000})
    assert error.code() == KafkaError.MSG_SIZE_TOO_LARGE
    assert result(tool.delete_records([TopicPartition("records", 0, 10)])).low_watermark == 10
    assert reader.get_watermark_offsets(TopicPartition("records", 0), TIMEOUT) == (10, 10_015)
    reader.assign([TopicPartition("records", 0, 2)])
    assert take(reader, 1)[0].offset() == 10
    reader.close()

    writer, reader = Producer({**BASE, "transactional.id": "t"}), consumer("copier")
    writer.init_transactions(TIMEOUT)
    for value, end in [(b"aborted", writer.abort_transaction), (b"committed", writer.commit_transaction)]:
        writer.begin_transaction()
        writer.produce("records", value)
        assert writer.flush(TIMEOUT) == 0
        position = [TopicPartition("records", 0, 10_015)]
        writer.send_offsets_to_transaction(position, reader.consumer_group_metadata(), TIMEOUT)
        end(TIMEOUT)
    reader.assign([TopicPartition("records", 0)])
    assert take(reader, 1)[0].value() == b"committed"
    reader.close()
    result(tool.delete_consumer_groups(["copier"]))


def administration():
    tool = admin.AdminClient(BASE)

    def create(name, partitions=2, replicas=3, **config):
        result(tool.create_topics([admin.NewTopic(name, partitions, replicas, config=config)]))

    create("t", **{"retention.ms": "3600000"})
    refused(KafkaError.TOPIC_ALREADY_EXISTS, lambda: create("t"))
    refused(KafkaError.TOPIC_EXCEPTION, lambda: create("x" * 250))
    refused(KafkaError.INVALID_REPLICATION_FACTOR, lambda: create("u", replicas=5))
    refused(KafkaError.INVALID_PARTITIONS, lambda: create("u", partitions=100_000))
    refused(KafkaError.INVALID_CONFIG, lambda: create("u", **{"cleanup.policy": "shred"}))
    assert tool.list_topics("u", TIMEOUT).topics["u"].error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART
    result(tool.create_partitions([admin.NewPartitions("t", 3)]))
    refused(KafkaError.INVALID_PARTITIONS, lambda: result(tool.create_partitions([admin.NewPartitions("t", 2)])))
    change = admin.ConfigEntry("retention.bytes", "5000", incremental_operation=admin.AlterConfigOpType.SET)
    result(tool.incremental_alter_configs([admin.ConfigResource("topic", "t", incremental_configs=[change])]))
    config = result(tool.describe_configs([admin.ConfigResource("topic", "t")]))
    assert [config[key].value for key in ["retention.ms", "retention.bytes"]] == ["3600000", "5000"]

    send("t", [{"value": b"x"}])
    reader = consumer("g", **{"enable.auto.commit": False, "partition.assignment.strategy": "cooperative-sticky"})
    reader.subscribe(["t"])
    reader.commit(take(reader, 1)[0], asynchronous=False)
    assert "g" in [it.group_id for it in tool.list_consumer_groups().result(TIMEOUT).valid]
    (member,) = result(tool.describe_consumer_groups(["g"])).members
    assert len(member.assignment.topic_partitions) == 3
    refused(KafkaError.NON_EMPTY_GROUP, lambda: result(tool.delete_consumer_groups(["g"])))
    assert reader.committed([TopicPartition("t", 0)], TIMEOUT)[0].offset == 1
    result(tool.delete_topics(["t"]))
    create("t")
    assert reader.committed([TopicPartition("t", 0)], TIMEOUT)[0].offset < 0
    reader.close()
    result(tool.delete_consumer_groups(["g"]))


def kafka_python():
    servers = {"bootstrap_servers": sys.argv[2].split(",")}
    tool = kafka.KafkaAdminClient(**servers)
    tool.create_topics([kafka.admin.NewTopic("py", 1, 3)])
    # The second client uses the oldest protocol versions that have record batches.
    for offset, version in enumerate([None, (0, 11)]):
        writer = kafka.KafkaProducer(**servers, compression_type="gzip", api_version=version)
        assert writer.send("py", b"v" * 500, b"k", [("h", b"1")], timestamp_ms=5).get(TIMEOUT).offset == offset
        writer.close()
        reader = kafka.KafkaConsumer(
            "py",
            **servers,
            group_id="py",
            auto_offset_reset="earliest",
            consumer_timeout_ms=TIMEOUT * 1000,
            api_version=version,
        )
        it = next(reader)
        assert (it.offset, it.key, it.value, it.headers, it.timestamp) == (offset, b"k", b"v" * 500, [("h", b"1")], 5)
        reader.commit()
        reader.close()
    tool.close()


def assigned():
    """Prints the records of t from offset 11 on, from the rack n3 and without a group."""
    settings = {"client.rack": "n3", "enable.auto.commit": False, "reconnect.backoff.max.ms": 200, "log_level": 0}
    reader = consumer("unused", **settings)
    reader.assign([TopicPartition("t", 0, 11)])
    while it := reader.poll(TIMEOUT):
        if not it.error():
            print(it.offset(), it.value().decode(), flush=True)


def migration():
    """Replaces the members of a running group one by one, with each protocol. Pauses at each stage for a line."""
    owners, seen, errors, members = {}, [], [], []
    writer = Producer({**BASE, "enable.idempotence": True, "log_level": 0})

    def run(name, settings, stop):
        def assign(_, partitions):
            errors.extend(f"{name} got {it}" for it in partitions if owners.setdefault(it.partition, name) != name)

        def revoke(_, partitions):
            for it in partitions:
                owners.pop(it.partition, None)

        reader = Consumer({**BASE, "group.id": "rolling", "auto.offset.reset": "earliest", "log_level": 0, **settings})
        lose = lambda _, partitions: errors.append(f"{name} lost {partitions}")
        reader.subscribe(["^roll.*" if name == "consumer1" else "rolled"], assign, revoke, lose)
        while not stop.is_set():
            if (it := reader.poll(0.05)) and not it.error():
                seen.append(int(it.value()))
        reader.close()

    def start(name, settings):
        stop = threading.Event()
        members.append((name, stop, threading.Thread(target=run, args=(name, settings, stop), daemon=True)))
        members[-1][2].start()

    def settle():
        deadline, count = time.monotonic() + TIMEOUT, len(set(seen)) + 6
        for number in range(count - 6, count):
            writer.produce("rolled", str(number), partition=number % 6)
        shares = sorted(6 // len(members) * [it[0] for it in members])
        while sorted(owners.values()) != shares or len(set(seen)) < count:
            assert time.monotonic() < deadline and not errors, (owners, errors)
            time.sleep(0.05)

    classic = {"heartbeat.interval.ms": 200, "partition.assignment.strategy": sys.argv[3]}
    for stage, settings in [("classic", classic), ("consumer", {"group.protocol": "consumer"}), ("back", classic)]:
        for number in range(2):
            start(f"{stage}{number}", settings)
            settle()
            if len(members) > 2:
                _, stop, thread = members.pop(0)
                stop.set()
                thread.join()
                settle()
            print(f"{stage}{number}", flush=True)
            input()
    assert not errors, errors


def faults():
    """Writes COUNT records to six partitions, a fifth of them after each line on stdin."""
    count, seen, errors, done = int(sys.argv[3]), [set(), set()], [], threading.Event()
    readers = [consumer("pair", **{"auto.commit.interval.ms": 200}) for _ in seen]

    assigned = {}

    def read(reader, numbers):
        reader.subscribe(["load"], on_assign=lambda _, it: assigned.update({id(reader): len(it)}))
        while not done.is_set():
            numbers.update(int(it.value()) for it in reader.consume(5000, 0.1) if not it.error())
        reader.close()

    def wait_until(condition):
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            assert time.monotonic() < deadline, [len(it) for it in seen]
            time.sleep(0.1)

    threads = [threading.Thread(target=read, args=it, daemon=True) for it in zip(readers, seen, strict=True)]
    for thread in threads:
        thread.start()
    wait_until(lambda: list(assigned.values()) == [3, 3])
    writer = Producer(
        {
            **BASE,
            "enable.idempotence": True,
            "batch.num.messages": 200,
            "queue.buffering.max.messages": count,
            "delivery.report.only.error": True,
        }
    )
    for number in range(count):
        if number % (count // 5) == 0:
            input()
        if number % (count // 5) == count // 10:
            print("writing", flush=True)
        writer.produce(
            "load", str(number), partition=number % 6, on_delivery=lambda error, _: error and errors.append(error)
        )
    assert writer.flush(TIMEOUT) == 0 and not errors, errors[:3]
    wait_until(lambda: len(seen[0] | seen[1]) == count)
    assert all(seen)
    done.set()
    for thread in threads:
        thread.join()


faulthandler.dump_traceback_later(5 * TIMEOUT, exit=True)
globals()[sys.argv[1]]()
