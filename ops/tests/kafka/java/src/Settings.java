import static org.apache.kafka.clients.admin.AlterConfigOp.OpType.*;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.*;

final class Settings extends Suite {
    /** Each topic setting, a valid value, and invalid ones. */
    private static final String VALUES = """
            cleanup.policy delete shred
            compression.gzip.level 9 0 10
            compression.lz4.level 17 0 18
            compression.type zstd none GZIP
            compression.zstd.level -5 23
            delete.retention.ms 0 -1
            errors.deadletterqueue.group.enable true 1
            file.delete.delay.ms 0 -1
            flush.messages 1 0
            flush.ms 0 -1
            follower.replication.throttled.replicas 0:1,1:1 0 a:b
            index.interval.bytes 0 -1 2147483648
            leader.replication.throttled.replicas * *,0:1
            local.retention.bytes 1000 -3
            local.retention.ms 1000 -3
            max.compaction.lag.ms 9000 0
            max.decompressed.message.bytes 50000000 500000 0 2147483640
            max.message.bytes 500000 -1 1.5
            message.timestamp.after.max.ms 0 -1
            message.timestamp.before.max.ms 0 -1
            message.timestamp.type LogAppendTime logappendtime
            min.cleanable.dirty.ratio 0.25 1.5 half
            min.compaction.lag.ms 1000 -1
            min.insync.replicas 2 0
            preallocate TRUE yes
            remote.copy.lag.bytes 0 -2
            remote.copy.lag.ms 10 -2
            remote.log.copy.disable true 0
            remote.log.delete.on.disable false true 0
            remote.storage.enable false true
            retention.bytes 123456789 1GB
            retention.ms 123456789 -2 9223372036854775808
            segment.bytes 1048576 1048575 2147483648
            segment.index.bytes 4 3
            segment.jitter.ms 10 -1
            segment.ms 1234567 0
            unclean.leader.election.enable false true maybe
            """;
    private static final String THROTTLED = "leader.replication.throttled.replicas";

    Settings(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        everySetting();
        changes();
        brokerSettings();
    }

    private void everySetting() throws Exception {
        create("set", 2);
        create("unset", 1);
        Config defaults = settings("set");
        var rows = VALUES.lines().map(line -> List.of(line.split(" "))).toList();
        var tested = rows.stream().map(row -> row.get(0)).toList();
        check("without a scenario",
                () -> defaults.entries().stream().map(ConfigEntry::name).filter(it -> !tested.contains(it)).toList());
        for (var row : rows) {
            String name = row.get(0);
            check(name + " default", () -> show(defaults.get(name)) + " " + defaults.get(name).type());
            check(name + " set to " + row.get(1), () -> change(SET, name, row.get(1)));
            for (String invalid : row.subList(2, row.size())) {
                check(name + " set to " + invalid, () -> alter("unset", SET, name, invalid));
            }
        }
        check("all at creation", () -> {
            var all = pairs(rows.stream().map(row -> row.get(0) + "=" + row.get(1)).toArray(String[]::new));
            admin.createTopics(List.of(new NewTopic("set-at-once", 1, (short) 1).configs(all))).all().get();
            settle();
            return settings("set-at-once").equals(settings("set"));
        });
    }

    private void changes() throws Exception {
        for (String setting : List.of("no.such.setting=1", "retention.ms=soon", "retention.ms=",
                "cleanup.policy=compact", "cleanup.policy=compact,delete", "cleanup.policy=", "retention.ms=0",
                "retention.bytes=0", "retention.bytes=-5", "segment.ms=1", "retention.ms= 5000 ")) {
            check("create with '" + setting + "'", () -> {
                String topic = create("with" + setting.hashCode(), 1, setting).topic();
                return show(settings(topic).get(setting.split("=")[0]));
            });
        }
        check("minimum compaction lag above the maximum", () -> change(SET, "min.compaction.lag.ms", "9001"));
        check("set an unknown setting", () -> alter("set", SET, "no.such.setting", "1"));
        check("set to null", () -> alter("set", SET, "retention.ms", null));
        check("set to unlimited", () -> change(SET, "retention.ms", "-1"));
        check("delete", () -> change(DELETE, "segment.ms", null));
        check("delete what is not set", () -> change(DELETE, "segment.ms", null));
        check("delete a list", () -> change(DELETE, THROTTLED, null));
        check("append", () -> change(APPEND, THROTTLED, "0:1,1:1"));
        check("append what is there", () -> change(APPEND, THROTTLED, "1:1,2:1"));
        check("subtract", () -> change(SUBTRACT, THROTTLED, "0:1,7:7"));
        check("append to a number", () -> change(APPEND, "retention.ms", "1"));
        check("append compaction", () -> alter("set", APPEND, "cleanup.policy", "compact"));
        check("validate only", () -> {
            var change = new AlterConfigOp(new ConfigEntry("flush.ms", "77"), SET);
            var options = new AlterConfigsOptions().validateOnly(true);
            admin.incrementalAlterConfigs(Map.of(resource("set"), List.of(change)), options).all().get();
            settle();
            return show(settings("set").get("flush.ms"));
        });
        check("one setting twice", () -> {
            var change = new AlterConfigOp(new ConfigEntry("flush.ms", "77"), SET);
            return admin.incrementalAlterConfigs(Map.of(resource("unset"), List.of(change, change))).all();
        });
        check("first synonym", () -> {
            var options = new DescribeConfigsOptions().includeSynonyms(true);
            var found = admin.describeConfigs(List.of(resource("set")), options).all().get().get(resource("set"));
            return found.get("flush.ms").synonyms().stream().limit(1).toList();
        });
        check("AlterConfigs replaces all", () -> {
            var topic = new AlterConfigsRequestData.AlterConfigsResource()
                    .setResourceType(ConfigResource.Type.TOPIC.id()).setResourceName("set");
            topic.configs().add(new AlterConfigsRequestData.AlterableConfig().setName("flush.ms").setValue("5"));
            var request = new AlterConfigsRequestData();
            request.resources().add(topic);
            short code = wire.send(request, 1, AlterConfigsResponseData.class).responses().get(0).errorCode();
            settle();
            return Wire.error(code) + " " + settings("set").entries().stream()
                    .filter(it -> it.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG)
                    .map(ConfigEntry::name).sorted().toList();
        });
        check("describe an unknown topic", () -> settings("absent"));
        check("alter an unknown topic", () -> alter("absent", SET, "retention.ms", "1"));
    }

    private void brokerSettings() throws Exception {
        var node = new ConfigResource(ConfigResource.Type.BROKER, node().idString());
        Config found = admin.describeConfigs(List.of(node)).all().get().get(node);
        // Those that clients and frameworks read.
        for (String name : List.of("auto.create.topics.enable", "num.partitions", "default.replication.factor",
                "message.max.bytes", "log.cleanup.policy", "log.message.timestamp.type", "delete.topic.enable",
                "group.consumer.session.timeout.ms", "group.consumer.heartbeat.interval.ms",
                "group.min.session.timeout.ms", "group.max.session.timeout.ms", "offsets.retention.minutes",
                "min.insync.replicas", "log.retention.bytes", "log.retention.hours", "compression.type",
                "log.cleaner.delete.retention.ms", "unclean.leader.election.enable", "transaction.max.timeout.ms",
                "offsets.topic.num.partitions", "offsets.topic.replication.factor")) {
            check("broker " + name, () -> found.get(name) == null ? "absent" : found.get(name).value());
        }
        check("broker listeners", () -> found.get("listeners").value().startsWith("PLAINTEXT://" + broker));
        check("broker log.dirs", () -> admin.describeLogDirs(List.of(node().id())).allDescriptions().get()
                .get(node().id()).keySet().stream().map(it -> it.endsWith(found.get("log.dirs").value())).toList());
        check("settings of another broker", () -> {
            var other = new DescribeConfigsRequestData.DescribeConfigsResource()
                    .setResourceType(ConfigResource.Type.BROKER.id()).setResourceName("9");
            var request = new DescribeConfigsRequestData().setResources(List.of(other));
            return Wire.error(wire.send(request, 4, DescribeConfigsResponseData.class).results().get(0).errorCode());
        });
        check("broker alter", () -> {
            var change = new AlterConfigOp(new ConfigEntry("log.cleaner.backoff.ms", "16000"), SET);
            return admin.incrementalAlterConfigs(Map.of(node, List.of(change))).all();
        });
    }

    private String change(AlterConfigOp.OpType how, String name, String value) throws Exception {
        alter("set", how, name, value).get();
        settle();
        return show(settings("set").get(name));
    }

    private static String show(ConfigEntry entry) {
        return entry == null ? "absent" : "'" + entry.value() + "' " + entry.source();
    }
}
