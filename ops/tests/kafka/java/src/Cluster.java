import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;

/** The rest of the admin client. */
final class Cluster extends Suite {
    private final TopicPartition partition = new TopicPartition("administered", 0);
    private final TopicPartition absent = new TopicPartition("absent", 0);

    Cluster(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create(partition.topic(), 1);
        fill(partition, 1);
        brokers();
        security();
    }

    private void brokers() throws Exception {
        var cluster = admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true));
        Node node = node();
        check("describe", () -> cluster.nodes().get().size() + " broker, advertised "
                + broker.equals(node.host() + ":" + node.port())
                + ", controller " + node.equals(cluster.controller().get()) + ", id " + !cluster.clusterId().get().isEmpty());
        check("authorized operations",
                () -> cluster.authorizedOperations().thenApply(it -> it == null ? "none" : new TreeSet<>(it)));
        check("log directories", () -> {
            var dirs = admin.describeLogDirs(List.of(node.id())).allDescriptions().get().get(node.id());
            return sorted(dirs.values(), dir -> {
                ReplicaInfo replica = dir.replicaInfos().get(partition);
                return "error " + dir.error() + ", has a size " + (replica.size() > 0) + ", lag " + replica.offsetLag()
                        + ", future " + replica.isFuture() + ", has a capacity " + dir.totalBytes().isPresent();
            });
        });
        String own = admin.describeLogDirs(List.of(node.id())).allDescriptions().get().get(node.id())
                .keySet().iterator().next();
        for (TopicPartition of : List.of(partition, absent)) {
            var replica = new TopicPartitionReplica(of.topic(), of.partition(), node.id());
            check("move " + of + " to its directory", () -> admin.alterReplicaLogDirs(Map.of(replica, own)).all());
        }
        check("move to another directory", () -> admin.alterReplicaLogDirs(
                Map.of(new TopicPartitionReplica(partition.topic(), 0, node.id()), "/absent")).all());
        for (ElectionType type : ElectionType.values()) {
            for (TopicPartition of : List.of(partition, absent)) {
                check(type + " election of " + of,
                        () -> sorted(admin.electLeaders(type, Set.of(of)).partitions().get().values(),
                        it -> it.map(error -> error.getClass().getSimpleName()).orElse("elected")));
            }
        }
        check("election of all partitions", () -> admin.electLeaders(ElectionType.PREFERRED, null).partitions());
        check("list reassignments", () -> admin.listPartitionReassignments().reassignments());
        check("list reassignments of a partition",
                () -> admin.listPartitionReassignments(Set.of(partition)).reassignments());
        check("reassign", () -> admin.alterPartitionReassignments(
                Map.of(partition, Optional.of(new NewPartitionReassignment(List.of(node.id()))))).all());
        reassignments(node.id());
        check("features",
                () -> new TreeSet<>(admin.describeFeatures().featureMetadata().get().finalizedFeatures().keySet()));
        check("metadata quorum", () -> admin.describeMetadataQuorum().quorumInfo().get().voters().size());
        check("producers",
                () -> admin.describeProducers(List.of(partition)).all().get().get(partition).activeProducers().size());
    }

    private void reassignments(int id) throws Exception {
        check("reassign to an unknown broker", () -> reassign(partition, List.of(9)));
        check("reassign to one broker twice", () -> reassign(partition, List.of(id, id)));
        check("reassign to a negative id", () -> reassign(partition, List.of(-1)));
        check("reassign an unknown topic", () -> reassign(absent, List.of(id)));
        check("reassign an unknown partition", () -> reassign(new TopicPartition(partition.topic(), 1), List.of(id)));
        check("cancel no reassignment", () -> admin.alterPartitionReassignments(Map.of(partition, Optional.empty())).all());
        check("reassign with the same factor", () -> admin.alterPartitionReassignments(
                Map.of(partition, Optional.of(new NewPartitionReassignment(List.of(id)))),
                new AlterPartitionReassignmentsOptions().allowReplicationFactorChange(false)).all());
        check("one refusal leaves the other partitions", () -> {
            var target = Optional.of(new NewPartitionReassignment(List.of(id)));
            return admin.alterPartitionReassignments(Map.of(partition, target, absent, target)).values().get(partition);
        });
    }

    private KafkaFuture<Void> reassign(TopicPartition moved, List<Integer> to) {
        return admin.alterPartitionReassignments(Map.of(moved, Optional.of(new NewPartitionReassignment(to)))).all();
    }

    private void security() {
        var acl = new AclBinding(new ResourcePattern(ResourceType.TOPIC, "t", PatternType.LITERAL),
                new AccessControlEntry("User:u", "*", AclOperation.READ, AclPermissionType.ALLOW));
        check("list ACLs", () -> admin.describeAcls(AclBindingFilter.ANY).values());
        check("create an ACL", () -> admin.createAcls(List.of(acl)).all());
        check("delete ACLs", () -> admin.deleteAcls(List.of(AclBindingFilter.ANY)).all());
        check("list quotas", () -> admin.describeClientQuotas(ClientQuotaFilter.all()).entities());
        check("set a quota", () -> admin.alterClientQuotas(List.of(new ClientQuotaAlteration(
                new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, "u")),
                List.of(new ClientQuotaAlteration.Op("producer_byte_rate", 1e6))))).all());
        check("list SCRAM users", () -> admin.describeUserScramCredentials().all());
        check("describe an unknown SCRAM user",
                () -> admin.describeUserScramCredentials(List.of("u")).description("u"));
        check("create a SCRAM user", () -> admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(
                "u", new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), "password"))).all());
        check("list delegation tokens", () -> admin.describeDelegationToken().delegationTokens());
        check("create a delegation token", () -> admin.createDelegationToken().delegationToken());
        check("renew a delegation token", () -> admin.renewDelegationToken(new byte[1]).expiryTimestamp());
        check("expire a delegation token", () -> admin.expireDelegationToken(new byte[1]).expiryTimestamp());
    }
}
