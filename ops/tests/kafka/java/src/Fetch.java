import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.*;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.record.internal.MemoryRecords;

/** Fetch, ListOffsets and DeleteRecords. */
final class Fetch extends Suite {
    private final TopicPartition full = new TopicPartition("fetched", 0);
    private final TopicPartition empty = new TopicPartition("fetched", 1);

    Fetch(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        create(full.topic(), 2, "retention.ms=-1");
        fill(full, 1000, 3000, 2000, 5000, 5000, 4000);
        fetches();
        epochs();
        largeRecord();
        offsets();
        deletions();
    }

    private void fetches() {
        for (long offset : new long[] {0, 4, 6, 7, -1}) {
            check("from offset " + offset, () -> raw(Wire.fetchRequest(full, offset)));
        }
        check("empty partition", () -> raw(Wire.fetchRequest(empty, 0).setMinBytes(1).setMaxWaitMs(50)));
        check("read committed", () -> read(full, 6, "isolation.level=read_committed").size());
        check("unknown topic", () -> raw(Wire.fetchRequest(new TopicPartition("absent", 0), 0)));
        check("unknown partition", () -> raw(Wire.fetchRequest(new TopicPartition(full.topic(), 2), 0)));
        check("by topic id", () -> byId(describe(full.topic()).topicId()));
        check("by unknown topic id", () -> byId(new Uuid(7, 7)));
        check("opens a session", () -> wire.fetch(Wire.fetchRequest(full, 0).setSessionEpoch(0)).sessionId() != 0);
        check("in an unknown session", () -> raw(Wire.fetchRequest(full, 0).setSessionId(7).setSessionEpoch(1)));
        check("records have a leader epoch", () -> read(full, 1).get(0).leaderEpoch().isPresent());
        for (String reset : List.of("none", "earliest")) {
            check("beyond the end, auto.offset.reset=" + reset, () -> {
                try (var consumer = consumer("auto.offset.reset=" + reset)) {
                    consumer.assign(List.of(full));
                    consumer.seek(full, 100);
                    return poll(consumer, 1).get(0).offset();
                }
            });
        }
    }

    private void epochs() {
        check("leader epoch of a new topic", () -> {
            var topic = new MetadataRequestData.MetadataRequestTopic().setName(full.topic());
            var response = wire.send(new MetadataRequestData().setTopics(List.of(topic)), 12, MetadataResponseData.class);
            return response.topics().iterator().next().partitions().get(0).leaderEpoch();
        });
        for (int epoch : new int[] {-1, 0}) {
            check("end of leader epoch " + epoch, () -> {
                var partition = new OffsetForLeaderEpochRequestData.OffsetForLeaderPartition().setLeaderEpoch(epoch);
                var request = new OffsetForLeaderEpochRequestData().setReplicaId(-1);
                request.topics().add(new OffsetForLeaderEpochRequestData.OffsetForLeaderTopic()
                        .setTopic(full.topic()).setPartitions(List.of(partition.setCurrentLeaderEpoch(0))));
                var response = wire.send(request, 4, OffsetForLeaderEpochResponseData.class);
                var found = response.topics().iterator().next().partitions().get(0);
                return Wire.error(found.errorCode()) + ", epoch " + found.leaderEpoch() + " to " + found.endOffset();
            });
        }
        check("position beyond the end of its epoch", () -> {
            try (var consumer = consumer("auto.offset.reset=none")) {
                consumer.assign(List.of(full));
                // Only a consumer that knows the leader validates its position.
                consumer.seek(full, 0);
                poll(consumer, 6);
                consumer.seek(full, new OffsetAndMetadata(100, Optional.of(0), ""));
                return poll(consumer, 1).size();
            }
        });
        check("from a rack without a replica", () -> read(full, 6, "client.rack=elsewhere").size());
    }

    private void largeRecord() throws Exception {
        var large = create("large", 1);
        try (var producer = producer()) {
            for (int size : new int[] {10, 500_000, 20}) {
                producer.send(new ProducerRecord<>(large.topic(), "x".repeat(size))).get();
            }
        }
        for (String limit : List.of("max.partition.fetch.bytes=1000", "fetch.max.bytes=1000", "fetch.max.bytes=0")) {
            check("large record with " + limit,
                    () -> read(large, 3, limit).stream().map(it -> it.value().length()).toList());
        }
    }

    private void offsets() {
        var specs = new TreeMap<>(Map.of(
                "earliest", OffsetSpec.earliest(), "latest", OffsetSpec.latest(),
                "highest timestamp", OffsetSpec.maxTimestamp(), "earliest local", OffsetSpec.earliestLocal(),
                "latest tiered", OffsetSpec.latestTiered(), "time 0", OffsetSpec.forTimestamp(0)));
        specs.forEach((name, spec) -> {
            check("offset " + name, () -> offset(full, spec));
            check("offset " + name + " of an empty partition", () -> offset(empty, spec));
        });
        for (long time : new long[] {1500, 2000, 3001, 5000, 5001}) {
            check("offset time " + time, () -> offset(full, OffsetSpec.forTimestamp(time)));
        }
        check("offset of an unknown topic", () -> {
            var topic = new ListOffsetsRequestData.ListOffsetsTopic().setName("absent")
                    .setPartitions(List.of(new ListOffsetsRequestData.ListOffsetsPartition().setTimestamp(-1)));
            var request = new ListOffsetsRequestData().setReplicaId(-1).setTopics(List.of(topic));
            var response = wire.send(request, 5, ListOffsetsResponseData.class);
            return Wire.error(response.topics().get(0).partitions().get(0).errorCode());
        });
    }

    private void deletions() {
        for (long before : new long[] {0, 2, 1, 7, -2}) {
            check("delete records before " + before, () -> deleteRecords(full, before));
        }
        check("deleted offset", () -> raw(Wire.fetchRequest(full, 1)));
        check("first kept offset", () -> raw(Wire.fetchRequest(full, 2)));
        check("offset earliest after deletion", () -> offset(full, OffsetSpec.earliest()));
        check("offset time 0 after deletion", () -> offset(full, OffsetSpec.forTimestamp(0)));
        check("delete all records", () -> deleteRecords(full, -1));
        check("end after deletion", () -> raw(Wire.fetchRequest(full, 6)));
    }

    private String offset(TopicPartition of, OffsetSpec spec) throws Exception {
        var found = admin.listOffsets(Map.of(of, spec)).all().get().get(of);
        return found.offset() + " at " + found.timestamp();
    }

    private String byId(Uuid id) throws Exception {
        var request = Wire.fetchRequest(full, 0);
        request.topics().get(0).setTopic("").setTopicId(id);
        return raw(request);
    }

    private String raw(FetchRequestData request) throws Exception {
        var response = wire.fetch(request);
        if (response.errorCode() != 0) {
            return Wire.error(response.errorCode());
        }
        var answer = response.responses().get(0).partitions().get(0);
        if (answer.errorCode() != 0) {
            return Wire.error(answer.errorCode());
        }
        var offsets = new ArrayList<Long>();
        ((MemoryRecords) answer.records()).records().forEach(record -> offsets.add(record.offset()));
        return offsets + ", log " + answer.logStartOffset() + " to " + answer.highWatermark() + ", stable "
                + answer.lastStableOffset();
    }
}
