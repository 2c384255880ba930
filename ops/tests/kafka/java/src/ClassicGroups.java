import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;

/** Groups with the classic protocol, and those without members. */
final class ClassicGroups extends Groups {
    ClassicGroups(String broker) {
        super(broker, "groups", "classic", "");
    }

    @Override
    void ownScenarios() throws Exception {
        offsetsWithoutMembers();
        String sticky = "partition.assignment.strategy=" + CooperativeStickyAssignor.class.getName();
        check("cooperative assignor", () -> consume("sticky", sticky));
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
            return new TreeMap<>(admin.listConsumerGroupOffsets(Map.of("plain", spec, "absent", spec)).all().get());
        });
        check("name of 1,000 characters", () -> commit("g".repeat(1000), first, new OffsetAndMetadata(1)));
        check("name with spaces and slashes", () -> commit("a b/c", first, new OffsetAndMetadata(1)));
        var doomed = create("doomed", 1);
        commit("plain", doomed, new OffsetAndMetadata(1));
        delete(doomed.topic());
        create(doomed.topic(), 1);
        check("offsets after a topic was recreated", () -> offsets("plain"));
    }
}
