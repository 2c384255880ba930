import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * {@code Quiet BROKERS TOPIC WARM_UP_SECONDS SECONDS}: 20 consumers each read all partitions, of which ten get 500 records a
 * second in all. Prints the number of records, and the median milliseconds from a send to a consumer after the warm-up.
 */
final class Quiet {
    private static final int CONSUMERS = 20;
    private static final int ACTIVE = 10;
    private static final int RATE = 500;

    private Quiet() {}

    public static void main(String[] args) throws Exception {
        String topic = args[1];
        var settings = Map.<String, Object>of("bootstrap.servers", args[0], "linger.ms", 0);
        int skipped = (int) (RATE * Double.parseDouble(args[2]));
        int count = skipped + Math.max(1, (int) (RATE * Double.parseDouble(args[3])));
        var threads = Executors.newCachedThreadPool();
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            var ready = new CountDownLatch(CONSUMERS);
            var results = new ArrayList<Future<List<Long>>>();
            for (int number = 0; number < CONSUMERS; number++) {
                results.add(threads.submit(() -> consume(args[0], topic, count, ready)));
            }
            if (!ready.await(2, TimeUnit.MINUTES)) {
                throw new TimeoutException("the consumers did not find their positions");
            }
            for (int number = 0; number < count; number++) {
                byte[] value = ByteBuffer.allocate(256).putLong(System.nanoTime()).array();
                producer.send(new ProducerRecord<>(topic, number % ACTIVE, null, value));
                Thread.sleep(1000 / RATE);
            }
            var delays = new ArrayList<Long>();
            for (var result : results) {
                delays.addAll(result.get(2, TimeUnit.MINUTES).subList(skipped, count));
            }
            Collections.sort(delays);
            System.out.printf(Locale.ROOT, "%d sends, %.2f ms%n", count, delays.get(delays.size() / 2) / 1e6);
        } finally {
            threads.shutdownNow();
        }
    }

    private static List<Long> consume(String brokers, String topic, int count, CountDownLatch ready) {
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", brokers), bytes, bytes)) {
            var partitions =
                    consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToEnd(partitions);
            partitions.forEach(consumer::position);
            consumer.poll(Duration.ofSeconds(1));
            ready.countDown();
            var delays = new ArrayList<Long>();
            while (delays.size() < count) {
                consumer.poll(Duration.ofSeconds(1)).forEach(it -> delays.add(System.nanoTime() - ByteBuffer.wrap(it.value()).getLong()));
            }
            return delays;
        }
    }
}
