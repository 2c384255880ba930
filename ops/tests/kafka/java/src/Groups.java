import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;

/** Consumer groups and their offsets, through the consumer and the admin client. */
final class Groups extends Suite {
    private final TopicPartition first = new TopicPartition("consumed", 0);
    private final TopicPartition second = new TopicPartition("consumed", 1);
    private final TopicPartition other = new TopicPartition("unsubscribed", 0);

    Groups(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create(first.topic(), 2);
        create(other.topic(), 1);
        fill(first, 1, 2, 3);
        activeGroup();
        emptyGroup();
        offsetsWithoutMembers();
        otherConsumers();
    }

    private void activeGroup() throws Exception {
        try (var consumer = consumer("group.id=app", "client.id=reader")) {
            consumer.subscribe(List.of(first.topic()));
            check("consume", () -> sorted(poll(consumer, 3), ConsumerRecord::value));
            check("nothing committed", () -> offsets("app"));
            consumer.commitSync(Map.of(first, new OffsetAndMetadata(2, Optional.of(0), "note"),
                    second, new OffsetAndMetadata(0), other, new OffsetAndMetadata(9)));
            check("committed", () -> offsets("app"));
            check("describe active", () -> group("app"));
            check("list active", () -> listed("app", new ListGroupsOptions()));
            for (GroupState state : List.of(GroupState.STABLE, GroupState.EMPTY)) {
                check("list in state " + state,
                        () -> listed("app", new ListGroupsOptions().inGroupStates(Set.of(state))));
            }
            for (GroupType type : List.of(GroupType.CLASSIC, GroupType.CONSUMER)) {
                check("list of type " + type, () -> listed("app", new ListGroupsOptions().withTypes(Set.of(type))));
            }
            check("delete active", () -> admin.deleteConsumerGroups(List.of("app")).all());
            check("alter offsets of active", () -> commit("app", first, new OffsetAndMetadata(1)));
            check("delete a subscribed offset", () -> deleteOffset("app", first));
            check("delete an unsubscribed offset", () -> deleteOffset("app", other));
        }
    }

    private void emptyGroup() {
        check("describe empty", () -> group("app"));
        check("resume", () -> {
            try (var consumer = consumer("group.id=app")) {
                consumer.subscribe(List.of(first.topic()));
                return poll(consumer, 1).get(0).offset();
            }
        });
        check("delete an offset", () -> deleteOffset("app", second));
        check("delete an offset again", () -> deleteOffset("app", second));
        check("delete an offset of an unknown topic", () -> deleteOffset("app", new TopicPartition("absent", 0)));
        check("delete empty", () -> admin.deleteConsumerGroups(List.of("app")).all());
        check("offsets of unknown", () -> offsets("app"));
        check("describe unknown", () -> group("app"));
        check("list unknown", () -> listed("app", new ListGroupsOptions()));
        check("delete unknown", () -> admin.deleteConsumerGroups(List.of("app")).all());
        check("delete an offset of unknown", () -> deleteOffset("app", first));
    }

    private void offsetsWithoutMembers() throws Exception {
        check("commit without members", () -> commit("plain", first, new OffsetAndMetadata(77, Optional.of(5), "")));
        check("describe without members", () -> group("plain"));
        check("list without members", () -> listed("plain", new ListGroupsOptions()));
        for (int size : new int[] {4096, 4097}) {
            var offset = Map.of(second, new OffsetAndMetadata(1, "m".repeat(size)));
            check("metadata of " + size + " bytes", () -> admin.alterConsumerGroupOffsets("verbose", offset).all());
        }
        check("offsets of two groups at once", () -> {
            var spec = new ListConsumerGroupOffsetsSpec().topicPartitions(List.of(first));
            return new TreeMap<>(admin.listConsumerGroupOffsets(Map.of("plain", spec, "app", spec)).all().get());
        });
        check("name of 1,000 characters", () -> commit("g".repeat(1000), first, new OffsetAndMetadata(1)));
        check("name with spaces and slashes", () -> commit("a b/c", first, new OffsetAndMetadata(1)));
        var doomed = create("doomed", 1);
        commit("plain", doomed, new OffsetAndMetadata(1));
        delete(doomed.topic());
        create(doomed.topic(), 1);
        check("offsets after a topic was recreated", () -> offsets("plain"));
    }

    private void otherConsumers() {
        String sticky = "partition.assignment.strategy=" + CooperativeStickyAssignor.class.getName();
        check("cooperative assignor", () -> consume("group.id=sticky", sticky));
        check("static member", () -> consume("group.id=static", "group.instance.id=one", "client.id=reader"));
        check("static member stays after closing", () -> group("static"));
        check("static member restarts", () -> consume("group.id=static", "group.instance.id=one"));
        for (String instance : List.of("two", "one")) {
            var options = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove(instance)));
            check("remove static member " + instance,
                    () -> admin.removeMembersFromConsumerGroup("static", options).all());
        }
        check("describe after removal", () -> group("static"));
        check("group.protocol=consumer", () -> {
            try (var consumer = consumer("group.id=modern", "group.protocol=consumer")) {
                consumer.subscribe(List.of(first.topic()));
                return poll(consumer, 3).size();
            }
        });
        check("share group", () -> admin.describeShareGroups(List.of("shared")).all());
    }

    private String consume(String... settings) throws Exception {
        try (var consumer = consumer(settings)) {
            consumer.subscribe(List.of(first.topic()));
            return poll(consumer, 3).size() + " records in generation " + consumer.groupMetadata().generationId();
        }
    }

    private List<String> commit(String group, TopicPartition partition, OffsetAndMetadata offset) throws Exception {
        admin.alterConsumerGroupOffsets(group, Map.of(partition, offset)).all().get();
        return offsets(group);
    }

    private List<String> deleteOffset(String group, TopicPartition partition) throws Exception {
        admin.deleteConsumerGroupOffsets(group, Set.of(partition)).all().get();
        return offsets(group);
    }

    private List<String> offsets(String group) throws Exception {
        return sorted(admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get().entrySet(),
                it -> it.getKey() + "=" + it.getValue().offset() + " epoch " + it.getValue().leaderEpoch().orElse(-1)
                        + " '" + it.getValue().metadata() + "'");
    }

    private String group(String name) throws Exception {
        var found = admin.describeConsumerGroups(List.of(name)).all().get().get(name);
        return found.groupState() + " " + found.type() + " '" + found.partitionAssignor() + "' simple "
                + found.isSimpleConsumerGroup() + " " + sorted(found.members(), it -> it.clientId() + " "
                + it.groupInstanceId().orElse("dynamic") + " " + it.host().replaceAll("[0-9]+", "N") + " "
                + sorted(it.assignment().topicPartitions(), String::valueOf));
    }

    private List<String> listed(String name, ListGroupsOptions options) throws Exception {
        return admin.listGroups(options).all().get().stream().filter(it -> it.groupId().equals(name))
                .map(it -> it.groupState().orElse(null) + " " + it.type().orElse(null) + " '" + it.protocol() + "'")
                .toList();
    }
}
