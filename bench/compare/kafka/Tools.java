import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.IntConsumer;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command-line tools in one JVM, so that the client stays warm.
 * An input line has tools that run at the same time, separated by "&". Tabs separate the words.
 * The line "exit CODE" ends their output.
 */
final class Tools {
    private static volatile int exitCode;

    private Tools() {}

    public static void main(String[] args) throws Exception {
        Exit.setExitProcedure((code, message) -> exitCode = Math.max(exitCode, code));
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            exitCode = 0;
            List<Thread> threads =
                    Arrays.stream(line.split("\t&\t")).map(tool -> new Thread(() -> run(tool.split("\t")))).toList();
            threads.forEach(Thread::start);
            for (Thread thread : threads) {
                thread.join();
            }
            System.out.println("exit " + exitCode);
        }
    }

    private static void run(String[] words) {
        try {
            var own = new Coordinated(words[2], words[4]);
            switch (words[0]) {
                case "Count" -> System.out.println(count(words[2], words[4]));
                case "Transact" -> own.transact(Integer.parseInt(words[6]), Double.parseDouble(words[8]));
                case "CommitGap" -> own.commitGap(words[6], Double.parseDouble(words[8]));
                case "TransactionGap" -> own.transactionGap(words[6], Double.parseDouble(words[8]));
                case "SlowestSend" -> own.slowestSend(words[6], Double.parseDouble(words[8]));
                case "AwaitReplicas" -> own.awaitReplicas();
                default -> Class.forName("org.apache.kafka.tools." + words[0]).getMethod("main", String[].class)
                        .invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
            }
        } catch (Exception error) {
            (error instanceof InvocationTargetException ? error.getCause() : error).printStackTrace();
            exitCode = 1;
        }
    }

    /** The tool `Count --bootstrap-server BROKERS --topic TOPIC`. Offsets do not show what compaction has removed. */
    private static long count(String brokers, String topic) {
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", brokers), bytes, bytes)) {
            var partitions =
                    consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            long count = 0;
            while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                count += consumer.poll(Duration.ofMillis(100)).count();
            }
            return count;
        }
    }
}

/** The tools that load a coordinator or kill a server. Their clients have the default settings. */
record Coordinated(String brokers, String topic) {
    private Admin admin() {
        return Admin.create(Map.of("bootstrap.servers", brokers));
    }

    private KafkaProducer<byte[], byte[]> producer(String id) {
        var bytes = new ByteArraySerializer();
        var settings = Map.<String, Object>of("bootstrap.servers", brokers, "transactional.id", id);
        var producer = new KafkaProducer<>(settings, bytes, bytes);
        producer.initTransactions();
        commit(producer, 0);
        return producer;
    }

    private void commit(KafkaProducer<byte[], byte[]> producer, int number) {
        int count = producer.partitionsFor(topic).size();
        producer.beginTransaction();
        for (int partition : List.of(number % count, (number + 1) % count)) {
            producer.send(new ProducerRecord<>(topic, partition, null, new byte[256]));
        }
        producer.commitTransaction();
    }

    /** `Transact ... --producers N --seconds S` */
    void transact(int producerCount, double seconds) throws Exception {
        var producers = IntStream.range(0, producerCount).mapToObj(it -> producer("transact-" + it)).toList();
        var threads = Executors.newCachedThreadPool();
        try {
            long start = System.nanoTime();
            var loops = producers.stream().<Callable<Integer>>map(producer -> () -> {
                int count = 0;
                while (System.nanoTime() - start < seconds * 1e9) {
                    commit(producer, count++);
                }
                return count;
            });
            int count = 0;
            for (var result : threads.invokeAll(loops.toList())) {
                count += result.get();
            }
            System.out.printf(Locale.ROOT, "%d commits, %.1f a second%n", count, count * 1e9 / (System.nanoTime() - start));
        } finally {
            threads.shutdown();
            producers.forEach(KafkaProducer::close);
        }
    }

    /** `CommitGap ... --pids PIDS --seconds S`, with the servers' processes in the order of the brokers. */
    void commitGap(String pids, double seconds) throws Exception {
        var bytes = new ByteArrayDeserializer();
        var settings = Map.<String, Object>of("bootstrap.servers", brokers, "group.id", topic);
        try (var admin = admin(); var consumer = new KafkaConsumer<>(settings, bytes, bytes)) {
            consumer.subscribe(List.of(topic));
            while (consumer.assignment().isEmpty()) {
                consumer.poll(Duration.ofMillis(100));
            }
            Node coordinator = admin.describeConsumerGroups(List.of(topic)).all().get().get(topic).coordinator();
            gap(process(pids, coordinator), seconds,
                    number -> consumer.commitSync(Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(number))));
        }
    }

    /** The same for transactions. */
    void transactionGap(String pids, double seconds) throws Exception {
        try (var admin = admin(); var producer = producer(topic)) {
            int id = admin.describeTransactions(List.of(topic)).description(topic).get().coordinatorId();
            var coordinator = admin.describeCluster().nodes().get().stream().filter(it -> it.id() == id).findAny();
            gap(process(pids, coordinator.orElseThrow()), seconds, number -> commit(producer, number));
        }
    }

    /** Sends a record every 5 ms without waiting for answers, for as long before it kills a leader as after. */
    void slowestSend(String pids, double seconds) throws Exception {
        var bytes = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", brokers), bytes, bytes)) {
            var partitions = producer.partitionsFor(topic);
            var slowest = new AtomicLong();
            int count = (int) (200 * seconds);
            for (int number = 0; number < 2 * count; number++) {
                if (number == count) {
                    slowest.set(0);
                    process(pids, partitions.get(0).leader()).destroyForcibly();
                }
                long start = System.nanoTime();
                producer.send(new ProducerRecord<>(topic, number % partitions.size(), null, new byte[256]), (stored, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                    }
                    slowest.accumulateAndGet(System.nanoTime() - start, Math::max);
                });
                Thread.sleep(5);
            }
            producer.flush();
            System.out.printf(Locale.ROOT, "%d sends, %.1f ms at most%n", count, slowest.get() / 1e6);
        }
    }

    private ProcessHandle process(String pids, Node node) {
        int index = List.of(brokers.split(",")).indexOf(node.host() + ":" + node.port());
        return ProcessHandle.of(Long.parseLong(pids.split(",")[index])).orElseThrow();
    }

    /** Commits for this long, kills the process, and goes on until as long after the longest gap. */
    private static void gap(ProcessHandle victim, double seconds, IntConsumer commit) {
        int count = 0;
        for (long start = System.nanoTime(); System.nanoTime() - start < seconds * 1e9; ) {
            commit.accept(count++);
        }
        long last = System.nanoTime();
        long longest = 0;
        victim.destroyForcibly();
        for (long resumed = last; last - resumed < seconds * 1e9; ) {
            commit.accept(count++);
            long now = System.nanoTime();
            if (now - last > longest) {
                longest = now - last;
                resumed = now;
            }
            last = now;
        }
        System.out.printf(Locale.ROOT, "%d commits, %.1f ms at most between two%n", count, longest / 1e6);
    }

    /** Waits until all replicas are in sync, also those of internal topics. */
    void awaitReplicas() throws Exception {
        try (var admin = admin()) {
            var names = admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get();
            while (admin.describeTopics(names).allTopicNames().get().values().stream()
                    .flatMap(it -> it.partitions().stream()).anyMatch(it -> it.isr().size() < it.replicas().size())) {
                Thread.sleep(200);
            }
        }
    }
}
