import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;

/** Compacted topics. */
final class Compaction extends Suite {
    private final TopicPartition topic = new TopicPartition("compacted", 0);
    private long time = System.currentTimeMillis() - 60_000;

    Compaction(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create(topic.topic(), 1, "cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0");
        check("record without a key", () -> send(null, "1"));
        for (String pair : List.of("a=1", "b=1", "a=2", "c=1", "b", "z=1")) {
            send(pair.substring(0, 1), pair.length() > 1 ? pair.substring(2) : null);
        }
        check("after cleaning", () -> awaitCount(4));
        check("from a removed offset", () -> readFrom(1));
        check("earliest offset", () -> offset(OffsetSpec.earliest()));
        check("offset at time 0", () -> offset(OffsetSpec.forTimestamp(0)));
        check("delete records", () -> deleteRecords(topic, 3));
        alter(topic.topic(), AlterConfigOp.OpType.APPEND, "cleanup.policy", "delete").get();
        settle();
        check("delete records with compact,delete", () -> deleteRecords(topic, 3));
        check("after deleting", () -> readFrom(offset(OffsetSpec.earliest())));
    }

    /** Kafka cleans only closed segments, and a later timestamp starts a new one. */
    private long send(String key, String value) throws Exception {
        try (var producer = producer()) {
            time += 1000;
            return producer.send(new ProducerRecord<>(topic.topic(), 0, time, key, value)).get().offset();
        }
    }

    private long offset(OffsetSpec spec) throws Exception {
        return admin.listOffsets(Map.of(topic, spec)).all().get().get(topic).offset();
    }

    private List<String> awaitCount(int count) throws Exception {
        await(() -> readFrom(0).size() == count);
        return readFrom(0);
    }

    private List<String> readFrom(long offset) throws Exception {
        var records = new ArrayList<String>();
        long end = offset(OffsetSpec.latest());
        try (var consumer = consumer()) {
            consumer.assign(List.of(topic));
            consumer.seek(topic, offset);
            await(() -> {
                consumer.poll(Duration.ofMillis(200))
                        .forEach(it -> records.add(it.offset() + " " + it.key() + "=" + it.value()));
                return consumer.position(topic) == end;
            });
        }
        return records;
    }
}
