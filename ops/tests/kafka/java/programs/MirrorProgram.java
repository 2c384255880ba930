import java.io.StringReader;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.connect.mirror.MirrorMaker;

/** Follows the migration guide, with the settings on its page. Arguments: Ringwood, Apache Kafka, and the page. */
final class MirrorProgram extends Program {
    private static final String GROUP = "billing";
    private static final List<TopicPartition> ORDERS =
            IntStream.range(0, 3).mapToObj(index -> new TopicPartition("orders", index)).toList();

    private final String kafka;
    private final Path guide;
    private int steps;

    private MirrorProgram(String[] args) {
        super(args[0]);
        kafka = args[1];
        guide = Path.of(args[2]);
    }

    public static void main(String[] args) {
        new MirrorProgram(args).run();
    }

    @Override
    void test() throws Exception {
        try (var source = admin(kafka); var target = admin(brokers); var writer = new Writer(kafka)) {
            var compacted = topic("users").configs(Map.of("cleanup.policy", "compact"));
            source.createTopics(List.of(topic("orders"), compacted)).all().get();
            repeat(100, () -> write(writer));
            writer.flush();
            // The copies then get other offsets than the originals.
            source.deleteRecords(Map.of(ORDERS.get(0), RecordsToDelete.beforeOffset(10))).all().get();
            source.alterConsumerGroupOffsets(GROUP, ends(source)).all().get();

            MirrorMaker mirror = start();
            awaitCopies(writer);
            underFaults(() -> write(writer));
            awaitCopies(writer);
            var users = new ConfigResource(ConfigResource.Type.TOPIC, "users");
            assertEqual("the policy of users", "compact",
                    target.describeConfigs(List.of(users)).all().get().get(users).get("cleanup.policy").value());

            source.alterConsumerGroupOffsets(GROUP, ends(source)).all().get();
            awaitEqual("the group's offsets", offsets(ends(target)),
                    () -> offsets(target.listConsumerGroupOffsets(GROUP).partitionsToOffsetAndMetadata().get()));
            mirror.stop();
        }
        try (var writer = new Writer(brokers); var consumer = consumer(brokers, "group.id", GROUP)) {
            writer.send(new ProducerRecord<>("orders", "after the move"));
            writer.flush();
            consumer.subscribe(List.of("orders"));
            var received = new ArrayList<String>();
            awaitEqual("the moved group's records", List.of("after the move"), () -> {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> received.add(record.value()));
                return received;
            });
        }
    }

    private MirrorMaker start() throws Exception {
        var settings = new Properties();
        settings.load(new StringReader(Files.readString(guide).split("```properties")[1].split("```")[0]));
        settings.putAll(Map.of("kafka.bootstrap.servers", kafka, "ringwood.bootstrap.servers", brokers,
                // Only shortens the start.
                "plugin.discovery", "service_load", "ringwood.plugin.discovery", "service_load"));
        var mirror = new MirrorMaker(Utils.propsToStringMap(settings));
        mirror.start();
        return mirror;
    }

    private void write(Writer writer) {
        var order = new ProducerRecord<>("orders", steps % 3, "key" + steps, "order" + steps);
        order.headers().add("step", Integer.toString(steps).getBytes());
        writer.send(order);
        writer.send(new ProducerRecord<>("users", "user" + steps, steps % 10 == 0 ? null : "name" + steps));
        steps++;
    }

    private void awaitCopies(Writer writer) throws Exception {
        writer.flush();
        for (String topic : List.of("orders", "users")) {
            awaitEqual("the copy of " + topic, contents(kafka, topic), () -> contents(brokers, topic));
        }
    }

    /** Without repeats: a task that restarts copies its last records again. */
    private static List<String> contents(String brokers, String topic) {
        return read(brokers, topic).stream().map(it -> String.format("%d %d %s %s %s",
                it.partition(), it.timestamp(), it.key(), it.value(), it.headers())).distinct().toList();
    }

    private static Map<TopicPartition, OffsetAndMetadata> ends(Admin admin) throws Exception {
        var latest = ORDERS.stream().collect(Collectors.toMap(it -> it, it -> OffsetSpec.latest()));
        var ends = new HashMap<TopicPartition, OffsetAndMetadata>();
        admin.listOffsets(latest).all().get().forEach((it, end) -> ends.put(it, new OffsetAndMetadata(end.offset())));
        return ends;
    }

    private static List<Long> offsets(Map<TopicPartition, OffsetAndMetadata> offsets) {
        return ORDERS.stream().map(offsets::get).map(it -> it == null ? null : it.offset()).toList();
    }
}
