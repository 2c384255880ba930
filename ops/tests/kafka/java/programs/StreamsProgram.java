import java.time.Duration;
import java.util.*;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.*;

/** A word count and a windowed join with exactly_once_v2 stay exact over a crashed thread and deleted local state. */
final class StreamsProgram extends Program {
    /** A payment is written this many steps after its order, so some orders wait in the state for the second run. */
    private static final int PAYMENT_LAG = 20;

    private final long started = System.currentTimeMillis();
    private final Random random = new Random(1);
    private final Map<String, String> counts = new TreeMap<>();
    private final SortedSet<String> joined = new TreeSet<>();
    private final AtomicBoolean crashes = new AtomicBoolean();
    private int steps;

    private StreamsProgram(String brokers) {
        super(brokers);
    }

    public static void main(String[] args) {
        new StreamsProgram(args[0]).run();
    }

    @Override
    void test() throws Exception {
        try (var admin = admin(brokers); var writer = new Writer(brokers)) {
            admin.createTopics(Stream.of("lines", "counts", "orders", "payments", "paid").map(Program::topic).toList())
                    .all().get();
            KafkaStreams streams = start();
            repeat(100, () -> write(writer));
            awaitResults(writer);
            crashes.set(true);
            underFaults(() -> write(writer));
            awaitResults(writer);
            assertEqual("a crash is still due", false, crashes.get());
            stop(streams);

            streams.cleanUp();
            streams = start();
            repeat(100, () -> write(writer));
            awaitResults(writer);
            stop(streams);
            // Closing commits whatever was processed twice.
            awaitResults(writer);
        }
    }

    private KafkaStreams start() {
        var builder = new StreamsBuilder();
        builder.<String, String>stream("lines").flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word).count().toStream()
                .peek((word, count) -> crashIfDue())
                .mapValues(count -> count.toString()).to("counts");
        var window = JoinWindows.ofTimeDifferenceAndGrace(Duration.ofMinutes(1), Duration.ofHours(1));
        builder.<String, String>stream("orders")
                .join(builder.<String, String>stream("payments"), (order, payment) -> order + " " + payment, window)
                .to("paid");
        var settings = new Properties();
        settings.putAll(Map.of("bootstrap.servers", brokers, "application.id", "shop", "state.dir", "state",
                "processing.guarantee", "exactly_once_v2",
                // Only shortens the rebalances.
                "heartbeat.interval.ms", 300,
                "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class));
        var streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            Throwable cause = error;
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            if (!(cause instanceof PlannedCrash)) {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
            return StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        streams.start();
        return streams;
    }

    /** Without leaving the group, the next instance would wait for this one's session to expire. */
    private static void stop(KafkaStreams streams) {
        streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
    }

    private static final class PlannedCrash extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    /** The crash comes after the state has changed, inside a transaction that must be aborted. */
    private void crashIfDue() {
        if (crashes.getAndSet(false)) {
            throw new PlannedCrash();
        }
    }

    private void write(Writer writer) {
        List<String> words = random.ints(5, 0, 40).mapToObj(it -> "word" + it).toList();
        words.forEach(word -> counts.merge(word, "1", (count, one) -> Long.toString(Long.parseLong(count) + 1)));
        writer.send(new ProducerRecord<>("lines", "line" + steps, String.join(" ", words)));
        writer.send(new ProducerRecord<>("orders", null, started, "key" + steps, "order" + steps));
        int paid = steps++ - PAYMENT_LAG;
        if (paid >= 0) {
            boolean isInWindow = paid % 5 != 0;
            long time = started - Duration.ofSeconds(isInWindow ? 30 : 90).toMillis();
            writer.send(new ProducerRecord<>("payments", null, time, "key" + paid, "payment" + paid));
            if (isInWindow) {
                joined.add("order" + paid + " payment" + paid);
            }
        }
    }

    private void awaitResults(Writer writer) throws Exception {
        writer.flush();
        awaitEqual("the counts", counts, () -> {
            var latest = new TreeMap<String, String>();
            for (var record : read(brokers, "counts")) {
                String before = Objects.requireNonNullElse(latest.put(record.key(), record.value()), "0");
                assertEqual("the count of " + record.key() + " grows from " + before + " to " + record.value(),
                        true, Long.parseLong(before) < Long.parseLong(record.value()));
            }
            return latest;
        });
        awaitEqual("the joined records", List.copyOf(joined),
                () -> read(brokers, "paid").stream().map(ConsumerRecord::value).sorted().toList());
    }
}
