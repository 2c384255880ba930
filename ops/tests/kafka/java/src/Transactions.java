import java.util.*;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.*;
import org.apache.kafka.common.errors.RetriableException;

/** Transactions, through the producer and as single requests, before and after KIP-890. */
final class Transactions extends Suite {
    private static final String COMMITTED = "isolation.level=read_committed";
    private final TopicPartition first = new TopicPartition("atomic", 0);
    private final TopicPartition second = new TopicPartition("atomic", 1);
    private final TopicPartition absent = new TopicPartition("atomic", 2);

    Transactions(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create(first.topic(), 2);
        outcomes();
        fencing();
        epochs();
        requests();
        offsets();
        renewals();
        timeouts();
    }

    private KafkaProducer<String, String> started(String id) {
        var producer = producer("transactional.id=" + id, "retry.backoff.ms=10");
        producer.initTransactions();
        return producer;
    }

    private void begin(Producer<String, String> producer, String value) throws Exception {
        producer.beginTransaction();
        for (TopicPartition to : List.of(first, second)) {
            producer.send(new ProducerRecord<>(to.topic(), to.partition(), null, value)).get();
        }
    }

    private List<String> values(TopicPartition from, int count, String... settings) throws Exception {
        return read(from, count, settings).stream().map(it -> it.offset() + "=" + it.value()).toList();
    }

    private long end(IsolationLevel level) throws Exception {
        var ends = admin.listOffsets(Map.of(first, OffsetSpec.latest()), new ListOffsetsOptions(level));
        return ends.partitionResult(first).get().offset();
    }

    private TransactionDescription description(String id) throws Exception {
        return admin.describeTransactions(List.of(id)).description(id).get();
    }

    private void outcomes() throws Exception {
        try (var producer = started("outcomes"); var consumer = consumer("group.id=copier")) {
            var group = consumer.groupMetadata();
            check("new id", () -> description("outcomes").state());
            begin(producer, "kept");
            producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(1, "note")), group);
            producer.commitTransaction();
            begin(producer, "dropped");
            check("open", () -> {
                var it = description("outcomes");
                return it.state() + " " + sorted(it.topicPartitions(), Object::toString) + ", timeout "
                        + it.transactionTimeoutMs() + ", has a start " + it.transactionStartTimeMs().isPresent();
            });
            check("ends while open",
                    () -> end(IsolationLevel.READ_COMMITTED) + " " + end(IsolationLevel.READ_UNCOMMITTED));
            check("start of the open one", () -> sorted(
                    admin.describeProducers(List.of(first)).partitionResult(first).get().activeProducers(),
                    ProducerState::currentTransactionStartOffset));
            long id = description("outcomes").producerId();
            for (TransactionState state : List.of(TransactionState.ONGOING, TransactionState.EMPTY)) {
                var filter = new ListTransactionsOptions().filterProducerIds(List.of(id)).filterStates(List.of(state));
                check("list " + state, () -> listed(filter));
            }
            check("list older ones", () -> listed(new ListTransactionsOptions().filterProducerIds(List.of(id))
                    .filterOnDuration(3_600_000)));
            check("list by pattern", () -> listed(new ListTransactionsOptions().filterOnTransactionalIdPattern("out.*")));
            producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(2)), group);
            producer.abortTransaction();
            begin(producer, "last");
            producer.commitTransaction();
        }
        check("read committed", () -> values(first, 2, COMMITTED) + " " + values(second, 2, COMMITTED));
        check("read uncommitted", () -> values(first, 3));
        check("committed offset", () -> {
            try (var consumer = consumer("group.id=copier")) {
                var committed = consumer.committed(Set.of(first)).get(first);
                return committed.offset() + " " + committed.metadata();
            }
        });
        check("describe an unknown id", () -> description("unknown"));
    }

    private List<String> listed(ListTransactionsOptions filter) throws Exception {
        return sorted(admin.listTransactions(filter).all().get(), TransactionListing::transactionalId);
    }

    private void fencing() throws Exception {
        try (var old = started("fenced")) {
            begin(old, "fenced");
            try (var next = started("fenced")) {
                check("commit after a replacement", () -> {
                    old.commitTransaction();
                    return null;
                });
                begin(next, "replaced");
                check("fence by an administrator", () -> admin.fenceProducers(List.of("fenced")).all());
                check("send after fencing", () -> next.send(new ProducerRecord<>(first.topic(), 0, null, "late")));
            }
        }
        check("ends after fencing", () -> end(IsolationLevel.READ_COMMITTED) + " " + end(IsolationLevel.READ_UNCOMMITTED));
    }

    /** A producer that sends single requests. */
    private final class Sender {
        final String id;
        long producer = -1;
        short epoch = -1;

        Sender(String id) {
            this.id = id;
        }

        Sender with(long producerChange, int epochChange) {
            var other = new Sender(id);
            other.producer = producer + producerChange;
            other.epoch = (short) (epoch + epochChange);
            return other;
        }

        String init(int version, int timeout) throws Exception {
            var request = new InitProducerIdRequestData().setTransactionalId(id).setTransactionTimeoutMs(timeout)
                    .setProducerId(producer).setProducerEpoch(epoch);
            return settled(() -> {
                var response = wire.send(request, version, InitProducerIdResponseData.class);
                if (response.errorCode() == 0) {
                    producer = response.producerId();
                    epoch = response.producerEpoch();
                }
                return response.errorCode();
            }) + " " + epoch;
        }

        List<Short> addOnce(int version, TopicPartition... partitions) throws Exception {
            var topics = new AddPartitionsToTxnRequestData.AddPartitionsToTxnTopicCollection();
            topics.add(new AddPartitionsToTxnRequestData.AddPartitionsToTxnTopic().setName(first.topic())
                    .setPartitions(Arrays.stream(partitions).map(TopicPartition::partition).toList()));
            var request = new AddPartitionsToTxnRequestData().setV3AndBelowTransactionalId(id)
                    .setV3AndBelowProducerId(producer).setV3AndBelowProducerEpoch(epoch).setV3AndBelowTopics(topics);
            var results = wire.send(request, version, AddPartitionsToTxnResponseData.class)
                    .resultsByTopicV3AndBelow().find(first.topic()).resultsByPartition();
            return Arrays.stream(partitions).map(it -> results.find(it.partition()).partitionErrorCode()).toList();
        }

        String add(int version) throws Exception {
            return settled(() -> addOnce(version, first).get(0));
        }

        String addGroup(int version, String group) throws Exception {
            var request = new AddOffsetsToTxnRequestData().setTransactionalId(id).setProducerId(producer)
                    .setProducerEpoch(epoch).setGroupId(group);
            return settled(() -> wire.send(request, version, AddOffsetsToTxnResponseData.class).errorCode());
        }

        String commitOffset(int version, String group, int generation, String member, long offset) throws Exception {
            var partition = new TxnOffsetCommitRequestData.TxnOffsetCommitRequestPartition().setCommittedOffset(offset);
            var topic = new TxnOffsetCommitRequestData.TxnOffsetCommitRequestTopic().setName(first.topic())
                    .setPartitions(List.of(partition));
            var request = new TxnOffsetCommitRequestData().setTransactionalId(id).setProducerId(producer)
                    .setProducerEpoch(epoch).setGroupId(group).setGenerationIdOrMemberEpoch(generation)
                    .setMemberId(member).setTopics(List.of(topic));
            return settled(() -> wire.send(request, version, TxnOffsetCommitResponseData.class)
                    .topics().get(0).partitions().get(0).errorCode());
        }

        String end(int version, boolean commits) throws Exception {
            var request = new EndTxnRequestData().setTransactionalId(id).setProducerId(producer)
                    .setProducerEpoch(epoch).setCommitted(commits);
            return settled(() -> {
                var response = wire.send(request, version, EndTxnResponseData.class);
                if (response.errorCode() == 0 && version >= 5) {
                    producer = response.producerId();
                    epoch = response.producerEpoch();
                }
                return response.errorCode();
            });
        }

        String renew(boolean commits) throws Exception {
            return end(5, commits) + " " + epoch;
        }

        String send(int version, TopicPartition to, String value) throws Exception {
            var record = new SimpleRecord(System.currentTimeMillis(), value.getBytes());
            return settled(() -> {
                var data = new ProduceRequestData.PartitionProduceData().setIndex(to.partition())
                        .setRecords(MemoryRecords.withTransactionalRecords(Compression.NONE, producer, epoch, 0, record));
                var request = new ProduceRequestData().setTransactionalId(id).setAcks((short) -1).setTimeoutMs(PATIENCE_MS);
                request.topicData().add(new ProduceRequestData.TopicProduceData().setName(to.topic())
                        .setPartitionData(List.of(data)));
                return wire.send(request, version, ProduceResponseData.class)
                        .responses().iterator().next().partitionResponses().get(0).errorCode();
            });
        }
    }

    /** Repeats a request while a client would. */
    private static String settled(Callable<Short> request) throws Exception {
        var code = new short[1];
        await(() -> !(Errors.forCode(code[0] = request.call()).exception() instanceof RetriableException));
        return Wire.error(code[0]);
    }

    private void epochs() throws Exception {
        for (int timeout : new int[] {-1, 0, 900_000, 900_001}) {
            check("timeout of " + timeout, () -> new Sender("limits").init(4, timeout));
        }
        check("empty id", () -> new Sender("").init(4, 1000));
        check("id without an epoch", () -> new Sender("limits").with(5, 0).init(4, 1000));
        var sender = new Sender("epochs");
        check("first epoch", () -> sender.init(0, PATIENCE_MS));
        check("next epoch", () -> sender.init(4, PATIENCE_MS));
        check("next epoch again", () -> sender.with(0, -1).init(4, PATIENCE_MS));
        check("next epoch of another producer", () -> sender.with(1000, 0).init(4, PATIENCE_MS));
        check("next epoch of an unknown id", () -> new Sender("forgotten").with(1000, 4).init(4, PATIENCE_MS));
        check("replacement", () -> new Sender("epochs").init(4, PATIENCE_MS));
        for (int version : new int[] {3, 4}) {
            check("next epoch after a replacement, version " + version, () -> sender.init(version, PATIENCE_MS));
        }
        var slow = new Sender("slow");
        slow.init(4, 100);
        slow.add(3);
        await(() -> description("slow").state() == TransactionState.COMPLETE_ABORT);
        check("commit after the timeout", () -> slow.end(3, true));
        check("add after the timeout", () -> slow.add(3));
    }

    private void requests() throws Exception {
        var sender = new Sender("requests");
        check("add with an unknown id", () -> sender.add(3));
        check("end with an unknown id", () -> sender.end(3, true));
        sender.init(4, PATIENCE_MS);
        sender.init(4, PATIENCE_MS);
        check("end before any transaction", () -> sender.end(3, true) + " " + sender.end(3, false));
        check("add an unknown partition", () -> sender.addOnce(3, first, absent).stream().map(Wire::error).toList());
        check("add as another producer", () -> sender.with(1000, 0).add(3));
        for (int version = 0; version <= 3; version++) {
            int v = version;
            Sender old = sender.with(0, -1);
            check("old epoch, version " + v, () -> old.add(v) + " " + old.addGroup(v, "g") + " " + old.end(v, true));
            check("repeated requests, version " + v, () -> String.join(" ", sender.add(v), sender.add(v),
                    sender.end(v, v < 2), sender.end(v, v < 2), sender.end(v, v >= 2)));
        }
    }

    private String fetchOffset(String group, boolean isStable) throws Exception {
        var topic = new OffsetFetchRequestData.OffsetFetchRequestTopic().setName(first.topic())
                .setPartitionIndexes(List.of(0));
        var request = new OffsetFetchRequestData().setGroupId(group).setRequireStable(isStable).setTopics(List.of(topic));
        var partition = wire.send(request, 7, OffsetFetchResponseData.class).topics().get(0).partitions().get(0);
        return Wire.error(partition.errorCode()) + " " + partition.committedOffset();
    }

    private void offsets() throws Exception {
        var sender = new Sender("offsets");
        sender.init(4, PATIENCE_MS);
        sender.init(4, PATIENCE_MS);
        check("offset outside a transaction", () -> sender.commitOffset(3, "pending", -1, "", 1));
        for (int version = 0; version <= 4; version++) {
            int v = version;
            check("pending offset, version " + v, () -> String.join(", ", sender.addGroup(v, "pending"),
                    sender.commitOffset(v, "pending", -1, "", v), fetchOffset("pending", true),
                    fetchOffset("pending", false), sender.end(v, v != 2)));
            await(() -> fetchOffset("pending", true).startsWith("NONE"));
            check("final offset, version " + v, () -> fetchOffset("pending", true));
        }
        try (var consumer = consumer("group.id=members")) {
            consumer.subscribe(List.of(first.topic()));
            poll(consumer, 1);
            int generation = consumer.groupMetadata().generationId();
            String member = consumer.groupMetadata().memberId();
            sender.addGroup(3, "members");
            check("offset of a member", () -> sender.commitOffset(3, "members", generation, member, 1));
            check("offset without a member", () -> sender.commitOffset(3, "members", -1, "", 1));
            check("offset of another generation", () -> sender.commitOffset(3, "members", generation + 1, member, 1));
            check("offset of an unknown member", () -> sender.commitOffset(3, "members", generation, "other", 1));
            check("offset of an old epoch", () -> sender.with(0, -1).commitOffset(3, "members", generation, member, 1));
        }
        check("offset of a member of an unknown group", () -> sender.commitOffset(3, "nobody", 1, "other", 1));
    }

    /** Each transaction has its own epoch. */
    private void renewals() throws Exception {
        var to = create("renewed", 1);
        var sender = new Sender("renewals");
        check("renew with an unknown id", () -> sender.with(1000, 1).renew(false));
        check("send with an unknown id", () -> sender.with(1000, 1).send(12, to, "unknown"));
        sender.init(4, PATIENCE_MS);
        check("renew by an empty commit", () -> sender.renew(true));
        check("renew by an empty abort", () -> sender.renew(false));
        for (boolean commits : new boolean[] {true, false}) {
            String outcome = commits ? "commit" : "abort";
            Sender old = sender.with(0, 0);
            check("renew by " + outcome, () -> String.join(", ", sender.send(12, to, outcome), sender.renew(commits)));
            check("repeat the " + outcome, () -> old.with(0, 0).renew(commits));
            check("contradict the " + outcome, () -> old.with(0, 0).renew(!commits));
            check("late batch after the " + outcome, () -> old.send(12, to, "late"));
            check("empty commit after the " + outcome, () -> sender.renew(true));
            check("offset begins a transaction after the " + outcome, () -> String.join(", ",
                    sender.commitOffset(5, "renewed", -1, "", 5), description(sender.id).state().toString()));
            check("late requests after the " + outcome, () -> String.join(", ", old.send(12, to, "late"),
                    old.commitOffset(5, "renewed", -1, "", 9), old.renew(true), old.renew(false)));
            sender.renew(true);
            check("empty abort after the " + outcome, () -> sender.renew(false));
        }
        check("described epoch", () -> description(sender.id).producerEpoch() - sender.epoch);
        check("renew as another producer", () -> sender.with(1000, 0).renew(false));
        check("renew from a future epoch", () -> sender.with(0, 1).renew(false));
        check("next epoch after a lost renewal", () -> sender.with(0, -1).init(4, PATIENCE_MS));
        sender.send(12, to, "replaced");
        var next = new Sender(sender.id);
        next.init(4, PATIENCE_MS);
        check("renew after a replacement", () -> sender.renew(true) + ", " + sender.renew(false));
        next.send(12, to, "last");
        next.renew(true);
        check("records of renewed producers", () -> values(to, 2, COMMITTED));
        check("offset of renewed producers", () -> fetchOffset("renewed", true));
    }

    private void timeouts() throws Exception {
        var to = create("overdue", 1);
        var slow = new Sender("overdue");
        slow.init(4, 100);
        slow.send(12, to, "slow");
        await(() -> description(slow.id).state() == TransactionState.COMPLETE_ABORT);
        check("send after the timeout", () -> slow.send(12, second, "slow"));
        check("renew by commit after the timeout", () -> slow.renew(true));
        check("renew by abort after the timeout", () -> slow.renew(false));
    }
}
