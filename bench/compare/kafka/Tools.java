import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command-line tools in one JVM, so that the client stays warm.
 * An input line has tools that run at the same time, separated by "&". Tabs separate the words.
 * The line "exit CODE" ends their output.
 */
final class Tools {
    private static volatile int exitCode;

    private Tools() {}

    public static void main(String[] args) throws Exception {
        Exit.setExitProcedure((code, message) -> exitCode = Math.max(exitCode, code));
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            exitCode = 0;
            List<Thread> threads =
                    Arrays.stream(line.split("\t&\t")).map(tool -> new Thread(() -> run(tool.split("\t")))).toList();
            threads.forEach(Thread::start);
            for (Thread thread : threads) {
                thread.join();
            }
            System.out.println("exit " + exitCode);
        }
    }

    private static void run(String[] words) {
        try {
            if (words[0].equals("Count")) {
                System.out.println(count(words[2], words[4]));
                return;
            }
            Class.forName("org.apache.kafka.tools." + words[0]).getMethod("main", String[].class)
                    .invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
        } catch (ReflectiveOperationException | RuntimeException error) {
            (error instanceof InvocationTargetException ? error.getCause() : error).printStackTrace();
            exitCode = 1;
        }
    }

    /** The tool `Count --bootstrap-server BROKERS --topic TOPIC`. Offsets do not show what compaction has removed. */
    private static long count(String brokers, String topic) {
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", brokers), bytes, bytes)) {
            var partitions =
                    consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            long count = 0;
            while (partitions.stream().anyMatch(it -> consumer.position(it) < ends.get(it))) {
                count += consumer.poll(Duration.ofMillis(100)).count();
            }
            return count;
        }
    }
}
