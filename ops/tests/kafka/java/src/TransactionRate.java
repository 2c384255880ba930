import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Measures transactions of 10 records of 100 bytes over 3 partitions, from producers with default settings.
 * Arguments: the brokers, the number of producers, the seconds to measure after a warm-up of as many, and any
 * settings of the new topic as {@code name=value}. The topic gets up to 3 replicas.
 */
final class TransactionRate {
    private TransactionRate() {}

    public static void main(String[] args) throws Exception {
        String brokers = args[0], topic = "rate-" + UUID.randomUUID();
        int producers = Integer.parseInt(args[1]), seconds = Integer.parseInt(args[2]);
        try (var admin = Admin.create(Map.of("bootstrap.servers", brokers))) {
            int replicas = Math.min(3, admin.describeCluster().nodes().get().size());
            var settings = Suite.pairs(Arrays.copyOfRange(args, 3, args.length));
            admin.createTopics(List.of(new NewTopic(topic, 3, (short) replicas).configs(settings))).all().get();
        }
        var started = new CyclicBarrier(producers);
        var running = new ArrayList<FutureTask<List<Long>>>();
        for (int number = 0; number < producers; number++) {
            var settings = Map.<String, Object>of("bootstrap.servers", brokers, "transactional.id", topic + "-" + number);
            var task = new FutureTask<>(() -> {
                try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
                    producer.initTransactions();
                    started.await(1, TimeUnit.MINUTES);
                    run(producer, topic, seconds);
                    return run(producer, topic, seconds);
                }
            });
            new Thread(task).start();
            running.add(task);
        }
        var times = new ArrayList<Long>();
        for (var task : running) {
            times.addAll(task.get());
        }
        Collections.sort(times);
        System.out.printf(Locale.ROOT, "%d producers: %.0f transactions/s, p50 %.1f ms, p99 %.1f ms%n", producers,
                (double) times.size() / seconds, times.get(times.size() / 2) / 1e6, times.get(times.size() * 99 / 100) / 1e6);
    }

    /** Returns the nanoseconds of each transaction. */
    private static List<Long> run(Producer<byte[], byte[]> producer, String topic, int seconds) {
        var times = new ArrayList<Long>();
        long now = System.nanoTime(), end = now + seconds * 1_000_000_000L;
        while (now < end) {
            producer.beginTransaction();
            for (int record = 0; record < 10; record++) {
                producer.send(new ProducerRecord<>(topic, record % 3, null, new byte[100]));
            }
            producer.commitTransaction();
            long start = now;
            now = System.nanoTime();
            times.add(now - start);
        }
        return times;
    }
}
