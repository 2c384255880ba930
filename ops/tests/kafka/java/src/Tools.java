import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.*;
import org.apache.kafka.tools.consumer.group.ConsumerGroupCommand;
import org.apache.kafka.tools.reassign.ReassignPartitionsCommand;

/** Kafka's command-line tools, called in this process. A result is the exit code and the standard output. */
final class Tools extends Suite {
    private static final Map<String, Consumer<String[]>> MAINS = Map.of(
            "topics", TopicCommand::main, "configs", ConfigCommand::main, "get-offsets", GetOffsetShell::main,
            "consumer-groups", ConsumerGroupCommand::main, "log-dirs", LogDirsCommand::main,
            "transactions", Tools::transactionsMain, "reassign-partitions", ReassignPartitionsCommand::main);
    /** Patterns for what varies between runs or is a broker's own wording, and their replacements. */
    private static final String[][] VARYING = {
        {"TopicId: (?!A{22})\\S+", "TopicId: ID"},
        {"reader-[-0-9a-f]+", "MEMBER"},
        {"(?<!\\S)[-\\w]{22}(?= +/127)", "MEMBER"},
        {"/?127[.0-9]+(:\\d+)?", "ADDRESS"},
        {"\"logDir\":\"[^\"]*\"", "\"logDir\":DIR"},
        {"\"log_dirs\":\\[\"/[^\"]*\"", "\"log_dirs\":[DIR"},
        {"\"size\":[1-9]\\d*", "\"size\":SIZE"},
        {"(Error while executing topic command) :.*", "$1"},
        {"(\\w+Exception):.*", "$1"},
        {"Elr:.*", ""},
        {" ?synonyms=\\{.*", ""},
        // Kafka stores this default as a setting of the cluster.
        {"min.insync.replicas=1(,| sensitive=false)?", ""},
        {"\\s+", " "},
    };

    private final Map<String, Integer> runs = new HashMap<>();
    private String brokerId;
    private Path file;
    private int exitCode;

    Tools(String broker) {
        super(broker);
    }

    @Override
    void scenarios() throws Exception {
        brokerId = node().idString();
        topics();
        configs();
        offsetsAndSizes();
        reassignments();
        groups();
        consumerProtocol();
        transactions();
    }

    private void topics() throws Exception {
        change("topics --create --topic tool --partitions 2 --replication-factor 1 --config retention.ms=-1");
        tool("topics --create --topic tool");
        tool("topics --create --topic tool --if-not-exists");
        tool("topics --create --topic bad --config retention.ms=soon");
        change("topics --create --topic spare");
        tool("topics --list");
        tool("topics --list --exclude-internal --topic t.*");
        change("topics --alter --topic tool --partitions 3");
        tool("topics --alter --topic tool --partitions 1");
        tool("topics --alter --topic absent --partitions 3 --if-exists");
        fill(new TopicPartition("tool", 0), 1000, 3000, 2000);
        fill(new TopicPartition("tool", 1), 4000);
        fill(new TopicPartition("tool", 2), 5000);
        tool("topics --describe --topic tool");
        tool("topics --describe --topic tool --partition-size-limit-per-response 1");
        tool("topics --describe --topic absent");
        check("topics --describe --topic-id ID",
                () -> output("topics --describe --topic-id " + describe("spare").topicId()));
        for (String filter : List.of("under-replicated-partitions", "unavailable-partitions",
                "under-min-isr-partitions", "at-min-isr-partitions", "topics-with-overrides")) {
            tool("topics --describe --topic tool --" + filter);
        }
        change("topics --delete --topic sp.*");
        tool("topics --delete --topic spare");
        tool("topics --delete --topic spare --if-exists");
    }

    private void configs() throws Exception {
        change("configs --alter --topic tool --add-config segment.ms=600000,cleanup.policy=[delete],flush.ms=5");
        change("configs --alter --entity-type topics --entity-name tool --delete-config flush.ms");
        tool("configs --alter --topic tool --add-config segment.ms=0");
        tool("configs --alter --topic absent --add-config segment.ms=600000");
        tool("configs --describe --topic tool");
        tool("configs --describe --topic absent");
        check("configs --describe --topic tool --all", () -> output("configs --describe --topic tool --all").size());
        check("configs --describe --entity-type topics",
                () -> output("configs --describe --entity-type topics").stream()
                .filter(line -> line.startsWith("Dynamic")).sorted().toList());
        String all = "configs --describe --broker BROKER --all";
        check(all, () -> output(all).subList(0, 2));
        tool("configs --describe --broker BROKER");
        tool("configs --describe --entity-type brokers");
        tool("configs --describe --broker-defaults");
        tool("configs --describe --entity-type users");
        tool("configs --describe --entity-type clients");
    }

    private void offsetsAndSizes() throws Exception {
        for (String time : List.of("earliest", "latest", "max-timestamp", "earliest-local", "latest-tiered", "2500")) {
            tool("get-offsets --topic tool --time " + time);
        }
        tool("get-offsets --exclude-internal-topics");
        tool("get-offsets --topic tool --partitions 0,2");
        tool("get-offsets --topic-partitions tool:1-");
        tool("get-offsets --topic absent");
        tool("log-dirs --describe --broker-list 9");
        create("sized", 1);
        fill(new TopicPartition("sized", 0), 1);
        tool("log-dirs --describe --topic-list sized");
        tool("log-dirs --describe --topic-list sized --broker-list BROKER");
    }

    private void reassignments() throws Exception {
        file = Files.createTempFile("reassignment", ".json");
        try {
            Files.writeString(file, "{\"version\":1,\"topics\":[{\"topic\":\"sized\"}]}");
            tool("reassign-partitions --generate --topics-to-move-json-file FILE --broker-list BROKER");
            Files.writeString(file, "{\"version\":1,\"partitions\":[{\"topic\":\"sized\",\"partition\":0,\"replicas\":["
                    + brokerId + "]}]}");
            change("reassign-partitions --execute --reassignment-json-file FILE --throttle 5000000");
            tool("configs --describe --broker BROKER");
            tool("reassign-partitions --list");
            change("reassign-partitions --verify --reassignment-json-file FILE");
            tool("configs --describe --broker BROKER");
            change("reassign-partitions --cancel --reassignment-json-file FILE");
        } finally {
            Files.delete(file);
        }
    }

    private void groups() throws Exception {
        try (var consumer = consumer("group.id=team", "client.id=reader")) {
            consumer.subscribe(List.of("tool"));
            poll(consumer, 5);
            consumer.commitSync(Map.of(new TopicPartition("tool", 0), new OffsetAndMetadata(1, Optional.of(0), "")));
            for (String options : List.of("", " --state", " --state stable", " --state empty", " --type",
                    " --type classic")) {
                tool("consumer-groups --list" + options);
            }
            for (String options : List.of("", " --verbose", " --members", " --members --verbose", " --state")) {
                tool("consumer-groups --describe --group team" + options);
            }
            tool("consumer-groups --delete --group team");
            tool("consumer-groups --delete-offsets --group team --topic tool:0");
            tool("consumer-groups --reset-offsets --group team --topic tool --to-earliest --execute");
        }
        for (String target : List.of("to-earliest", "to-latest", "to-current", "to-offset 2", "shift-by 1",
                "to-datetime 1970-01-01T00:00:02.500Z", "by-duration PT1H")) {
            tool("consumer-groups --reset-offsets --group team --topic tool:0 --dry-run --" + target);
        }
        tool("consumer-groups --reset-offsets --group team --all-topics --to-latest --dry-run --export");
        tool("consumer-groups --reset-offsets --group team --topic tool --to-latest --execute");
        tool("consumer-groups --delete-offsets --group team --topic tool:1");
        tool("consumer-groups --describe --all-groups");
        tool("consumer-groups --delete --group team");
        tool("consumer-groups --describe --group team");
        tool("consumer-groups --delete --group team");
    }

    private void consumerProtocol() throws Exception {
        try (var consumer = consumer("group.id=crew", "client.id=reader", "group.protocol=consumer")) {
            consumer.subscribe(List.of("tool"));
            poll(consumer, 5);
            consumer.commitSync(Map.of(new TopicPartition("tool", 0), new OffsetAndMetadata(1, Optional.of(0), "")));
            for (String options : List.of(" --state", " --type consumer", " --type classic")) {
                tool("consumer-groups --list" + options);
            }
            for (String options : List.of("", " --members", " --members --verbose", " --state", " --state --verbose")) {
                tool("consumer-groups --describe --group crew" + options);
            }
            tool("consumer-groups --delete --group crew");
            tool("consumer-groups --reset-offsets --group crew --topic tool --to-earliest --execute");
        }
        tool("consumer-groups --describe --group crew --state");
        tool("consumer-groups --reset-offsets --group crew --topic tool --to-latest --execute");
        tool("consumer-groups --delete --group crew");
    }

    private void transactions() throws Exception {
        create("open", 2);
        try (var producer = producer("transactional.id=stuck")) {
            producer.initTransactions();
            producer.beginTransaction();
            for (int partition = 0; partition < 2; partition++) {
                producer.send(new ProducerRecord<>("open", partition, null, "v")).get();
            }
            columns("transactions list", "TransactionalId", "Coordinator", "TransactionState");
            columns("transactions describe --transactional-id stuck", "ProducerEpoch", "TransactionState");
            String producers = "transactions describe-producers --topic open --partition 0";
            columns(producers, "ProducerEpoch", "CurrentTransactionStartOffset");
            tool("transactions find-hanging --topic open --max-transaction-timeout 0");
            tool("transactions abort --topic open --partition 0 --start-offset 0");
            check("commit after the tool's abort", () -> {
                producer.commitTransaction();
                return null;
            });
        }
    }

    /** This tool wants the broker's address before its subcommand. */
    private static void transactionsMain(String[] args) {
        Collections.rotate(Arrays.asList(args), 2);
        try {
            TransactionsCommand.main(args);
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
    }

    /** Records some columns of a table that has one row. */
    private void columns(String command, String... names) {
        check(command + " " + List.of(names), () -> {
            List<String> lines = output(command);
            List<String> header = List.of(lines.get(1).split(" "));
            return Arrays.stream(names).map(name -> lines.get(2).split(" ")[header.indexOf(name)]).toList();
        });
    }

    private void change(String command) throws Exception {
        tool(command);
        settle();
    }

    /** Some tools print in the order of a hash table, so the lines are sorted. */
    private void tool(String command) {
        int run = runs.merge(command, 1, Integer::sum);
        check(run == 1 ? command : command + " (" + run + ")", () -> {
            List<String> lines = output(command);
            Collections.sort(lines.subList(1, lines.size()));
            return String.join(" | ", lines);
        });
    }

    /** The exit code, and then the lines that are not empty. */
    private List<String> output(String command) {
        String[] words = (command.replace("BROKER", brokerId).replace("FILE", String.valueOf(file))
                + " --bootstrap-server " + broker).split(" ");
        var printed = new ByteArrayOutputStream();
        PrintStream out = System.out;
        System.setOut(new PrintStream(printed));
        exitCode = 0;
        Exit.setExitProcedure((code, message) -> exitCode = Math.max(exitCode, code));
        try {
            MAINS.get(words[0]).accept(Arrays.copyOfRange(words, 1, words.length));
        } finally {
            System.setOut(out);
        }
        var lines = new ArrayList<>(List.of("exit " + exitCode));
        for (String line : printed.toString().replace(brokerId, "BROKER").split("\n")) {
            for (String[] rule : VARYING) {
                line = line.replaceAll(rule[0], rule[1]);
            }
            if (!line.isBlank() && !line.startsWith(" at ")) {
                lines.add(line.strip());
            }
        }
        return lines;
    }
}
