import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;

/** Records and batches above the default limits. */
final class Large extends Suite {
    private static final String[] LARGE = {"max.request.size=50000000", "buffer.memory=60000000"};

    Large(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        var usual = create("large-usual", 1);
        check("key and header of 400,000 bytes", () -> {
            var record = new ProducerRecord<>(usual.topic(), text(1, 400_000), "v");
            record.headers().add("h", text(2, 400_000).getBytes());
            send(record, "none");
            var read = read(usual, 1).get(0);
            return read.key().equals(record.key()) && read.headers().equals(record.headers());
        });
        for (int size : new int[] {20, 33}) {
            check(size + " MiB that compress below the default limit",
                    () -> send(new ProducerRecord<>(usual.topic(), "x".repeat(size << 20)), "zstd"));
        }
        check("compressed record read back", () -> show(read(usual, 2).get(1)));

        var raised = create("large-raised", 1, "max.message.bytes=17000000");
        check("16 MiB", () -> send(new ProducerRecord<>(raised.topic(), text(3, 16 << 20)), "none"));
        for (String codec : List.of("gzip", "snappy", "lz4", "zstd")) {
            check("2 MiB with " + codec, () -> send(new ProducerRecord<>(raised.topic(), text(4, 2 << 20)), codec));
        }
        check("above the raised limit", () -> send(new ProducerRecord<>(raised.topic(), "x".repeat(17_000_000)), "none"));
        check("in transactions", () -> {
            try (var producer = producer(LARGE[0], "transactional.id=large")) {
                producer.initTransactions();
                for (int seed : new int[] {5, 6}) {
                    producer.beginTransaction();
                    producer.send(new ProducerRecord<>(raised.topic(), text(seed, 2 << 20))).get();
                    if (seed == 5) {
                        producer.abortTransaction();
                    } else {
                        producer.commitTransaction();
                    }
                }
            }
            return null;
        });
        check("read back", () -> sorted(read(raised, 6, "isolation.level=read_committed"), Large::show));
        check("delete records", () -> deleteRecords(raised, 4));
        alter(raised.topic(), AlterConfigOp.OpType.DELETE, "max.message.bytes", null).get();
        settle();
        check("after the limit is reset", () -> send(new ProducerRecord<>(raised.topic(), text(7, 2 << 20)), "none"));
        check("first record after both", () -> show(read(raised, 1).get(0)));
        for (int size : new int[] {24 << 20, (24 << 20) + 1}) {
            check("max.message.bytes=" + size,
                    () -> alter(raised.topic(), AlterConfigOp.OpType.SET, "max.message.bytes", "" + size));
        }
    }

    private long send(ProducerRecord<String, String> record, String codec) throws Exception {
        try (var producer = producer(LARGE[0], LARGE[1], "compression.type=" + codec)) {
            return producer.send(record).get().offset();
        }
    }

    /** Text that hardly compresses. */
    private static String text(int seed, int size) {
        var bytes = new byte[size / 4 * 3];
        new Random(seed).nextBytes(bytes);
        return Base64.getEncoder().encodeToString(bytes);
    }

    private static String show(ConsumerRecord<String, String> record) {
        return record.offset() + "=" + record.value().length() + " bytes with hash " + record.value().hashCode();
    }
}
