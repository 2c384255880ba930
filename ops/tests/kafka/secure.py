"""Real Kafka clients against a secure cluster. Usage, in its certs directory: secure.py BROKER <PASSWORD"""

import faulthandler
import sys

import kafka
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
    admin,
)

TIMEOUT = 120
BROKER, PASSWORD = sys.argv[1], input()
TOPIC, GROUP = KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED
faulthandler.dump_traceback_later(3 * TIMEOUT, exit=True)


def login(user, **settings):
    return {
        "bootstrap.servers": BROKER,
        "log_level": 2,
        "security.protocol": "sasl_ssl",
        "ssl.ca.location": "ca.crt",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": PASSWORD,
        **settings,
    }


def codes(futures):
    """The error code of each result, or 0."""
    errors = [future.exception(TIMEOUT) for future in futures.values()]
    assert all(error is None or isinstance(error, KafkaException) for error in errors), errors
    return [error.args[0].code() if error else 0 for error in errors]


def first(user, group):
    reader = Consumer(login(user, **{"group.id": group, "auto.offset.reset": "earliest"}))
    reader.subscribe(["app"])
    message = reader.poll(TIMEOUT)
    assert message is not None
    if not message.error():
        reader.commit(asynchronous=False)
    reader.close()
    return message


def confluent():
    writer = Producer(login("carol", **{"enable.idempotence": True}))
    writer.produce("app", "confluent")
    assert writer.flush(TIMEOUT) == 0
    assert first("bob", "app-readers").value() == b"hello"
    assert first("bob", "other").error().code() == GROUP

    bob, carol = admin.AdminClient(login("bob")), admin.AdminClient(login("carol"))
    assert codes(carol.create_topics([admin.NewTopic(name, 1) for name in ["new", "app-new"]])) == [TOPIC, 0]
    assert codes(bob.create_partitions([admin.NewPartitions("app", 2)])) == [TOPIC]
    assert codes(bob.delete_topics(["app"])) == [TOPIC]
    assert codes(bob.delete_records([TopicPartition("app", 0, 1)])) == [TOPIC]
    assert codes(bob.describe_configs([admin.ConfigResource("topic", it) for it in ["app", "other"]])) == [0, TOPIC]
    assert codes(bob.alter_configs([admin.ConfigResource("topic", "app", {"retention.ms": "1"})])) == [TOPIC]
    assert codes(bob.describe_consumer_groups(["app-readers", "other"])) == [0, GROUP]
    assert codes(bob.delete_consumer_groups(["app-readers"])) == [GROUP]
    assert codes(carol.delete_consumer_groups(["app-readers"])) == [0]


def kafka_python():
    base = {"bootstrap_servers": BROKER, "ssl_cafile": "ca.crt"}
    writer = kafka.KafkaProducer(**base, security_protocol="SSL", ssl_certfile="alice.crt", ssl_keyfile="alice.key")
    writer.send("app", b"kafka-python").get(TIMEOUT)
    writer.close()
    reader = kafka.KafkaConsumer(
        "app",
        **base,
        security_protocol="SASL_SSL",
        sasl_mechanism="SCRAM-SHA-256",
        sasl_plain_username="bob",
        sasl_plain_password=PASSWORD,
        group_id="app-python",
        auto_offset_reset="earliest",
    )
    assert [next(reader).value for _ in range(3)] == [b"hello", b"confluent", b"kafka-python"]
    reader.close()


confluent()
kafka_python()
