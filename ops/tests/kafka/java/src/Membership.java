import java.util.*;
import java.util.concurrent.FutureTask;
import org.apache.kafka.common.message.*;

/** The classic group protocol, request by request. */
final class Membership extends Suite {
    Membership(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create("committed", 1);
        // This waits for a coordinator.
        admin.listConsumerGroupOffsets("any").all().get();
        refusals();
        rebalance();
        staticMember();
    }

    private void refusals() {
        check("join without a group id", () -> show(join(request("", ""))));
        check("join an unknown group with a member id", () -> show(join(request("refused", "stranger"))));
        check("session of 1 ms", () -> show(join(request("refused", "").setSessionTimeoutMs(1))));
        check("session of a day", () -> show(join(request("refused", "").setSessionTimeoutMs(86_400_000))));
        check("join without protocols", () -> {
            var request = request("refused", "");
            request.protocols().clear();
            return show(join(request));
        });
        check("heartbeat in an unknown group", () -> heartbeat("unknown", "stranger", null, 1));
        check("sync in an unknown group", () -> sync("unknown", "stranger", null, 1));
        check("leave an unknown group", () -> leave("unknown", "stranger"));
        check("commit in an unknown group", () -> commit("unknown", "stranger", 1, "committed", 0));
        check("commit to an unknown topic", () -> commit("unknown", "", -1, "absent", 0));
        check("commit to an unknown partition", () -> commit("unknown", "", -1, "committed", 1));
    }

    private void rebalance() throws Exception {
        var offer = join(request("pair", ""));
        check("first join", () -> show(offer));
        String one = offer.memberId();
        check("join with the offered id", () -> show(join(request("pair", one))));
        check("commit before sync", () -> commit("pair", one, 1, "committed", 0));
        check("sync in another generation", () -> sync("pair", one, null, 2));
        check("sync", () -> sync("pair", one, null, 1));
        check("heartbeat", () -> heartbeat("pair", one, null, 1));
        check("heartbeat in another generation", () -> heartbeat("pair", one, null, 2));
        check("heartbeat of a stranger", () -> heartbeat("pair", "stranger", null, 1));
        check("commit", () -> commit("pair", one, 1, "committed", 0));
        check("commit in another generation", () -> commit("pair", one, 2, "committed", 0));
        check("commit of a stranger", () -> commit("pair", "stranger", 1, "committed", 0));
        check("join of a stranger", () -> show(join(request("pair", "stranger"))));
        check("join with another protocol type", () -> show(join(request("pair", "").setProtocolType("other"))));

        String two = join(request("pair", "")).memberId();
        var joining = new FutureTask<>(() -> show(join(request("pair", two))));
        new Thread(joining).start();
        await(() -> !heartbeat("pair", one, null, 1).equals("NONE"));
        check("heartbeat during a rebalance", () -> heartbeat("pair", one, null, 1));
        check("commit during a rebalance", () -> commit("pair", one, 1, "committed", 0));
        check("leader rejoins", () -> show(join(request("pair", one))));
        check("follower joins", () -> joining);
        sync("pair", one, null, 2);
        check("follower without an assignment", () -> sync("pair", two, null, 2));
        check("follower rejoins unchanged", () -> show(join(request("pair", two))));
        check("leave", () -> leave("pair", two));
        check("leave again", () -> leave("pair", two));
        check("heartbeat after another left", () -> heartbeat("pair", one, null, 2));
        check("rejoin after leaving", () -> show(join(request("pair", two))));
    }

    private void staticMember() throws Exception {
        var before = join(request("fixed", "").setGroupInstanceId("i"));
        check("static join", () -> show(before));
        sync("fixed", before.memberId(), "i", 1);
        var after = join(request("fixed", "").setGroupInstanceId("i"));
        check("static restart", () -> Wire.error(after.errorCode()) + ", generation " + after.generationId()
                + ", new id " + !after.memberId().equals(before.memberId()));
        check("static sync after restart", () -> sync("fixed", after.memberId(), "i", after.generationId()));
        check("heartbeat of the replaced member", () -> heartbeat("fixed", before.memberId(), "i", 1));
        check("join of the replaced member",
                () -> show(join(request("fixed", before.memberId()).setGroupInstanceId("i"))));
    }

    private static JoinGroupRequestData request(String group, String member) {
        var request = new JoinGroupRequestData().setGroupId(group).setMemberId(member).setProtocolType("test")
                .setSessionTimeoutMs(PATIENCE_MS).setRebalanceTimeoutMs(PATIENCE_MS);
        request.protocols().add(new JoinGroupRequestData.JoinGroupRequestProtocol().setName("p"));
        return request;
    }

    private JoinGroupResponseData join(JoinGroupRequestData request) throws Exception {
        return wire.send(request, 7, JoinGroupResponseData.class);
    }

    private static String show(JoinGroupResponseData joined) {
        return joined.errorCode() != 0 ? Wire.error(joined.errorCode())
                : "generation " + joined.generationId() + ", " + joined.protocolType() + " " + joined.protocolName()
                        + ", leads " + joined.leader().equals(joined.memberId()) + ", sees " + joined.members().size();
    }

    /** The member proposes an assignment only for itself. */
    private String sync(String group, String member, String instance, int generation) throws Exception {
        var own = new SyncGroupRequestData.SyncGroupRequestAssignment().setMemberId(member)
                .setAssignment(new byte[] {7});
        var request = new SyncGroupRequestData().setGroupId(group).setMemberId(member).setGroupInstanceId(instance)
                .setGenerationId(generation).setAssignments(List.of(own));
        var response = wire.send(request, 4, SyncGroupResponseData.class);
        return Wire.error(response.errorCode()) + " " + Arrays.toString(response.assignment());
    }

    private String heartbeat(String group, String member, String instance, int generation) throws Exception {
        var request = new HeartbeatRequestData().setGroupId(group).setMemberId(member).setGroupInstanceId(instance)
                .setGenerationId(generation);
        return Wire.error(wire.send(request, 4, HeartbeatResponseData.class).errorCode());
    }

    private String leave(String group, String member) throws Exception {
        var request = new LeaveGroupRequestData().setGroupId(group)
                .setMembers(List.of(new LeaveGroupRequestData.MemberIdentity().setMemberId(member)));
        var response = wire.send(request, 4, LeaveGroupResponseData.class);
        return Wire.error(response.errorCode()) + " " + sorted(response.members(), it -> Wire.error(it.errorCode()));
    }

    private String commit(String group, String member, int generation, String topic, int partition) throws Exception {
        var offset = new OffsetCommitRequestData.OffsetCommitRequestPartition().setPartitionIndex(partition);
        var offsets = new OffsetCommitRequestData.OffsetCommitRequestTopic().setName(topic)
                .setPartitions(List.of(offset));
        var request = new OffsetCommitRequestData().setGroupId(group).setMemberId(member)
                .setGenerationIdOrMemberEpoch(generation).setTopics(List.of(offsets));
        var response = wire.send(request, 8, OffsetCommitResponseData.class);
        return Wire.error(response.topics().get(0).partitions().get(0).errorCode());
    }
}
