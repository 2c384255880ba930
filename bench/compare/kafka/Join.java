import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.function.BooleanSupplier;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * {@code Join BROKERS TOPIC}: a further member joins a group with the consumer protocol, three times. Prints the
 * median milliseconds until its first record, and of the longest gap between records of a partition that stays.
 */
final class Join implements ConsumerRebalanceListener {
    private static final int MEMBERS = 100;
    private static final int PARTITIONS = 1000;
    private static final int JOINS = 3;
    private static final AtomicReferenceArray<Join> OWNERS = new AtomicReferenceArray<>(PARTITIONS);
    private static final AtomicLongArray READ_AT = new AtomicLongArray(PARTITIONS);
    private static final AtomicLongArray GAPS = new AtomicLongArray(PARTITIONS);
    private static final Set<Integer> REVOKED = ConcurrentHashMap.newKeySet();

    private final Thread thread;
    private final CompletableFuture<Long> firstRecord = new CompletableFuture<>();
    private volatile boolean stops;

    private Join(String brokers, String topic) {
        var settings = Map.<String, Object>of("bootstrap.servers", brokers, "group.id", topic, "group.protocol", "consumer");
        thread = new Thread(() -> {
            try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                long began = System.nanoTime();
                consumer.subscribe(List.of(topic), this);
                while (!stops) {
                    for (TopicPartition it : consumer.poll(Duration.ofSeconds(1)).partitions()) {
                        long now = System.nanoTime();
                        GAPS.accumulateAndGet(it.partition(), now - READ_AT.getAndSet(it.partition(), now), Math::max);
                        firstRecord.complete(now - began);
                    }
                }
            }
        });
        thread.start();
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        partitions.forEach(it -> OWNERS.set(it.partition(), this));
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        for (TopicPartition it : partitions) {
            OWNERS.compareAndSet(it.partition(), this, null);
            REVOKED.add(it.partition());
        }
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", args[0]),
                new ByteArraySerializer(), new ByteArraySerializer());
        Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(() -> {
            all().forEach(it -> producer.send(new ProducerRecord<>(args[1], it, null, new byte[256])));
            producer.flush();
        }, 0, 200, TimeUnit.MILLISECONDS);
        IntStream.range(0, MEMBERS).forEach(it -> new Join(args[0], args[1]));
        long[] times = new long[JOINS];
        long[] pauses = new long[JOINS];
        for (int round = 0; round < JOINS; round++) {
            settle(MEMBERS);
            // The result depends on when the others send their next heartbeats.
            Thread.sleep(ThreadLocalRandom.current().nextInt(5000));
            REVOKED.clear();
            all().forEach(it -> GAPS.set(it, 0));
            List<Join> before = all().mapToObj(OWNERS::get).toList();
            var member = new Join(args[0], args[1]);
            times[round] = member.firstRecord.get(5, TimeUnit.MINUTES);
            settle(MEMBERS + 1);
            List<Integer> staying = all().filter(it -> OWNERS.get(it) == before.get(it)).boxed().toList();
            if (!Collections.disjoint(staying, REVOKED)) {
                throw new IllegalStateException("a partition that stays was revoked");
            }
            pauses[round] = staying.stream().mapToLong(GAPS::get).max().orElseThrow();
            member.stops = true;
            member.thread.join();
        }
        Arrays.sort(times);
        Arrays.sort(pauses);
        System.out.println(times[JOINS / 2] / 1e6 + " " + pauses[JOINS / 2] / 1e6);
        Runtime.getRuntime().halt(0);
    }

    private static IntStream all() {
        return IntStream.range(0, PARTITIONS);
    }

    /** Waits until this many members have even shares, and then until each partition has been read. */
    private static void settle(int count) throws Exception {
        await(() -> {
            var shares = new HashMap<Join, Integer>();
            all().forEach(it -> shares.merge(OWNERS.get(it), 1, Integer::sum));
            return !shares.containsKey(null) && shares.size() == count
                    && Collections.min(shares.values()) == PARTITIONS / count;
        });
        long now = System.nanoTime();
        await(() -> all().allMatch(it -> READ_AT.get(it) > now));
    }

    private static void await(BooleanSupplier condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(5);
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException("the group does not settle");
            }
            Thread.sleep(100);
        }
    }
}
