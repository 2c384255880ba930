import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Groups with {@code group.protocol=consumer}: assignors, patterns, and the migration of a running group. */
final class ConsumerGroups extends Groups {
    private final Map<TopicPartition, String> owners = new ConcurrentHashMap<>();
    private final Queue<String> faults = new ConcurrentLinkedQueue<>();

    ConsumerGroups(String broker) {
        super(broker, "consumers", "consumer", "-848");
    }

    @Override
    void ownScenarios() throws Exception {
        create("rolled", 6);
        check("unknown assignor", () -> consume("odd", "group.remote.assignor=odd"));
        patterns();
        for (String assignor : List.of("uniform", "range")) {
            String[] settings = {"group.protocol=consumer", "group.remote.assignor=" + assignor};
            check("two members with " + assignor, () -> roll(assignor, List.<String[]>of(settings, settings)));
        }
        for (Class<?> strategy : List.of(RangeAssignor.class, CooperativeStickyAssignor.class)) {
            String[] old = {"partition.assignment.strategy=" + strategy.getName(), "heartbeat.interval.ms=100"};
            String[] modern = {"group.protocol=consumer"};
            check("migration from and to " + strategy.getSimpleName(),
                    () -> roll(strategy.getSimpleName(), List.of(old, old, modern, modern, old, old)));
        }
        check("share consumer", () -> {
            var settings = Map.<String, Object>of("bootstrap.servers", broker, "group.id", "shared");
            try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of("rolled"));
                await(() -> consumer.poll(Duration.ofMillis(50)) != null
                        && !listed("shared", new ListGroupsOptions()).isEmpty());
                return "joins";
            }
        });
        check("describe a share group", () -> admin.describeShareGroups(List.of("absent")).all());
    }

    private void patterns() throws Exception {
        create("match-1", 1);
        try (var consumer = member("matcher")) {
            consumer.subscribe(new SubscriptionPattern("match-\\d"));
            check("pattern", () -> assignment(consumer, 1));
            create("match-10", 1);
            create("match-2", 1);
            check("pattern and a new topic", () -> assignment(consumer, 2));
            admin.createPartitions(Map.of("match-1", NewPartitions.increaseTo(2))).all().get();
            check("pattern and a new partition", () -> assignment(consumer, 3));
            delete("match-1");
            check("pattern and a deleted topic", () -> assignment(consumer, 1));
        }
        check("invalid pattern", () -> {
            try (var consumer = member("matcher")) {
                consumer.subscribe(new SubscriptionPattern("["));
                return assignment(consumer, 1);
            }
        });
    }

    private static List<String> assignment(Consumer<String, String> consumer, int count) throws Exception {
        await(() -> consumer.poll(Duration.ofMillis(20)) != null && consumer.assignment().size() == count);
        return sorted(consumer.assignment(), String::valueOf);
    }

    /** Starts members in turn, and stops the oldest once there are three. Returns the group after each turn. */
    private List<String> roll(String group, List<String[]> turns) throws Exception {
        var running = new ArrayDeque<Reader>();
        var stages = new ArrayList<String>();
        try {
            for (String[] settings : turns) {
                running.add(new Reader(group, "m" + stages.size(), settings));
                settled(group, running.size());
                if (running.size() > 2) {
                    running.remove().stop();
                }
                stages.add(settled(group, running.size()));
            }
        } finally {
            for (Reader reader : running) {
                reader.stop();
            }
        }
        stages.add("faults " + faults);
        return stages;
    }

    private String settled(String group, int count) throws Exception {
        var found = new ConsumerGroupDescription[1];
        await(() -> {
            var readers = new ArrayList<>(owners.values());
            if (readers.size() < 6 || readers.stream().anyMatch(it -> Collections.frequency(readers, it) != 6 / count)) {
                return false;
            }
            found[0] = admin.describeConsumerGroups(List.of(group)).all().get().get(group);
            return found[0].groupState() == GroupState.STABLE && found[0].members().size() == count;
        });
        return found[0].type() + " " + found[0].partitionAssignor() + " " + sorted(found[0].members(),
                it -> it.upgraded().map(String::valueOf).orElse("-") + " " + it.assignment().topicPartitions().size());
    }

    /** A member that notes a partition with two owners, or one that it loses without notice. */
    private final class Reader implements ConsumerRebalanceListener {
        private final String name;
        private final FutureTask<Void> task;
        private volatile boolean stops;

        Reader(String group, String name, String[] settings) {
            this.name = name;
            var all = new ArrayList<>(List.of(settings));
            all.add("group.id=" + group);
            task = new FutureTask<>(() -> {
                try (var consumer = consumer(all.toArray(String[]::new))) {
                    consumer.subscribe(List.of("rolled"), this);
                    while (!stops) {
                        consumer.poll(Duration.ofMillis(50));
                    }
                }
                return null;
            });
            new Thread(task).start();
        }

        void stop() throws Exception {
            stops = true;
            task.get();
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            partitions.stream().filter(it -> owners.put(it, name) != null).forEach(it -> faults.add("twice " + it));
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            partitions.forEach(it -> owners.remove(it, name));
        }

        @Override
        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            // The classic client also calls this if it is closed during a rebalance.
            if (!stops) {
                faults.add("lost " + partitions);
            }
            onPartitionsRevoked(partitions);
        }
    }
}
