import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.message.*;

final class Topics extends Suite {
    Topics(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        creation();
        names();
        partitions();
        ids();
    }

    private void creation() throws Exception {
        var topic = new NewTopic("created", 3, (short) 1).configs(pairs("retention.ms=5000000"));
        check("validate only", () -> created(topic, true));
        settle();
        check("validating creates nothing", () -> describe("created"));
        check("create", () -> created(topic, false));
        check("create again", () -> created(topic, false));
        check("validate an existing topic", () -> created(topic, true));
        check("default counts", () -> created(new NewTopic("defaults", Optional.empty(), Optional.empty()), false));
        check("0 partitions", () -> created(new NewTopic("refused", 0, (short) 1), false));
        check("-2 partitions", () -> created(new NewTopic("refused", -2, (short) 1), false));
        check("0 replicas", () -> created(new NewTopic("refused", 1, (short) 0), false));
        check("more replicas than brokers", () -> created(new NewTopic("refused", 1, (short) 3), false));
        check("manual placement", () -> created(new NewTopic("placed", Map.of(0, List.of(node().id()))), false));
        int id = node().id();
        check("placement on an unknown broker", () -> created(new NewTopic("refused", Map.of(0, List.of(9))), false));
        check("placement on one broker twice", () -> created(new NewTopic("refused", Map.of(0, List.of(id, id))), false));
        check("placement on no broker", () -> created(new NewTopic("refused", Map.of(0, List.of())), false));
        check("placement with a gap",
                () -> created(new NewTopic("refused", Map.of(0, List.of(id), 2, List.of(id))), false));
        check("one name twice in a request", () -> {
            var request = new CreateTopicsRequestData().setTimeoutMs(PATIENCE_MS);
            for (int count = 1; count <= 2; count++) {
                request.topics().add(new CreateTopicsRequestData.CreatableTopic()
                        .setName("twice").setNumPartitions(count).setReplicationFactor((short) 1));
            }
            var answers = wire.send(request, 4, CreateTopicsResponseData.class).topics();
            return new TreeSet<>(sorted(answers, it -> Wire.error(it.errorCode())));
        });
        create("described", 2);
        check("describe", () -> {
            var found = describe("described");
            return "internal " + found.isInternal() + ", " + sorted(found.partitions(),
                    it -> it.partition() + " leader " + (it.leader() != null) + " replicas " + it.replicas().size()
                            + " in sync " + it.isr().size());
        });
        check("authorized operations", () -> {
            var options = new DescribeTopicsOptions().includeAuthorizedOperations(true);
            var found = admin.describeTopics(List.of("described"), options).allTopicNames().get().get("described");
            return found.authorizedOperations() == null ? "none" : new TreeSet<>(found.authorizedOperations());
        });
        check("delete", () -> admin.deleteTopics(List.of("described")).all());
        settle();
        check("describe a deleted topic", () -> describe("described"));
        check("delete again", () -> admin.deleteTopics(List.of("described")).all());
    }

    private void names() throws Exception {
        for (String name : List.of(".", "..", "...", ".dot", "-dash", "_under", "__two", "a b", "a/b", "caf\u00e9",
                "digits-1", "digits", "Case", "case", "dot.or_under", "dot_or.under")) {
            check("name '" + name.replace("\u00e9", "\\u00e9") + "'", () -> usable(name));
        }
        check("name of 249 characters", () -> usable("n".repeat(249)));
        check("name of 250 characters", () -> usable("n".repeat(250)));
        for (String name : List.of("absent", "a b", "")) {
            check("metadata of '" + name + "'", () -> {
                var request = new MetadataRequestData().setAllowAutoTopicCreation(false)
                        .setTopics(List.of(new MetadataRequestData.MetadataRequestTopic().setName(name)));
                var response = wire.send(request, 9, MetadataResponseData.class);
                return sorted(response.topics(), it -> Wire.error(it.errorCode()));
            });
        }
    }

    private void partitions() throws Exception {
        create("grown", 2, "retention.ms=5000000");
        check("validate more partitions", () -> grow("grown", NewPartitions.increaseTo(9), true));
        for (int count : new int[] {4, 3}) {
            check("grow to " + count + " partitions", () -> grow("grown", NewPartitions.increaseTo(count), false));
        }
        check("grow to the same count", () -> grow("grown", NewPartitions.increaseTo(4), false));
        check("growing keeps the settings", () -> settings("grown").get("retention.ms").value());
        check("grow an unknown topic", () -> grow("absent", NewPartitions.increaseTo(4), false));
        check("grow with manual placement",
                () -> grow("grown", NewPartitions.increaseTo(5, List.of(List.of(node().id()))), false));
        check("grow with too few placements",
                () -> grow("grown", NewPartitions.increaseTo(7, List.of(List.of(node().id()))), false));
        check("grow onto an unknown broker", () -> grow("grown", NewPartitions.increaseTo(6, List.of(List.of(9))), false));
    }

    private void ids() throws Exception {
        Uuid id = admin.createTopics(List.of(new NewTopic("identified", 1, (short) 1))).topicId("identified").get();
        settle();
        var byId = TopicCollection.ofTopicIds(List.of(id));
        check("id is set", () -> !id.equals(Uuid.ZERO_UUID));
        check("id is described", () -> describe("identified").topicId().equals(id));
        check("id is listed", () -> admin.listTopics().namesToListings().get().get("identified").topicId().equals(id));
        grow("identified", NewPartitions.increaseTo(2), false);
        check("describe by id", () -> admin.describeTopics(byId).allTopicIds().get().get(id).name());
        check("delete by id", () -> admin.deleteTopics(byId).all());
        settle();
        check("id changes with recreation", () -> !describe(create("identified", 1).topic()).topicId().equals(id));
        check("describe by an old id", () -> admin.describeTopics(byId).allTopicIds());
        check("delete by an old id", () -> admin.deleteTopics(byId).all());
    }

    private String created(NewTopic topic, boolean validateOnly) throws Exception {
        var result = admin.createTopics(List.of(topic), new CreateTopicsOptions().validateOnly(validateOnly));
        var own = result.config(topic.name()).get().entries().stream()
                .filter(it -> it.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG).toList();
        return result.numPartitions(topic.name()).get() + " partitions, " + result.replicationFactor(topic.name()).get()
                + " replicas, " + result.config(topic.name()).get().entries().size() + " settings, own "
                + sorted(own, it -> it.name() + "=" + it.value());
    }

    private String usable(String name) throws Exception {
        var partition = create(name, 2);
        fill(partition, 1);
        return describe(name).partitions().size() + " partitions, " + read(partition, 1).size() + " record";
    }

    private int grow(String topic, NewPartitions to, boolean validateOnly) throws Exception {
        admin.createPartitions(Map.of(topic, to), new CreatePartitionsOptions().validateOnly(validateOnly)).all().get();
        settle();
        return describe(topic).partitions().size();
    }
}
