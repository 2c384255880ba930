"""Compares three Ringwood nodes with three Aeron Cluster nodes on this machine.

Aeron runs twice: syncing each write of its log, as Ringwood always does, and by default, which syncs none.
Its JVMs are warmed. Each system runs with its defaults, and at its best: Ringwood with `--spin always`, and Aeron with
the threads and the idle strategy that do best in a trial of each load. They take turns. Needs Java 25 and Maven.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
# Each part is a thread, with the media Driver, the Archive or the Consensus module. The service has another.
SETTINGS = [" ".join(it) for it in product(["yield", "backoff", "sleep"], ["dca", "a/dc", "a/d/c"])]
DEFAULT_SETTING = "backoff a/d/c"
SPINS = {"defaults": "adaptive", "best": "always"}
JAVA = [
    *["java", "--add-opens=java.base/jdk.internal.misc=ALL-UNNAMED", "--add-opens=java.base/java.util.zip=ALL-UNNAMED"],
    *["-XX:+UseParallelGC", "-Xms512M", "-Xmx1G", "-Dagrona.disable.bounds.checks=true"],
    *["-Daeron.mtu.length=8k", "-Daeron.ipc.mtu.length=8k", "-Daeron.pre.touch.mapped.memory=true"],
    *[f"-Daeron.{it}=2m" for it in ["socket.so_sndbuf", "socket.so_rcvbuf", "rcv.initial.window.length"]],
    # The driver fills its buffers when it creates them, which takes long on a small machine.
    *["-Daeron.term.buffer.length=4m", "-Daeron.ipc.term.buffer.length=4m", "-Daeron.cluster.log.channel=aeron:udp?term-length=8m"],
    *["-Daeron.driver.timeout=60000", "-Daeron.client.liveness.timeout=60s", "-Daeron.publication.unblock.timeout=90s"],
    *["-Daeron.cluster.election.timeout=10s", "-Daeron.cluster.leader.heartbeat.timeout=30s"],
    # The client is silent during the other systems' turns.
    *["-Daeron.cluster.session.timeout=86400s", "-Daeron.cluster.message.timeout=120s"],
]


class Load(NamedTuple):
    rate: int
    concurrency: int

    def __str__(self) -> str:
        return f"{self.rate}/s" if self.rate else f"{self.concurrency} in flight"


class Figures(NamedTuple):
    p50_us: float
    p99_us: float
    rate: float


class Failure(Exception):
    """A program failed, or gave no result."""


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


def start(stack: ExitStack, *command: str) -> subprocess.Popen[str]:
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    stack.callback(process.kill)
    return process


def ask(process: subprocess.Popen[str], *words: object) -> str:
    print(*words, file=process.stdin, flush=True)
    for line in process.stdout or []:
        if line.startswith(("ok", "inf")) or line[0].isdigit():
            return line
        progress(line.rstrip())
    raise Failure("a JVM of Aeron has ended")


def progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


class Ringwood:
    def __init__(self, home: str, args: argparse.Namespace) -> None:
        self.folders, self.args = [f"{home}/n{it}" for it in range(3)], args
        addresses = [f"127.0.0.1:{args.port + it}" for it in range(3)]
        voters = ",".join(f"n{number}={it}" for number, it in enumerate(addresses))
        for number, folder in enumerate(self.folders):
            run(args.ringwood, "init", folder, *f"--cluster=c --node=n{number} --voters={voters} --logs=a --shards=1".split())
        self.client = [args.ringwood, f"--endpoints={','.join(addresses)}"]

    def measure(self, load: Load, seconds: float, tuning: str) -> Figures:
        """The nodes run only meanwhile, so that their polling slows no other turn."""
        args, spin = self.args, f"--spin={SPINS[tuning]}"
        bench = [*self.client, "bench", "--log=a", f"--payload={args.size}", "--output=json", spin]
        mode = [f"--rate={load.rate}"] if load.rate else ["--closed", f"--concurrency={load.concurrency}"]
        with ExitStack() as stack:
            for folder in self.folders:
                start(stack, args.ringwood, "serve", folder, "--log-level=error", spin, *args.serve_flags.split())
            deadline = time.monotonic() + 120
            while subprocess.run([*self.client, "status"], capture_output=True, check=False).returncode != 0:
                if time.monotonic() > deadline:
                    raise Failure("Ringwood did not become healthy; is --port in use?")
                time.sleep(0.5)
            report = json.loads(run(*bench, *mode, f"--warmup={seconds * 200:.0f}ms", f"--duration={seconds * 1000:.0f}ms"))
        # The kernel frees a killed node's port a little later.
        time.sleep(0.5)
        if report["invalid"]:
            progress(f"Ringwood's run is invalid: {report['invalid']}")
        return Figures(report["p50_us"], report["p99_us"], report["acked_per_s"])


class Aeron:
    def __init__(self, stack: ExitStack, home: str, args: argparse.Namespace, class_path: str, sync_level: int) -> None:
        memory = stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwood-aeron-", dir="/dev/shm"))
        syncs = [f"-Daeron.{it}.file.sync.level={sync_level}" for it in ["archive", "archive.catalog", "cluster"]]
        place = [str(args.port + 10 + 10 * sync_level), memory, f"{home}/aeron-{sync_level}"]
        self.jvms = [start(stack, *JAVA, *syncs, "-cp", class_path, "Driver", it, *place) for it in ["0", "1", "2", "client"]]
        self.home, self.size = home, args.size
        self.settings: dict[Load, str] = {}
        # It answers once there is a leader.
        ask(self.jvms[3], "backoff", 0, 1, self.size, 0, 10**9)

    def setting(self, load: Load, tuning: str) -> str:
        return self.settings[load] if tuning == "best" else DEFAULT_SETTING

    def measure(self, load: Load, seconds: float, tuning: str = "best") -> Figures:
        for jvm in self.jvms[:3]:
            ask(jvm, self.setting(load, tuning))
        idle = self.setting(load, tuning).split()[0]
        answer = ask(self.jvms[3], idle, *load, self.size, int(seconds * 2e8), int(seconds * 1e9))
        # Neither its polling nor its unsynced writes may slow the next turn.
        for jvm in self.jvms[:3]:
            ask(jvm, "rest a/d/c")
        run("sync", "--file-system", self.home)
        return Figures(*map(float, answer.split()))

    def tune(self, loads: list[Load], warm_up: float, trial: float) -> None:
        for _, load in product(range(2), loads):
            self.settings[load] = "backoff dca"
            progress(f"warming, {load}: {self.measure(load, warm_up / 2.4 / len(loads))}")
        for load in loads:
            costs = {}
            for setting in SETTINGS:
                self.settings[load] = setting
                figures = self.measure(load, trial)
                progress(f"trying {setting}, {load}: {figures}")
                costs[setting] = -figures.rate if load.concurrency > 1 else figures.p50_us
            self.settings[load] = min(costs, key=costs.__getitem__)


def compare(args: argparse.Namespace, stack: ExitStack) -> None:
    loads = [Load(0, 1), Load(args.rate, 0), Load(0, args.concurrency)]
    print(f"{args.size} B records; servers and client share {len(os.sched_getaffinity(0))} cores; load average {os.getloadavg()[0]:.2f}")
    class_path = run(str(ROOT / ".ci/build-aeron")).strip()
    home = stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwood-compare-", dir=args.dir))
    systems: dict[str, Ringwood | Aeron] = {"Ringwood": Ringwood(home, args)}
    for name, sync_level in [("Aeron, syncing", 1), ("Aeron, not syncing", 0)][: 1 if args.only_syncing else 2]:
        progress(f"starting {name}")
        systems[name] = aeron = Aeron(stack, home, args, class_path, sync_level)
        aeron.tune(loads, args.warm_up, args.trial)
    results: dict[tuple[Load, str, str], list[Figures]] = defaultdict(list)
    for number, load, tuning in product(range(args.rounds), loads, SPINS):
        for name in reversed(systems) if number % 2 else systems:
            results[load, tuning, name].append(systems[name].measure(load, args.seconds, tuning))
            progress(f"round {number + 1}, {load}, {tuning}, {name}: {results[load, tuning, name][-1]}")

    print(f"Medians of {args.rounds} rounds. A ratio is Ringwood / Aeron: its median and range over the rounds.")
    print(f"{'':20}{'p50 us':>10}{'p99 us':>10}{'rate/s':>10}  {'p50 ratio':20}{'p99 ratio':20}{'rate ratio':20}Aeron's settings")
    for load, tuning in product(loads, SPINS):
        print(f"{load}, {tuning}")
        for name, system in systems.items():
            line = f"  {name:18}" + "".join(f"{median(it):10.0f}" for it in zip(*results[load, tuning, name], strict=True)) + "  "
            if isinstance(system, Aeron):
                pairs = list(zip(results[load, tuning, "Ringwood"], results[load, tuning, name], strict=True))
                for ratios in ([ours[at] / max(theirs[at], 1e-9) for ours, theirs in pairs] for at in range(3)):
                    line += f"{median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f}) ".ljust(20)
                line += system.setting(load, tuning)
            print(line.rstrip())


def positive(text: str) -> float:
    if float(text) <= 0:
        raise ValueError(text)
    return float(text)


def main() -> None:
    parser = argparse.ArgumentParser("python3 bench/compare/aeron", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--ringwood", default=str(ROOT / "target/release/ringwood"), metavar="FILE", help="the binary to measure")
    add("--serve-flags", default="", help="further flags for `ringwood serve`, as in --serve-flags='--io-backend epoll'")
    add("--dir", default="/var/tmp", help="for temporary data, on the disk to measure")
    add("--port", default=19500, type=int, help="the first of 300 ports")
    add("--size", default=256, type=int, choices=range(8, 65537), metavar="BYTES", help="of a record")
    add("--rate", default=10_000, type=int, choices=range(1, 10**7), metavar="N", help="of the open loop")
    add("--concurrency", default=1024, type=int, choices=range(2, 10**6), metavar="N", help="of the saturating load")
    add("--rounds", default=3, type=int, choices=range(1, 100), metavar="N", help="how often each system runs each load")
    add("--seconds", default=2.5, type=positive, help="the length of one measurement")
    add("--warm-up", default=25, type=positive, metavar="SECONDS", help="of each Aeron cluster")
    add("--trial", default=0.5, type=positive, metavar="SECONDS", help="for each of Aeron's nine settings and each load")
    add("--only-syncing", action="store_true", help="leave out the Aeron cluster that does not sync")
    args = parser.parse_args()
    if "NODES_LOCK_HELD" not in os.environ:
        os.execv(ROOT / ".ci/alone", ["alone", sys.executable, *sys.orig_argv[1:]])
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with ExitStack() as stack:
            compare(args, stack)
    except (Failure, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


main()
