import java.nio.ByteBuffer;
import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.record.internal.*;

final class Produce extends Suite {
    private static final String LARGE_REQUESTS = "max.request.size=8000000";

    Produce(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        records();
        sizes();
        timestamps();
        liveProducers();
        sequences();
        requests();
    }

    private void records() throws Exception {
        var acks = create("acks", 1);
        for (String level : List.of("all", "1", "0")) {
            check("acks=" + level, () -> send(acks, level, "acks=" + level).offset());
        }
        check("acks read back", () -> sorted(read(acks, 3), it -> it.offset() + "=" + it.value()));

        create("codecs", 5);
        var codecs = List.of("none", "gzip", "snappy", "lz4", "zstd");
        for (String codec : codecs) {
            var to = new TopicPartition("codecs", codecs.indexOf(codec));
            check("codec " + codec, () -> {
                try (var producer = producer("compression.type=" + codec, "linger.ms=1000")) {
                    for (int number = 0; number < 3; number++) {
                        producer.send(new ProducerRecord<>(to.topic(), to.partition(), null, codec + number));
                    }
                }
                return sorted(read(to, 3), it -> it.offset() + "=" + it.value());
            });
        }
        check("codec of a fetched batch", () -> {
            var fetched = wire.fetch(Wire.fetchRequest(new TopicPartition("codecs", 1), 0));
            var records = (MemoryRecords) fetched.responses().get(0).partitions().get(0).records();
            return records.firstBatch().compressionType();
        });

        var fields = create("fields", 1);
        check("keys, values and headers", () -> {
            try (var producer = producer()) {
                var record = new ProducerRecord<>("fields", 0, 7L, "k", "v");
                record.headers().add("h", new byte[] {1}).add("h", null).add("", new byte[0]);
                producer.send(record);
                producer.send(new ProducerRecord<>("fields", 0, 0L, "", ""));
                producer.send(new ProducerRecord<String, String>("fields", 0, 5L, null, null));
            }
            return sorted(read(fields, 3), it -> Arrays.asList(
                    it.offset(), it.timestampType(), it.timestamp(), it.key(), it.value(), it.headers()));
        });
    }

    private void sizes() throws Exception {
        var usual = create("size-usual", 1);
        check("1,000,000 bytes", () -> send(usual, "x".repeat(1_000_000)).offset());
        check("2 MiB", () -> send(usual, "x".repeat(2 << 20), LARGE_REQUESTS).hasOffset());
        check("2 MiB that compress well",
                () -> send(usual, "x".repeat(2 << 20), LARGE_REQUESTS, "compression.type=lz4").hasOffset());
        check("key of 100,000 bytes",
                () -> send(new ProducerRecord<>(usual.topic(), "k".repeat(100_000), "v")).hasOffset());
        check("header of 100,000 bytes", () -> {
            var record = new ProducerRecord<>(usual.topic(), "k", "v");
            record.headers().add("h", new byte[100_000]);
            return send(record).hasOffset();
        });
        check("2 MiB with max.message.bytes=4000000", () -> {
            var large = create("size-large", 1, "max.message.bytes=4000000");
            return send(large, "x".repeat(2 << 20), LARGE_REQUESTS).offset();
        });
        var small = create("size-small", 1, "max.message.bytes=1000");
        // A batch with one such record has 70 bytes of overhead.
        check("a batch at max.message.bytes", () -> send(small, "x".repeat(930)).offset());
        check("a batch above max.message.bytes", () -> send(small, "x".repeat(931)).offset());
        check("a batch compressed below max.message.bytes",
                () -> send(small, "x".repeat(5000), "compression.type=gzip").offset());
    }

    private void timestamps() throws Exception {
        long now = System.currentTimeMillis();
        long day = 86_400_000;
        check("LogAppendTime", () -> {
            var to = create("append-time", 1, "message.timestamp.type=LogAppendTime");
            long acknowledged = sendAt(to.topic(), 5).timestamp();
            var record = read(to, 1).get(0);
            return record.timestampType() + ", the broker's time " + (acknowledged >= now) + ", read as acknowledged "
                    + (record.timestamp() == acknowledged);
        });
        check("LogAppendTime ignores the bounds", () -> sendAt("append-time", now + day).offset());
        create("time-usual", 1);
        check("timestamp in 1970", () -> sendAt("time-usual", 5).timestamp());
        check("timestamp tomorrow", () -> sendAt("time-usual", now + day).hasOffset());
        create("time-bounds", 1,
                "message.timestamp.before.max.ms=" + 2 * day, "message.timestamp.after.max.ms=" + 2 * day);
        for (int days : new int[] {-3, -1, 1, 3}) {
            check("timestamp " + days + " days from now, 2 allowed",
                    () -> sendAt("time-bounds", now + days * day).offset());
        }
    }

    private void liveProducers() throws Exception {
        var to = create("recreated", 1);
        try (var producer = producer()) {
            var record = new ProducerRecord<String, String>(to.topic(), "v");
            check("idempotent",
                    () -> List.of(producer.send(record).get().offset(), producer.send(record).get().offset()));
            deleteRecords(to, 2);
            check("after its records were deleted", () -> producer.send(record).get().offset());
            delete(to.topic());
            create(to.topic(), 1);
            check("after its topic was recreated",
                    () -> List.of(producer.send(record).get().offset(), producer.send(record).get().offset()));
        }
    }

    private void sequences() throws Exception {
        var to = create("sequences", 1);
        long id = newProducerId();
        check("first sequence", () -> raw(to, batch(id, 0, 0)));
        check("next sequence", () -> raw(to, batch(id, 0, 2)));
        check("last batch again", () -> raw(to, batch(id, 0, 2)));
        check("earlier batch again", () -> raw(to, batch(id, 0, 0)));
        check("gap in the sequence", () -> raw(to, batch(id, 0, 9)));
        check("new epoch, not from 0", () -> raw(to, batch(id, 1, 4)));
        check("new epoch", () -> raw(to, batch(id, 1, 0)));
        check("old epoch", () -> raw(to, batch(id, 0, 4)));
        long unknown = newProducerId();
        check("unknown producer, not from 0", () -> raw(to, batch(unknown, 0, 40)));
        check("unknown producer continues", () -> raw(to, batch(unknown, 0, 42)));
        deleteRecords(to, 3);
        check("start offset", () -> raw(to, batch(id, 1, 2)));
        check("unknown producer on an empty log, not from 0", () -> raw(create("unwritten", 1), batch(unknown, 0, 40)));
    }

    private void requests() throws Exception {
        var to = create("requests", 1);
        var plain = batch(-1, -1, -1);
        check("unknown topic", () -> raw(new TopicPartition("absent", 0), plain));
        check("unknown partition", () -> raw(new TopicPartition(to.topic(), 1), plain));
        check("acks=2", () -> raw(topic(0, plain).setName(to.topic()), 2, 9));
        check("by topic id", () -> raw(topic(0, plain).setTopicId(describe(to.topic()).topicId()), -1, 13));
        check("by unknown topic id", () -> raw(topic(0, plain).setTopicId(new Uuid(7, 7)), -1, 13));
        check("version 3", () -> raw(topic(0, plain).setName(to.topic()), -1, 3));
        check("wrong checksum", () -> {
            ByteBuffer bytes = batch(-1, -1, -1).buffer();
            return raw(to, MemoryRecords.readableRecords(bytes.put(bytes.limit() - 2, (byte) '?')));
        });
    }

    private RecordMetadata send(TopicPartition to, String value, String... settings) throws Exception {
        return send(new ProducerRecord<>(to.topic(), to.partition(), null, value), settings);
    }

    private RecordMetadata sendAt(String topic, long timestamp) throws Exception {
        return send(new ProducerRecord<>(topic, 0, timestamp, null, "v"));
    }

    private RecordMetadata send(ProducerRecord<String, String> record, String... settings) throws Exception {
        try (var producer = producer(settings)) {
            return producer.send(record).get();
        }
    }

    private long newProducerId() throws Exception {
        var request = new InitProducerIdRequestData().setTransactionalId(null);
        return wire.send(request, 4, InitProducerIdResponseData.class).producerId();
    }

    /** Two records. */
    private static MemoryRecords batch(long producer, int epoch, int sequence) {
        var record = new SimpleRecord(1, new byte[] {'v'});
        return MemoryRecords.withIdempotentRecords(Compression.NONE, producer, (short) epoch, sequence, record, record);
    }

    private static ProduceRequestData.TopicProduceData topic(int partition, MemoryRecords records) {
        var data = new ProduceRequestData.PartitionProduceData().setIndex(partition).setRecords(records);
        return new ProduceRequestData.TopicProduceData().setPartitionData(List.of(data));
    }

    private String raw(TopicPartition to, MemoryRecords records) throws Exception {
        return raw(topic(to.partition(), records).setName(to.topic()), -1, 9);
    }

    private String raw(ProduceRequestData.TopicProduceData topic, int acks, int version) throws Exception {
        var request = new ProduceRequestData().setAcks((short) acks).setTimeoutMs(PATIENCE_MS);
        request.topicData().add(topic);
        var answer = wire.send(request, version, ProduceResponseData.class)
                .responses().iterator().next().partitionResponses().get(0);
        return answer.errorCode() != 0
                ? Wire.error(answer.errorCode())
                : "offset " + answer.baseOffset() + ", log start " + answer.logStartOffset();
    }
}
