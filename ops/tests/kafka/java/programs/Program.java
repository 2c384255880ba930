import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/**
 * A test of a real Kafka program. It works in the current directory, and exits with 1 at the first wrong result.
 * It prints a line to ask the harness, programs.rs, for an action, and gets a line back when that is done.
 */
abstract class Program {
    /** Only a hang takes this long. */
    private static final Duration PATIENCE = Duration.ofMinutes(3);
    private static final BufferedReader HARNESS = new BufferedReader(new InputStreamReader(System.in));

    final String brokers;

    Program(String brokers) {
        this.brokers = brokers;
    }

    abstract void test() throws Exception;

    final void run() {
        try {
            test();
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    interface Step {
        void run() throws Exception;
    }

    static void repeat(int count, Step step) throws Exception {
        for (int done = 0; done < count; done++) {
            step.run();
        }
    }

    /** Repeats a step while the harness injects its faults, if it has any, and then 100 times more. */
    static void underFaults(Step step) throws Exception {
        System.out.println("faults");
        while (!HARNESS.ready()) {
            step.run();
            Thread.sleep(20);
        }
        HARNESS.readLine();
        repeat(100, step);
    }

    /** Has all nodes killed and started again. */
    static void restartNodes() throws IOException {
        System.out.println("restart");
        HARNESS.readLine();
    }

    static void assertEqual(String what, Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError(String.format("%s:%nexpected %.3000s%nfound %.3000s", what, expected, actual));
        }
    }

    static void awaitEqual(String what, Object expected, Callable<?> actual) throws Exception {
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (System.nanoTime() < deadline) {
            if (expected.equals(actual.call())) {
                return;
            }
            Thread.sleep(250);
        }
        assertEqual(what, expected, actual.call());
    }

    static Admin admin(String brokers) {
        return Admin.create(Map.of("bootstrap.servers", brokers));
    }

    /** Three partitions, with the broker's default number of replicas. */
    static NewTopic topic(String name) {
        return new NewTopic(name, Optional.of(3), Optional.empty());
    }

    /** A producer whose failed sends end the test. */
    static final class Writer implements AutoCloseable {
        private final Producer<String, String> producer;
        private final List<Future<?>> sends = new ArrayList<>();

        Writer(String brokers) {
            // If a new partition of Apache Kafka refuses the first batch and takes the second, the first can never follow.
            var settings = Map.<String, Object>of("bootstrap.servers", brokers, "max.in.flight.requests.per.connection", 1);
            producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        }

        void send(ProducerRecord<String, String> record) {
            sends.add(producer.send(record));
        }

        void flush() throws Exception {
            for (Future<?> send : sends) {
                send.get();
            }
            sends.clear();
        }

        @Override
        public void close() {
            producer.close();
        }
    }

    static Consumer<String, String> consumer(String brokers, String setting, String value) {
        // Closing a consumer waits for its last fetch.
        var settings = Map.<String, Object>of("bootstrap.servers", brokers, "fetch.max.wait.ms", 20, setting, value);
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    /** All committed records of a topic, partition by partition. */
    static List<ConsumerRecord<String, String>> read(String brokers, String topic) {
        try (var consumer = consumer(brokers, "isolation.level", "read_committed")) {
            var partitions = consumer.partitionsFor(topic).stream()
                    .map(it -> new TopicPartition(topic, it.partition())).toList();
            var records = new ArrayList<ConsumerRecord<String, String>>();
            if (!partitions.isEmpty()) {
                consumer.assign(partitions);
                consumer.seekToBeginning(partitions);
                var ends = consumer.endOffsets(partitions);
                long deadline = System.nanoTime() + PATIENCE.toNanos();
                while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                    assertEqual(topic + " can be read to its end", true, System.nanoTime() < deadline);
                    consumer.poll(Duration.ofMillis(100)).forEach(records::add);
                }
            }
            records.sort(Comparator.comparing(ConsumerRecord::partition));
            return records;
        }
    }
}
