import java.util.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.*;

/** The consumer group protocol (KIP-848), request by request. */
final class Heartbeats extends Suite {
    private static final String TOPIC = "beaten";

    private Uuid topicId;

    Heartbeats(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create(TOPIC, 2);
        topicId = describe(TOPIC).topicId();
        // This waits for a coordinator.
        admin.listConsumerGroupOffsets("any").all().get();
        refusals();
        handover();
        staticMember();
        otherProtocols();
    }

    private void refusals() {
        check("join without a group id", () -> send(join("", "a")));
        check("join without a member id", () -> send(join("denied", "")));
        check("join with an empty instance id", () -> send(join("denied", "a").setInstanceId("")));
        check("join with an empty rack", () -> send(join("denied", "a").setRackId("")));
        check("join without a rebalance timeout", () -> send(join("denied", "a").setRebalanceTimeoutMs(-1)));
        check("join without topics", () -> send(join("denied", "a").setSubscribedTopicNames(null)));
        check("join with partitions", () -> send(owning(join("denied", "a"), 0)));
        check("join with an unknown assignor", () -> send(join("denied", "a").setServerAssignor("odd")));
        check("join with an invalid pattern", () -> send(join("denied", "a").setSubscribedTopicRegex("(")));
        check("epoch -2 without an instance id", () -> send(beat("denied", "a", -2)));
        check("epoch -3", () -> send(beat("denied", "a", -3)));
        check("heartbeat in an unknown group", () -> send(beat("denied", "a", 1)));
        check("join for an unknown topic", () -> send(join("idle", "a").setSubscribedTopicNames(List.of("absent"))));
        check("version 0 gets a member id",
                () -> !wire.send(join("early", ""), 0, ConsumerGroupHeartbeatResponseData.class).memberId().isEmpty());
    }

    private void handover() throws Exception {
        String group = "handover";
        check("first join", () -> send(join(group, "a").setServerAssignor("range")));
        check("acknowledgement", () -> send(owning(beat(group, "a", 2), 0, 1)));
        check("heartbeat of a stranger", () -> send(beat(group, "stranger", 2)));
        check("heartbeat in a later epoch", () -> send(beat(group, "a", 3)));
        check("describe stable", () -> group(group));
        // Kafka computes the targets at most once a second.
        Thread.sleep(1100);
        check("second join", () -> send(join(group, "b")));
        check("revocation", () -> send(beat(group, "a", 2)));
        check("describe reconciling", () -> group(group));
        check("waiting for the release", () -> send(beat(group, "b", 3)));
        check("commit during the revocation", () -> commit(group, "a", 2, 1));
        check("release", () -> send(owning(beat(group, "a", 2), 0)));
        check("commit of a kept partition in the earlier epoch", () -> commit(group, "a", 2, 0));
        check("commit of a released partition in the earlier epoch", () -> commit(group, "a", 2, 1));
        check("commit in a later epoch", () -> commit(group, "a", 9, 0));
        check("commit of a stranger", () -> commit(group, "stranger", 3, 0));
        check("fetch", () -> fetch(group, "a", 3));
        check("fetch in a later epoch", () -> fetch(group, "a", 9));
        check("fetch of a stranger", () -> fetch(group, "stranger", 3));
        check("earlier epoch with a released partition", () -> send(owning(beat(group, "a", 2), 0, 1)));
        check("earlier epoch after a lost reply", () -> send(owning(join(group, "a").setMemberEpoch(2), 0)));
        check("gain", () -> send(beat(group, "b", 3)));
        check("leave", () -> send(beat(group, "b", -1)));
        check("leave again", () -> send(beat(group, "b", -1)));
    }

    private void staticMember() {
        String group = "parked";
        check("static join", () -> send(join(group, "a").setInstanceId("i")));
        check("join with an instance id in use", () -> send(join(group, "b").setInstanceId("i")));
        check("static leave", () -> send(beat(group, "a", -2).setInstanceId("i")));
        check("describe after a static leave", () -> group(group));
        check("static restart", () -> send(join(group, "b").setInstanceId("i")));
        check("heartbeat of the replaced member", () -> send(beat(group, "a", 2).setInstanceId("i")));
        check("heartbeat with an unknown instance id", () -> send(beat(group, "b", 2).setInstanceId("j")));
    }

    private void otherProtocols() throws Exception {
        var classic = new JoinGroupRequestData().setGroupId("parked").setProtocolType("connect")
                .setSessionTimeoutMs(PATIENCE_MS).setRebalanceTimeoutMs(PATIENCE_MS);
        classic.protocols().add(new JoinGroupRequestData.JoinGroupRequestProtocol().setName("p"));
        check("join of another protocol type",
                () -> Wire.error(wire.send(classic, 3, JoinGroupResponseData.class).errorCode()));
        wire.send(classic.setGroupId("workers"), 3, JoinGroupResponseData.class);
        check("join a group of another protocol type", () -> send(join("workers", "a")));
        check("describe a classic group", () -> group("workers"));
        for (int version : new int[] {5, 6}) {
            check("DescribeGroups " + version, () -> {
                var request = new DescribeGroupsRequestData().setGroups(List.of("parked"));
                var found = wire.send(request, version, DescribeGroupsResponseData.class).groups().get(0);
                return Wire.error(found.errorCode()) + " " + found.groupState();
            });
        }
        check("streams group", () -> {
            var request = new StreamsGroupHeartbeatRequestData().setGroupId("streams").setMemberId("a").setMemberEpoch(1);
            return Wire.error(wire.send(request, 0, StreamsGroupHeartbeatResponseData.class).errorCode());
        });
    }

    private static ConsumerGroupHeartbeatRequestData beat(String group, String member, int epoch) {
        return new ConsumerGroupHeartbeatRequestData().setGroupId(group).setMemberId(member).setMemberEpoch(epoch);
    }

    private static ConsumerGroupHeartbeatRequestData join(String group, String member) {
        return beat(group, member, 0).setRebalanceTimeoutMs(PATIENCE_MS).setSubscribedTopicNames(List.of(TOPIC))
                .setTopicPartitions(List.of());
    }

    private ConsumerGroupHeartbeatRequestData owning(ConsumerGroupHeartbeatRequestData request, Integer... partitions) {
        return request.setTopicPartitions(List.of(new ConsumerGroupHeartbeatRequestData.TopicPartitions()
                .setTopicId(topicId).setPartitions(List.of(partitions))));
    }

    private String send(ConsumerGroupHeartbeatRequestData request) throws Exception {
        var reply = wire.send(request, 1, ConsumerGroupHeartbeatResponseData.class);
        return reply.errorCode() != 0 ? Wire.error(reply.errorCode()) : "epoch " + reply.memberEpoch() + ", "
                + (reply.assignment() == null ? "unchanged"
                        : sorted(reply.assignment().topicPartitions(), it -> new TreeSet<>(it.partitions())));
    }

    private String group(String name) throws Exception {
        var request = new ConsumerGroupDescribeRequestData().setGroupIds(List.of(name));
        var found = wire.send(request, 1, ConsumerGroupDescribeResponseData.class).groups().get(0);
        return found.errorCode() != 0 ? Wire.error(found.errorCode()) : found.groupState() + " " + found.assignorName()
                + ", epochs " + found.groupEpoch() + " " + found.assignmentEpoch() + " " + sorted(found.members(),
                        it -> it.memberId() + " " + it.memberEpoch() + " " + it.subscribedTopicNames() + " '"
                                + it.subscribedTopicRegex() + "' " + show(it.assignment()) + " of "
                                + show(it.targetAssignment()));
    }

    private static List<String> show(ConsumerGroupDescribeResponseData.Assignment assignment) {
        return sorted(assignment.topicPartitions(), it -> it.topicName() + new TreeSet<>(it.partitions()));
    }

    private String commit(String group, String member, int epoch, int partition) throws Exception {
        var offset = new OffsetCommitRequestData.OffsetCommitRequestPartition().setPartitionIndex(partition);
        var offsets = new OffsetCommitRequestData.OffsetCommitRequestTopic().setName(TOPIC).setPartitions(List.of(offset));
        var request = new OffsetCommitRequestData().setGroupId(group).setMemberId(member)
                .setGenerationIdOrMemberEpoch(epoch).setTopics(List.of(offsets));
        var response = wire.send(request, 9, OffsetCommitResponseData.class);
        return Wire.error(response.topics().get(0).partitions().get(0).errorCode());
    }

    private String fetch(String group, String member, int epoch) throws Exception {
        var asked = new OffsetFetchRequestData.OffsetFetchRequestGroup().setGroupId(group).setMemberId(member)
                .setMemberEpoch(epoch).setTopics(null);
        var request = new OffsetFetchRequestData().setGroups(List.of(asked));
        return Wire.error(wire.send(request, 9, OffsetFetchResponseData.class).groups().get(0).errorCode());
    }
}
