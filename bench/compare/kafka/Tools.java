import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.util.Arrays;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command-line tools in one JVM, so that the client stays warm.
 * Each input line is a tool and its arguments, separated by tabs. The line "exit CODE" ends its output.
 */
final class Tools {
    private static volatile int exitCode;

    private Tools() {}

    public static void main(String[] args) throws Exception {
        Exit.setExitProcedure((code, message) -> exitCode = Math.max(exitCode, code));
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split("\t");
            exitCode = 0;
            try {
                Class.forName("org.apache.kafka.tools." + words[0]).getMethod("main", String[].class)
                        .invoke(null, (Object) Arrays.copyOfRange(words, 1, words.length));
            } catch (InvocationTargetException error) {
                error.getCause().printStackTrace();
                exitCode = 1;
            }
            System.out.println("exit " + exitCode);
        }
    }
}
