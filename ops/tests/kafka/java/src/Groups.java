import java.util.*;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;

/** Consumer groups and their offsets, through the consumer and the admin client. They run with each protocol. */
abstract class Groups extends Suite {
    final TopicPartition first;
    final TopicPartition second;
    final TopicPartition other;
    private final String protocol;
    private final String app;
    private final String fixed;

    /** The names of topics and groups end with {@code suffix}. */
    Groups(String broker, String subject, String protocol, String suffix) {
        super(broker, subject);
        this.protocol = protocol;
        app = "app" + suffix;
        fixed = "static" + suffix;
        first = new TopicPartition("consumed" + suffix, 0);
        second = new TopicPartition(first.topic(), 1);
        other = new TopicPartition("unsubscribed" + suffix, 0);
    }

    /** Adds the scenarios that do not depend on the protocol, or need this one. */
    abstract void ownScenarios() throws Exception;

    final KafkaConsumer<String, String> member(String group, String... settings) {
        var all = new ArrayList<>(List.of("group.id=" + group, "group.protocol=" + protocol));
        all.addAll(List.of(settings));
        return consumer(all.toArray(String[]::new));
    }

    @Override
    void scenarios() throws Exception {
        create(first.topic(), 2);
        create(other.topic(), 1);
        fill(first, 1, 2, 3);
        activeGroup();
        emptyGroup();
        staticMember();
        transactionalOffsets();
        ownScenarios();
    }

    private void activeGroup() throws Exception {
        try (var consumer = member(app, "client.id=reader")) {
            consumer.subscribe(List.of(first.topic()));
            check("consume", () -> sorted(poll(consumer, 3), ConsumerRecord::value));
            check("nothing committed", () -> offsets(app));
            consumer.commitSync(Map.of(first, new OffsetAndMetadata(2, Optional.of(0), "note"),
                    second, new OffsetAndMetadata(0), other, new OffsetAndMetadata(9)));
            check("committed", () -> offsets(app));
            check("describe active", () -> group(app));
            check("list active", () -> listed(app, new ListGroupsOptions()));
            for (GroupState state : List.of(GroupState.STABLE, GroupState.EMPTY)) {
                check("list in state " + state,
                        () -> listed(app, new ListGroupsOptions().inGroupStates(Set.of(state))));
            }
            for (GroupType type : List.of(GroupType.CLASSIC, GroupType.CONSUMER)) {
                check("list of type " + type, () -> listed(app, new ListGroupsOptions().withTypes(Set.of(type))));
            }
            check("delete active", () -> admin.deleteConsumerGroups(List.of(app)).all());
            check("alter offsets of active", () -> commit(app, first, new OffsetAndMetadata(1)));
            check("delete a subscribed offset", () -> deleteOffset(app, first));
            check("delete an unsubscribed offset", () -> deleteOffset(app, other));
        }
    }

    private void emptyGroup() {
        check("describe empty", () -> group(app));
        check("resume", () -> {
            try (var consumer = member(app)) {
                consumer.subscribe(List.of(first.topic()));
                return poll(consumer, 1).get(0).offset();
            }
        });
        check("delete an offset", () -> deleteOffset(app, second));
        check("delete an offset again", () -> deleteOffset(app, second));
        check("delete an offset of an unknown topic", () -> deleteOffset(app, new TopicPartition("absent", 0)));
        check("delete empty", () -> admin.deleteConsumerGroups(List.of(app)).all());
        check("offsets of unknown", () -> offsets(app));
        check("describe unknown", () -> group(app));
        check("list unknown", () -> listed(app, new ListGroupsOptions()));
        check("delete unknown", () -> admin.deleteConsumerGroups(List.of(app)).all());
        check("delete an offset of unknown", () -> deleteOffset(app, first));
    }

    private void staticMember() {
        check("static member", () -> consume(fixed, "group.instance.id=one", "client.id=reader"));
        check("static member stays after closing", () -> group(fixed));
        check("static member restarts", () -> consume(fixed, "group.instance.id=one"));
        for (String instance : List.of("two", "one")) {
            var options = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove(instance)));
            check("remove static member " + instance,
                    () -> admin.removeMembersFromConsumerGroup(fixed, options).all());
        }
        check("describe after removal", () -> group(fixed));
    }

    private void transactionalOffsets() throws Exception {
        try (var producer = producer("transactional.id=" + app)) {
            producer.initTransactions();
            var metadata = new ConsumerGroupMetadata[1];
            Callable<Object> send = () -> {
                producer.beginTransaction();
                producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(3)), metadata[0]);
                producer.commitTransaction();
                await(() -> !offsets(app).isEmpty());
                return offsets(app);
            };
            try (var consumer = member(app)) {
                consumer.subscribe(List.of(first.topic()));
                poll(consumer, 3);
                metadata[0] = consumer.groupMetadata();
                check("offsets in a transaction", send);
            }
            check("offsets of a former member in a transaction", send);
        }
    }

    final String consume(String group, String... settings) throws Exception {
        try (var consumer = member(group, settings)) {
            consumer.subscribe(List.of(first.topic()));
            return poll(consumer, 3).size() + " records in generation " + consumer.groupMetadata().generationId();
        }
    }

    final List<String> commit(String group, TopicPartition partition, OffsetAndMetadata offset) throws Exception {
        admin.alterConsumerGroupOffsets(group, Map.of(partition, offset)).all().get();
        return offsets(group);
    }

    private List<String> deleteOffset(String group, TopicPartition partition) throws Exception {
        admin.deleteConsumerGroupOffsets(group, Set.of(partition)).all().get();
        return offsets(group);
    }

    final List<String> offsets(String group) throws Exception {
        return sorted(admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get().entrySet(),
                it -> it.getKey() + "=" + it.getValue().offset() + " epoch " + it.getValue().leaderEpoch().orElse(-1)
                        + " '" + it.getValue().metadata() + "'");
    }

    final String group(String name) throws Exception {
        var found = admin.describeConsumerGroups(List.of(name)).all().get().get(name);
        return found.groupState() + " " + found.type() + " '" + found.partitionAssignor() + "' simple "
                + found.isSimpleConsumerGroup() + " " + sorted(found.members(), it -> it.clientId() + " "
                + it.groupInstanceId().orElse("dynamic") + " " + it.host().replaceAll("[0-9]+", "N") + " "
                + sorted(it.assignment().topicPartitions(), String::valueOf));
    }

    final List<String> listed(String name, ListGroupsOptions options) throws Exception {
        return admin.listGroups(options).all().get().stream().filter(it -> it.groupId().equals(name))
                .map(it -> it.groupState().orElse(null) + " " + it.type().orElse(null) + " '" + it.protocol() + "'")
                .toList();
    }
}
