import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Measures the slowest send of a producer with default settings while it kills a node.
 * Arguments: the brokers, a topic, and the process id of a node that leads one of its partitions.
 */
final class Failover {
    private Failover() {}

    public static void main(String[] args) throws Exception {
        ProcessHandle leader = ProcessHandle.of(Long.parseLong(args[2])).orElseThrow();
        try (var producer = new KafkaProducer<>(
                Map.<String, Object>of("bootstrap.servers", args[0]), new StringSerializer(), new StringSerializer())) {
            // The first round warms up the JVM.
            slowest(producer, args[1], () -> {});
            System.out.println("slowest send: " + slowest(producer, args[1], () -> {}) + " ms without a failure, "
                    + slowest(producer, args[1], leader::destroyForcibly) + " ms with the kill");
        }
    }

    /** Sends a record every 5 ms for 3 s, without waiting for answers, and runs {@code event} after 1 s. */
    private static long slowest(Producer<String, String> producer, String topic, Runnable event) throws Exception {
        var slowest = new AtomicLong();
        for (int number = 0; number < 600; number++) {
            if (number == 200) {
                event.run();
            }
            long start = System.nanoTime();
            producer.send(new ProducerRecord<>(topic, "key" + number, "v"), (metadata, error) -> {
                if (error != null) {
                    error.printStackTrace();
                    Runtime.getRuntime().halt(1);
                }
                slowest.accumulateAndGet(System.nanoTime() - start, Math::max);
            });
            Thread.sleep(5);
        }
        producer.flush();
        return slowest.get() / 1_000_000;
    }
}
