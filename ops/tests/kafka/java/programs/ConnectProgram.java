import java.net.URI;
import java.net.http.*;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.connect.cli.ConnectDistributed;
import org.apache.kafka.connect.runtime.Connect;

/** Distributed Connect copies a file through a topic to another file, and resumes after everything has restarted. */
final class ConnectProgram extends Program {
    private static final Path INPUT = Path.of("input");
    private static final Path OUTPUT = Path.of("output");

    private final List<String> lines = new ArrayList<>();

    private ConnectProgram(String brokers) {
        super(brokers);
    }

    public static void main(String[] args) {
        new ConnectProgram(args[0]).run();
    }

    @Override
    void test() throws Exception {
        try (var admin = admin(brokers)) {
            admin.createTopics(List.of(new NewTopic("lines", Optional.of(1), Optional.empty()))).all().get();
        }
        repeat(100, this::write);
        Connect<?> worker = start();
        create(worker, "source", """
                {"connector.class": "FileStreamSource", "file": "input", "topic": "lines"}""");
        create(worker, "sink", """
                {"connector.class": "FileStreamSink", "file": "output", "topics": "lines"}""");
        awaitCopy();
        underFaults(this::write);
        awaitCopy();
        worker.stop();

        restartNodes();
        repeat(100, this::write);
        // A lost connector would leave lines out, and a lost offset would repeat some.
        start();
        awaitCopy();
    }

    /** The settings without a default are those of Kafka's connect-distributed.properties. */
    private Connect<?> start() {
        String json = "org.apache.kafka.connect.json.JsonConverter";
        return new ConnectDistributed().startConnect(new HashMap<>(Map.of(
                "bootstrap.servers", brokers, "group.id", "connect-cluster", "listeners", "http://127.0.0.1:0",
                "key.converter", json, "value.converter", json, "config.storage.topic", "connect-configs",
                "offset.storage.topic", "connect-offsets", "status.storage.topic", "connect-status",
                // Only shortens the start.
                "plugin.discovery", "service_load")));
    }

    private static void create(Connect<?> worker, String name, String settings) throws Exception {
        URI url = worker.rest().serverUrl().resolve("connectors/" + name + "/config");
        var request = HttpRequest.newBuilder(url).header("Content-Type", "application/json")
                .PUT(HttpRequest.BodyPublishers.ofString(settings)).build();
        var http = HttpClient.newHttpClient();
        // The worker refuses requests while it starts or rebalances.
        awaitEqual("the creation of " + name, "done", () -> {
            var response = http.send(request, HttpResponse.BodyHandlers.ofString());
            return response.statusCode() < 300 ? "done" : response.body();
        });
    }

    private void write() throws Exception {
        String line = "line " + lines.size();
        lines.add(line);
        Files.writeString(INPUT, line + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
    }

    private void awaitCopy() throws Exception {
        awaitEqual("the copy", lines, () -> Files.exists(OUTPUT) ? Files.readAllLines(OUTPUT) : List.of());
    }
}
