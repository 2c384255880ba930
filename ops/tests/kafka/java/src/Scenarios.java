import java.io.PrintStream;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Runs every scenario against one empty broker at HOST:PORT, and prints a line {@code name: result} for each. */
final class Scenarios {
    private Scenarios() {}

    public static void main(String[] args) {
        PrintStream out = System.out;
        String broker = args[0];
        // The tools list the whole cluster and replace System.out, so they run first and alone.
        new Tools(broker).run().forEach(out::println);
        var running = new ArrayList<CompletableFuture<List<String>>>();
        for (Suite suite : List.of(new Produce(broker), new Fetch(broker), new Topics(broker), new Settings(broker),
                new ClassicGroups(broker), new ConsumerGroups(broker), new Membership(broker), new Heartbeats(broker),
                new Transactions(broker), new Compaction(broker),
                new Large(broker), new Cluster(broker), new Monitors(broker))) {
            running.add(CompletableFuture.supplyAsync(suite::run, task -> new Thread(task).start()));
        }
        running.forEach(lines -> lines.join().forEach(out::println));
    }
}
