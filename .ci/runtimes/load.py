"""Produces numbered records until SIGTERM. Then checks that the topic has each of them once, and in order.

Usage: load.py TOPIC BOOTSTRAP [SETTING=VALUE...]
"""

import signal
import sys
import threading
import time

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)

type Settings = dict[str, str | int | bool]
# The numbers of each partition's records, in order.
type Records = dict[int, list[int]]

PAUSE_SECONDS = 0.1
TIMEOUT_SECONDS = 120


def produce(topic: str, settings: Settings) -> Records:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    records: Records = {}
    errors: list[str] = []
    latencies: list[float] = []

    def on_delivery(error: KafkaError | None, message: Message) -> None:
        if error is not None:
            errors.append(error.str())
            return
        if not records:
            print("producing", flush=True)
        records.setdefault(message.partition() or 0, []).append(int(message.value() or b""))
        latencies.append(message.latency() or 0)

    producer = Producer({**settings, "enable.idempotence": True, "message.timeout.ms": 1000 * TIMEOUT_SECONDS})
    count = 0
    while not stop.is_set():
        producer.produce(topic, key=str(count), value=str(count), on_delivery=on_delivery)
        count += 1
        producer.poll(0)
        time.sleep(PAUSE_SECONDS)
    producer.flush(TIMEOUT_SECONDS)
    if len(latencies) != count:
        sys.exit(f"error: {len(latencies)} of {count} records were acknowledged: {set(errors)}")
    print(f"{topic}: all {count} records acknowledged, the slowest after {max(latencies):.1f} s")
    return {partition: sorted(numbers) for partition, numbers in records.items()}


def consume(topic: str, settings: Settings) -> Records:
    consumer = Consumer({**settings, "group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False})
    unread = set(consumer.list_topics(topic, TIMEOUT_SECONDS).topics[topic].partitions)
    consumer.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in unread])
    records: Records = {}
    while unread:
        message = consumer.poll(TIMEOUT_SECONDS)
        if message is None:
            sys.exit(f"error: the partitions {unread} do not end")
        if (error := message.error()) is None:
            records.setdefault(message.partition() or 0, []).append(int(message.value() or b""))
        elif error.code() == KafkaError._PARTITION_EOF:
            unread.discard(message.partition() or 0)
        else:
            sys.exit(f"error: {error}")
    consumer.close()
    return records


def main() -> None:
    topic, bootstrap, *pairs = sys.argv[1:]
    settings: Settings = {"bootstrap.servers": bootstrap, "log_level": 0}
    for pair in pairs:
        name, value = pair.split("=", 1)
        settings[name] = value
    sent = produce(topic, settings)
    stored = consume(topic, settings)
    for partition in sorted(sent.keys() | stored.keys()):
        expected, found = sent.get(partition, []), stored.get(partition, [])
        if expected != found:
            sys.exit(f"error: partition {partition} differs: {len(expected)} records were sent, and it has {len(found)}")
    print(f"{topic}: each is stored once, and in order")


if __name__ == "__main__":
    main()
