"""Starts the two clusters and Kafka's tools, and reads what their processes use."""

import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path

# The collector and heap of kafka-server-start.sh.
JVM_FLAGS = ["-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
BROKER_HEAP = ["-Xms1G", "-Xmx1G"]
# Apart from these and the addresses, the brokers have their default settings.
BROKER_SETTINGS = """\
process.roles=broker,controller
controller.listener.names=CONTROLLER
min.insync.replicas=2
group.initial.rebalance.delay.ms=0
log.initial.task.delay.ms=0
log.segment.delete.delay.ms=500
log.cleaner.backoff.ms=1000
"""
START_TIMEOUT_S = 300


class Failure(Exception):
    """A program failed, or gave no result."""


def run(command: list[str]) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def run_alone() -> None:
    """Starts this program again under the lock of the gate, unless it has that."""
    if "NODES_LOCK_HELD" not in os.environ:
        os.execv(Path(__file__).resolve().parents[3] / ".ci/alone", ["alone", sys.executable, *sys.orig_argv[1:]])


def cpu_seconds(proc: Path) -> float:
    user, system = (proc / "stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def device_bytes_written(folder: Path) -> int | None:
    """Syncs the file system first. Some file systems, such as tmpfs and btrfs, name no device."""
    run(["sync", "--file-system", str(folder)])
    device = folder.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[6]) * 512 if counters.exists() else None


def drop_page_cache(folder: Path) -> None:
    """Drops the pages of the files in a folder, which needs no root."""
    run(["sync", "--file-system", str(folder)])
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError), Path(parent, name).open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@dataclass
class Cluster:
    """Three servers, which end with `stack`."""

    stack: ExitStack
    bootstrap: str
    commands: list[list[str]]
    log: Path
    servers: dict[int, subprocess.Popen[bytes]] = field(default_factory=dict)

    def start(self, poll_seconds: float = 0.2) -> None:
        """Starts the servers that do not run, and waits until all listen."""
        for number, command in enumerate(self.commands):
            if number not in self.servers or self.servers[number].poll() is not None:
                with self.log.open("a") as output:
                    server = self.stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
                self.stack.callback(server.kill)
                self.servers[number] = server
        deadline = time.monotonic() + START_TIMEOUT_S
        while not all(listens(int(it.rpartition(":")[2])) for it in self.bootstrap.split(",")):
            if time.monotonic() > deadline or any(it.poll() is not None for it in self.servers.values()):
                raise Failure(f"{self.commands[0][0]} did not start:\n{self.log.read_text()}")
            time.sleep(poll_seconds)

    @property
    def procs(self) -> list[Path]:
        return [Path(f"/proc/{it.pid}") for it in self.servers.values()]

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.procs))

    def compiler_seconds(self) -> float:
        """The CPU time of the JIT compilers' threads."""
        total = 0.0
        for thread in (thread for proc in self.procs for thread in proc.glob("task/*")):
            try:
                total += cpu_seconds(thread) if "CompilerThre" in (thread / "comm").read_text() else 0
            except (FileNotFoundError, ProcessLookupError):
                continue
        return total

    def resident_mib(self) -> float:
        pages = sum(int((proc / "statm").read_text().split()[1]) for proc in self.procs)
        return pages * os.sysconf("SC_PAGE_SIZE") / 2**20

    def settle(self, seconds_max: int) -> None:
        """Waits until background work has ended."""
        for _ in range(5 * seconds_max):
            before = self.cpu_seconds()
            time.sleep(0.2)
            if self.cpu_seconds() - before < 0.035:
                return


def addresses(first_port: int) -> list[str]:
    ports = range(first_port, first_port + 3)
    for port in filter(listens, ports):
        raise Failure(f"port {port} is in use; choose others with --port")
    return [f"127.0.0.1:{port}" for port in ports]


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def serve(stack: ExitStack, home: Path, brokers: list[str], commands: list[list[str]]) -> Cluster:
    cluster = Cluster(stack, ",".join(brokers), commands, home / f"{brokers[0]}.log")
    cluster.start()
    return cluster


def start_ringwood(stack: ExitStack, home: Path, port: int, binary: str, shards: int, flags: list[str]) -> Cluster:
    """In `flags`, {node} stands for the number of the node."""
    brokers, commands = addresses(port), []
    voters = ",".join(f"n{number}={it}" for number, it in enumerate(addresses(port + 3)))
    for number, broker in enumerate(brokers):
        folder = f"{home}/ringwood-{number}"
        identity = f"--cluster=compare --node=n{number} --voters={voters} --logs=unused --shards={shards}"
        run([binary, "init", folder, *identity.split()])
        own = [it.replace("{node}", str(number)) for it in flags]
        commands.append([binary, "serve", folder, f"--kafka={broker}", "--kafka-initial-rebalance-delay=0", *own])
    return serve(stack, home, brokers, commands)


def start_kafka(stack: ExitStack, home: Path, port: int, jars: Path) -> Cluster:
    brokers, controllers, commands = addresses(port), addresses(port + 3), []
    voters = ",".join(f"{number}@{it}" for number, it in enumerate(controllers))
    java = ["java", "-cp", f"{jars}/*"]
    for number, (broker, controller) in enumerate(zip(brokers, controllers, strict=True)):
        settings = home / f"kafka-{number}.properties"
        settings.write_text(
            f"{BROKER_SETTINGS}node.id={number}\ncontroller.quorum.voters={voters}\nlog.dirs={home}/kafka-{number}\n"
            f"listeners=PLAINTEXT://{broker},CONTROLLER://{controller}\n"
        )
        storage = "-XX:TieredStopAtLevel=1 kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAg -c"
        run([*java, *storage.split(), str(settings)])
        commands.append([*java, *JVM_FLAGS, *BROKER_HEAP, "kafka.Kafka", str(settings)])
    return serve(stack, home, brokers, commands)


class Tools:
    """The JVM that runs Kafka's tools."""

    def __init__(self, stack: ExitStack, jars: Path) -> None:
        command = ["java", "-cp", f"{jars}/*", *JVM_FLAGS, "-Xmx512M", str(Path(__file__).with_name("Tools.java"))]
        self.jars, pipe = jars, subprocess.PIPE
        self.java = stack.enter_context(
            subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True)
        )
        stack.callback(self.java.kill)

    def run(self, *tools: list[str]) -> str:
        """Runs the tools at the same time."""
        words = [word for tool in tools for word in ["&", *tool]][1:]
        print(*words, sep="\t", file=self.java.stdin, flush=True)
        output: list[str] = []
        for line in self.java.stdout or []:
            if line == "exit 0\n":
                return "".join(output)
            if line.startswith("exit "):
                raise Failure(f"{' '.join(words)}:\n{''.join(output[:20])}")
            output.append(line)
        raise OSError(f"the tools' JVM has ended:\n{''.join(output[:20])}")
