import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.consumer.internals.ConsumerProtocol;
import org.apache.kafka.common.*;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.coordinator.group.generated.*;

/** Reads __consumer_offsets with Kafka's own decoders. */
final class Monitors extends Suite {
    private static final String GROUP = "monitored";
    private static final TopicPartition OFFSETS = new TopicPartition("__consumer_offsets", 0);

    private final long started = System.currentTimeMillis();
    private final KafkaConsumer<byte[], byte[]> monitor;

    Monitors(String broker) {
        super(broker);
        monitor = new KafkaConsumer<>(Map.of("bootstrap.servers", broker, "fetch.max.wait.ms", 20,
                "auto.offset.reset", "earliest"), new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    @Override
    void scenarios() throws Exception {
        try (monitor) {
            records();
        }
        String name = OFFSETS.topic();
        check("is internal", () -> describe(name).isInternal());
        check("is listed", () -> admin.listTopics().names().get().contains(name) + ", on request "
                + admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get().contains(name));
        check("cleanup.policy", () -> settings(name).get("cleanup.policy").value());
        check("create", () -> admin.createTopics(List.of(new NewTopic(name, 1, (short) 1))).all());
        check("delete records", () -> deleteRecords(OFFSETS, 1));
        check("change a setting", () -> alter(name, AlterConfigOp.OpType.SET, "flush.ms", "1000"));
        check("produce", () -> {
            fill(OFFSETS, started);
            return null;
        });
        check("commit an offset for it", () -> {
            admin.alterConsumerGroupOffsets("monitor", Map.of(OFFSETS, new OffsetAndMetadata(1))).all().get();
            return admin.listConsumerGroupOffsets("monitor").partitionsToOffsetAndMetadata().get().get(OFFSETS).offset();
        });
    }

    private void records() throws Exception {
        var first = create("watched", 2);
        var second = new TopicPartition(first.topic(), 1);
        var doomed = create("doomed", 1);
        fill(first, 1);
        try (var consumer = consumer("group.id=" + GROUP, "client.id=reader", "session.timeout.ms=30000")) {
            consumer.subscribe(List.of(first.topic()));
            poll(consumer, 1);
            monitor.assign(List.of(OFFSETS));
            check("a member joins", () -> next("1 members"));
            consumer.commitSync(Map.of(first, new OffsetAndMetadata(1, Optional.of(0), "note")));
            check("commit", () -> next("watched-0"));
        }
        check("the member leaves", () -> next("0 members"));
        try (var producer = producer("transactional.id=monitored")) {
            producer.initTransactions();
            producer.beginTransaction();
            try (var consumer = consumer("group.id=" + GROUP)) {
                producer.sendOffsetsToTransaction(Map.of(second, new OffsetAndMetadata(7)), consumer.groupMetadata());
            }
            producer.commitTransaction();
        }
        check("commit in a transaction", () -> next("watched-1"));
        admin.alterConsumerGroupOffsets(GROUP, Map.of(doomed, new OffsetAndMetadata(0))).all().get();
        delete(doomed.topic());
        check("delete a topic", () -> next("doomed-0 deleted"));
        admin.deleteConsumerGroupOffsets(GROUP, Set.of(second)).all().get();
        check("delete an offset", () -> next("watched-1"));
        admin.deleteConsumerGroups(List.of(GROUP)).all().get();
        check("delete the group", () -> next("watched-0") + ", " + next("group"));
        check("start", () -> monitor.beginningOffsets(List.of(OFFSETS)).get(OFFSETS));
        check("time in the future",
                () -> String.valueOf(monitor.offsetsForTimes(Map.of(OFFSETS, 2 * started)).get(OFFSETS)));
        check("reaches the end", () -> {
            long end = monitor.endOffsets(List.of(OFFSETS)).get(OFFSETS);
            await(() -> monitor.poll(Duration.ofMillis(20)) != null && monitor.position(OFFSETS) >= end);
            return null;
        });
    }

    /** The group's next record whose description has this text. */
    private String next(String text) throws Exception {
        var found = new ArrayList<String>();
        await(() -> {
            for (var record : monitor.poll(Duration.ofMillis(50))) {
                String shown = show(record);
                if (shown.contains(text)) {
                    monitor.seek(OFFSETS, record.offset() + 1);
                    return found.add(shown);
                }
            }
            return false;
        });
        return found.get(0);
    }

    private String show(ConsumerRecord<byte[], byte[]> record) {
        var key = new ByteBufferAccessor(ByteBuffer.wrap(record.key()));
        var value = record.value() == null ? null : new ByteBufferAccessor(ByteBuffer.wrap(record.value()));
        short type = key.readShort();
        if (type == 1) {
            var of = new OffsetCommitKey(key, (short) 0);
            String name = of.topic() + "-" + of.partition();
            if (!of.group().equals(GROUP) || value == null) {
                return of.group().equals(GROUP) ? name + " deleted" : "";
            }
            var it = new OffsetCommitValue(value, value.readShort());
            return name + " at " + it.offset() + ", epoch " + it.leaderEpoch() + ", metadata '" + it.metadata()
                    + "', recent " + (it.commitTimestamp() >= started && record.timestamp() >= started);
        }
        if (type != 2 || !new GroupMetadataKey(key, (short) 0).group().equals(GROUP)) {
            return "";
        }
        if (value == null) {
            return "group deleted";
        }
        var it = new GroupMetadataValue(value, value.readShort());
        return "group " + it.protocolType() + " " + it.protocol() + ", generation " + it.generation() + ", "
                + it.members().size() + " members " + sorted(it.members(), member -> member.clientId() + " leads "
                + member.memberId().equals(it.leader()) + ", timeouts " + member.sessionTimeout() + " "
                + member.rebalanceTimeout() + ", "
                + ConsumerProtocol.deserializeSubscription(ByteBuffer.wrap(member.subscription())).topics() + " "
                + ConsumerProtocol.deserializeAssignment(ByteBuffer.wrap(member.assignment())).partitions());
    }
}
