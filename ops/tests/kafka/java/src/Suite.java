import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** The scenarios of one subject. A result holds nothing that changes between runs, and no error message. */
abstract class Suite {
    /** Only a hang takes this long. */
    static final int PATIENCE_MS = 60_000;

    final String broker;
    final Admin admin;
    final Wire wire;
    private final String subject;
    private final List<String> lines = new ArrayList<>();
    private int marks;

    Suite(String broker) {
        this(broker, null);
    }

    /** The subject starts each line. By default, it is the name of the class. */
    Suite(String broker, String subject) {
        this.broker = broker;
        this.subject = subject == null ? getClass().getName().toLowerCase(Locale.ROOT) : subject;
        admin = Admin.create(Map.of("bootstrap.servers", broker, "retry.backoff.ms", 10));
        wire = new Wire(broker);
    }

    abstract void scenarios() throws Exception;

    final List<String> run() {
        try (admin) {
            admin.createTopics(List.of(new NewTopic("marker-" + subject, 1, (short) 1))).all().get();
            scenarios();
        } catch (Exception error) {
            error.printStackTrace();
            lines.add(subject + " aborted: " + error);
        }
        return lines;
    }

    /** Records what the step returns, or the class of the exception that ends it. A future is awaited. */
    final void check(String name, Callable<?> step) {
        Object result;
        try {
            result = step.call();
            if (result instanceof Future<?> future) {
                result = future.get();
            }
        } catch (Exception error) {
            Throwable cause = error;
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            System.err.println(subject + " " + name + ": " + cause);
            result = cause.getClass().getSimpleName();
        }
        lines.add(subject + " " + name + ": " + (result == null ? "ok" : result));
    }

    static void await(Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + PATIENCE_MS * 1_000_000L;
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException();
            }
            Thread.sleep(10);
        }
    }

    /**
     * Waits until the broker has applied all earlier changes to topics. Kafka applies them in order, but after it has
     * answered, and shows each just before it takes effect. So this makes two further changes and waits to see them.
     */
    final void settle() throws Exception {
        for (int round = 0; round < 2; round++) {
            String marker = "marker-" + subject;
            String value = Integer.toString(1_000_000_000 + 1000 * ++marks);
            alter(marker, AlterConfigOp.OpType.SET, "retention.ms", value).get();
            await(() -> admin.listTopics().names().get().contains(marker)
                    && value.equals(settings(marker).get("retention.ms").value()));
        }
    }

    /** Creates a topic with settings of the form {@code name=value}, and returns its first partition. */
    final TopicPartition create(String topic, int partitions, String... settings) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1).configs(pairs(settings)))).all().get();
        settle();
        var ends = new HashMap<TopicPartition, OffsetSpec>();
        for (int partition = 0; partition < partitions; partition++) {
            ends.put(new TopicPartition(topic, partition), OffsetSpec.latest());
        }
        // This waits for the leaders.
        admin.listOffsets(ends).all().get();
        return new TopicPartition(topic, 0);
    }

    final Node node() throws Exception {
        return admin.describeCluster().nodes().get().iterator().next();
    }

    final void delete(String topic) throws Exception {
        admin.deleteTopics(List.of(topic)).all().get();
        settle();
    }

    final TopicDescription describe(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
    }

    final long deleteRecords(TopicPartition partition, long before) throws Exception {
        var result = admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(before)));
        return result.lowWatermarks().get(partition).get().lowWatermark();
    }

    static ConfigResource resource(String topic) {
        return new ConfigResource(ConfigResource.Type.TOPIC, topic);
    }

    final Config settings(String topic) throws Exception {
        return admin.describeConfigs(List.of(resource(topic))).all().get().get(resource(topic));
    }

    final KafkaFuture<Void> alter(String topic, AlterConfigOp.OpType how, String name, String value) {
        var change = new AlterConfigOp(new ConfigEntry(name, value), how);
        return admin.incrementalAlterConfigs(Map.of(resource(topic), List.of(change))).all();
    }

    final KafkaProducer<String, String> producer(String... settings) {
        return new KafkaProducer<>(client(settings), new StringSerializer(), new StringSerializer());
    }

    final KafkaConsumer<String, String> consumer(String... settings) {
        var all = client(settings);
        all.putIfAbsent("auto.offset.reset", "earliest");
        all.putAll(Map.of("enable.auto.commit", false, "fetch.max.wait.ms", 20));
        return new KafkaConsumer<>(all, new StringDeserializer(), new StringDeserializer());
    }

    private Map<String, Object> client(String... settings) {
        var all = new HashMap<String, Object>(pairs(settings));
        all.put("bootstrap.servers", broker);
        return all;
    }

    /** Writes one record for each timestamp. */
    final void fill(TopicPartition to, long... timestamps) throws Exception {
        try (var producer = producer()) {
            for (long time : timestamps) {
                producer.send(new ProducerRecord<>(to.topic(), to.partition(), time, null, "at " + time)).get();
            }
        }
    }

    static List<ConsumerRecord<String, String>> poll(Consumer<String, String> consumer, int count) throws Exception {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        await(() -> {
            consumer.poll(Duration.ofMillis(50)).forEach(records::add);
            return records.size() >= count;
        });
        return records;
    }

    final List<ConsumerRecord<String, String>> read(TopicPartition from, int count, String... settings)
            throws Exception {
        try (var consumer = consumer(settings)) {
            consumer.assign(List.of(from));
            return poll(consumer, count);
        }
    }

    static Map<String, String> pairs(String... settings) {
        var map = new HashMap<String, String>();
        for (String setting : settings) {
            String[] pair = setting.split("=", 2);
            map.put(pair[0], pair[1]);
        }
        return map;
    }

    static <T> List<String> sorted(Collection<T> items, Function<T, Object> show) {
        return items.stream().map(show).map(String::valueOf).sorted().toList();
    }
}
