import io.aeron.Aeron;
import io.aeron.ExclusivePublication;
import io.aeron.Image;
import io.aeron.Publication;
import io.aeron.archive.Archive;
import io.aeron.archive.ArchiveThreadingMode;
import io.aeron.cluster.ConsensusModule;
import io.aeron.cluster.ElectionState;
import io.aeron.cluster.client.AeronCluster;
import io.aeron.cluster.codecs.CloseReason;
import io.aeron.cluster.service.ClientSession;
import io.aeron.cluster.service.Cluster;
import io.aeron.cluster.service.ClusteredService;
import io.aeron.cluster.service.ClusteredServiceContainer;
import io.aeron.driver.MediaDriver;
import io.aeron.driver.ThreadingMode;
import io.aeron.exceptions.AeronEvent;
import io.aeron.exceptions.AeronException;
import io.aeron.logbuffer.Header;
import io.aeron.samples.cluster.ClusterConfig;
import java.io.File;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.agrona.DirectBuffer;
import org.agrona.concurrent.AgentInvoker;
import org.agrona.concurrent.BackoffIdleStrategy;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.SleepingIdleStrategy;
import org.agrona.concurrent.UnsafeBuffer;
import org.agrona.concurrent.SleepingMillisIdleStrategy;
import org.agrona.concurrent.YieldingIdleStrategy;

/**
 * A node or the client of a three-node Aeron Cluster. Each answers one line for each line on stdin.
 * Threads and idle strategies change at run time, so that one warmed cluster can try them all.
 */
public final class Driver {
    private static final List<String> HOSTS = List.of("127.0.0.1", "127.0.0.1", "127.0.0.1");
    private static final List<String> IDLE_NAMES = List.of("yield", "backoff", "sleep", "rest");
    private static final List<ExecutorService> THREADS = Stream.generate(Executors::newSingleThreadExecutor).limit(3).toList();
    private static final List<Future<?>> RUNNING = new ArrayList<>();
    private static volatile int idleChoice = IDLE_NAMES.indexOf("rest");
    private static volatile boolean isStopping;

    private Driver() {}

    /** Takes a node's number or "client", the first port, a folder in memory, and one on the disk. */
    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        int port = Integer.parseInt(args[1]);
        String memory = args[2] + "/" + args[0];
        if (args[0].equals("client")) {
            new Client(port, memory).serve();
        } else {
            runNode(Integer.parseInt(args[0]), port, memory, new File(args[3]));
        }
        Runtime.getRuntime().halt(0);
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        if (!(error instanceof AeronEvent || error instanceof AeronException it && it.category() == AeronException.Category.WARN)) {
            Runtime.getRuntime().halt(1);
        }
    }

    /** A line has an idle strategy, and a word for each thread: its driver, archive and consensus module. */
    private static void runNode(int id, int port, String memory, File disk) throws Exception {
        ClusterConfig config = ClusterConfig.create(0, id, HOSTS, HOSTS, port, disk, new Echo());
        config.aeronDirectoryName(memory);
        config.errorHandler(Driver::fail);
        AgentInvoker driver = MediaDriver.launch(config.mediaDriverContext()
            .threadingMode(ThreadingMode.INVOKER).termBufferSparseFile(false)).sharedAgentInvoker();
        start(driver);
        AgentInvoker archive = Archive.launch(config.archiveContext().threadingMode(ArchiveThreadingMode.INVOKER)).invoker();
        stopAll();
        // An election waits for the other agents, so each starts with a thread of its own.
        start(archive);
        start(driver);
        config.consensusModuleContext().clusterDir().mkdirs();
        ClusteredServiceContainer.launch(config.clusteredServiceContext().idleStrategySupplier(Idle::new));
        AgentInvoker consensus = ConsensusModule.launch(config.consensusModuleContext()
            .appointedLeaderId(0).ingressChannel("aeron:udp").useAgentInvoker(true).idleStrategySupplier(Idle::new)).conductorAgentInvoker();
        start(consensus);
        while (ElectionState.get(config.consensusModuleContext().electionStateCounter()) != ElectionState.CLOSED) {
            Thread.sleep(100);
        }
        List<AgentInvoker> agents = List.of(driver, archive, consensus);
        for (Scanner in = new Scanner(System.in); in.hasNext(); System.out.println("ok")) {
            idleChoice = IDLE_NAMES.indexOf(in.next());
            stopAll();
            for (String letters : in.next().split("/")) {
                start(letters.chars().mapToObj(it -> agents.get("dac".indexOf(it))).toArray(AgentInvoker[]::new));
            }
        }
    }

    /** Runs agents on the next free thread. The archive has to stay on the first. */
    private static void start(AgentInvoker... agents) {
        RUNNING.add(THREADS.get(RUNNING.size()).submit(() -> {
            for (Idle idle = new Idle(); !isStopping; ) {
                int work = 0;
                for (AgentInvoker agent : agents) {
                    work += agent.invoke();
                }
                idle.idle(work);
            }
        }));
    }

    private static void stopAll() throws Exception {
        isStopping = true;
        for (Future<?> task : RUNNING) {
            task.get();
        }
        RUNNING.clear();
        isStopping = false;
    }

    /** Aeron's strategies that give up the core. Those that spin need one for each thread. The last is for other systems' turns. */
    private static final class Idle implements IdleStrategy {
        private final IdleStrategy[] all = {
            new YieldingIdleStrategy(), new BackoffIdleStrategy(), new SleepingIdleStrategy(), new SleepingMillisIdleStrategy(50)};

        @Override public void idle(int work) { all[idleChoice].idle(work); }
        @Override public void idle() { all[idleChoice].idle(); }
        @Override public void reset() { all[idleChoice].reset(); }
    }

    /** Acknowledges a committed record with its first eight bytes. */
    private static final class Echo implements ClusteredService {
        private Cluster cluster;

        @Override public void onSessionMessage(ClientSession session, long time, DirectBuffer buffer, int offset, int length, Header header) {
            while (session.offer(buffer, offset, Long.BYTES) < 0) {
                cluster.idleStrategy().idle();
            }
        }

        @Override public void onStart(Cluster started, Image snapshot) { cluster = started; }
        @Override public void onSessionOpen(ClientSession session, long time) {}
        @Override public void onSessionClose(ClientSession session, long time, CloseReason reason) {}
        @Override public void onTimerEvent(long id, long time) {}
        @Override public void onTakeSnapshot(ExclusivePublication snapshot) {}
        @Override public void onRoleChange(Cluster.Role role) {}
        @Override public void onTerminate(Cluster ended) {}
    }

    /** Runs its media driver on the thread of the load, as Ringwood's generator runs its client. */
    private static final class Client {
        private static final long DRAIN_NS = 60_000_000_000L;
        private final AgentInvoker driver;
        private final AeronCluster cluster;
        private long[] latencies = new long[1 << 22];
        private int count;
        private long acked;
        private long measuredFrom;

        Client(int port, String memory) {
            driver = MediaDriver.launch(new MediaDriver.Context().aeronDirectoryName(memory)
                .threadingMode(ThreadingMode.INVOKER).termBufferSparseFile(false)).sharedAgentInvoker();
            Aeron aeron = Aeron.connect(new Aeron.Context().aeronDirectoryName(memory)
                .useConductorAgentInvoker(true).driverAgentInvoker(driver));
            cluster = AeronCluster.connect(new AeronCluster.Context().aeron(aeron).agentInvoker(driver)
                .isIngressExclusive(true).ingressChannel("aeron:udp").egressChannel("aeron:udp?endpoint=127.0.0.1:0")
                .ingressEndpoints(ClusterConfig.ingressEndpoints(HOSTS, port, ClusterConfig.CLIENT_FACING_PORT_OFFSET))
                .egressListener((session, time, buffer, offset, length, header) -> onAck(buffer.getLong(offset))));
        }

        private void onAck(long due) {
            acked++;
            if (due >= measuredFrom) {
                if (count == latencies.length) {
                    latencies = Arrays.copyOf(latencies, 2 * count);
                }
                latencies[count++] = System.nanoTime() - due;
            }
        }

        /** A line has an idle strategy, a rate or 0, a concurrency or 0, a size, and the warm-up and duration in ns. */
        void serve() throws Exception {
            for (Scanner in = new Scanner(System.in); ; ) {
                idleChoice = IDLE_NAMES.indexOf("rest");
                start(driver, cluster.context().aeron().conductorAgentInvoker());
                if (!in.hasNext()) {
                    return;
                }
                stopAll();
                idleChoice = IDLE_NAMES.indexOf(in.next());
                System.out.println(measure(in.nextLong(), in.nextLong(), in.nextInt(), in.nextLong(), in.nextLong()));
            }
        }

        /** In an open loop, latency counts from the scheduled time. Returns p50 and p99 in microseconds, and the rate. */
        private String measure(long rate, long concurrency, int size, long warmUp, long duration) {
            byte[] bytes = new byte[size];
            new Random().nextBytes(bytes);
            UnsafeBuffer record = new UnsafeBuffer(ByteBuffer.allocateDirect(size).put(bytes));
            Idle idle = new Idle();
            long start = System.nanoTime();
            long until = start + warmUp + duration;
            measuredFrom = start + warmUp;
            acked = count = 0;
            long sent = 0;
            while (true) {
                int work = 0;
                long now = System.nanoTime();
                long due;
                while ((due = rate > 0 ? start + sent * 1_000_000_000 / rate : now) < until && due <= now
                        && (rate > 0 || sent - acked < concurrency)) {
                    record.putLong(0, due);
                    long result = cluster.offer(record, 0, size);
                    if (result == Publication.CLOSED) {
                        throw new IllegalStateException("the session has ended");
                    } else if (result < 0) {
                        break;
                    }
                    sent++;
                    work++;
                }
                if (due >= until && acked == sent) {
                    break;
                } else if (now > until + DRAIN_NS) {
                    throw new IllegalStateException((sent - acked) + " records were not acknowledged");
                }
                work += driver.invoke() + cluster.pollEgress() + cluster.context().aeron().conductorAgentInvoker().invoke();
                idle.idle(work);
            }
            long end = System.nanoTime();
            if (count == 0) {
                return "inf inf 0";
            }
            Arrays.sort(latencies, 0, count);
            long median = latencies[count / 2];
            double seconds = Math.max(duration, end - measuredFrom - median) / 1e9;
            return median / 1e3 + " " + latencies[(int) (count * 0.99)] / 1e3 + " " + count / seconds;
        }
    }
}
