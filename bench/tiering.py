"""Measures tiered storage on three nodes and SeaweedFS, whose program `weed` must be on the PATH.

Usage: python3 bench/tiering.py RINGWOOD_BINARY [DIR]
"""

import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.request import urlopen

HOST, PORT = "127.0.0.1", 17700
BUCKET = f"http://{HOST}:{PORT + 23}/bucket"
CURL = "curl -sf --aws-sigv4 aws:amz:us-east-1:s3 -u id:secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
RECORD_COUNT = 2_400_000
ROUND_COUNT = 3
ROUND_SECONDS = 10


def until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            sys.exit("timed out")
        time.sleep(0.2)


def seconds(command: str) -> float:
    """The mean duration of a command, which is repeated for at least a round."""
    started, count = time.monotonic(), 0
    while time.monotonic() - started < ROUND_SECONDS:
        subprocess.run(command.split(), stdout=subprocess.DEVNULL, check=True)
        count += 1
    return (time.monotonic() - started) / count


def report(name: str, values: list[float]) -> None:
    print(f"{name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})", flush=True)


class Cluster:
    def __init__(self, binary: str, stack: ExitStack) -> None:
        self.binary, self.stack = binary, stack
        ports = " ".join(f"-{it}.port={PORT + 20 + at}" for at, it in enumerate(["master", "volume", "filer", "s3"]))
        self.store = self.start(f"weed server -s3 -s3.port.iceberg=0 -master.telemetry=false -master.peers=none -ip={HOST} -dir=. {ports}")
        until(lambda: subprocess.call(f"{CURL} -X PUT {BUCKET}".split()) == 0)
        voters = ",".join(f"n{it}={HOST}:{PORT + it}" for it in range(3))
        self.pids = [self.add_node(it, f"--cluster c --voters {voters} --shards 1 --logs idle") for it in range(3)]
        until(lambda: subprocess.run([binary, "cluster", "set", "--archive", "s3://bucket", "-y"], capture_output=True, check=False).returncode == 0)

    def start(self, command: str) -> int:
        process = self.stack.enter_context(subprocess.Popen(command.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        self.stack.callback(process.kill)
        return process.pid

    def add_node(self, number: int, args: str) -> int:
        self.run(f"init n{number} --node n{number} {args}")
        return self.start(f"{self.binary} serve n{number} --read-cache 0 --http {HOST}:{PORT + 10 + number}")

    def run(self, args: str) -> str:
        return subprocess.run([self.binary, *args.split()], capture_output=True, text=True, check=True).stdout

    def json(self, args: str) -> Any:
        return json.loads(self.run(f"{args} -o json"))

    def metric(self, name: str, nodes: range = range(3)) -> float:
        pages = (urlopen(f"http://{HOST}:{PORT + 10 + it}/metrics").read().decode() for it in nodes)
        return sum(float(re.findall(rf"(?m)^ringwood_{name} (\S+)", page)[0]) for page in pages)

    def peak_mib(self) -> float:
        return max(int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{it}/status").read_text())[0]) for it in self.pids) / 1024

    def isolate_store(self) -> None:
        """Gives half of the cores to the store, and the others to the nodes and clients."""
        cores = sorted(os.sched_getaffinity(0))
        for pid in [self.store, os.getpid(), *self.pids]:
            for thread in os.listdir(f"/proc/{pid}/task"):
                os.sched_setaffinity(int(thread), cores[pid == self.store :: 2])

    def appends(self, flags: str) -> tuple[float, float]:
        """The rate and the p99 of appends to a new log."""
        self.run(f"log create load {flags} --wait")
        it = self.json(f"bench --log load --closed --concurrency 1024 --warmup 1s --duration {ROUND_SECONDS}s")
        self.run("log delete load -y")
        time.sleep(1)
        return it["acked"], it["p99_us"]


def measure_appends(it: Cluster, name: str) -> None:
    pairs = [[it.appends(flags) for flags in ["--retain-size 256MiB", "--tier --local-retain-size 256MiB"]] for _ in range(ROUND_COUNT)]
    report(f"{name}: rate with uploads / without", [tiered[0] / plain[0] for plain, tiered in pairs])
    report(f"{name}: p99 with uploads / without", [tiered[1] / plain[1] for plain, tiered in pairs])


def measure(it: Cluster) -> None:
    for log in ["local", "cold"]:
        it.run(f"log create {log}")
        it.run(f"append {log} --count {RECORD_COUNT} --size 1KiB")
    seconds(f"{it.binary} read local")
    memory = it.peak_mib()
    it.run(f"log alter cold --tier --local-retain-size {RECORD_COUNT // 20}KiB -y")
    until(lambda: int(it.json("log describe cold")["tiering"]["local_first_offset"] or 0) > 0.85 * RECORD_COUNT)
    time.sleep(3)
    archived = int(it.json("log describe cold")["tiering"]["local_first_offset"])
    listing = subprocess.check_output(f"{CURL} {BUCKET}".split(), text=True)
    objects = [(name, int(end)) for name, end in re.findall(r"<Key>([^<]*/logs/\d+/\d+-(\d+)-[^<]*)", listing) if int(end) <= archived]
    gets, read = f"{CURL} " + " ".join(f"{BUCKET}/{name}" for name, _ in objects), f"{it.binary} read cold --count {objects[-1][1]}"
    rounds = [(seconds(gets), seconds(read)) for _ in range(ROUND_COUNT)]
    report("cold read, MB/s", [objects[-1][1] * 1024 / 1e6 / ours for _, ours in rounds])
    report("cold read / plain GETs", [plain / ours for plain, ours in rounds])
    measure_appends(it, "shared cores")
    it.isolate_store()
    measure_appends(it, "own cores")
    print(f"peak memory of a node: {memory:.0f} MiB before, {it.peak_mib():.0f} MiB after")
    it.add_node(3, f"--address {HOST}:{PORT + 3} --join {HOST}:{PORT}")
    until(lambda: all(member["gossip"] == "alive" for member in it.json("member list")["members"]))
    it.run("member replace n2 n3 -y --wait")
    copied = it.metric("journal_written_bytes_total", range(3, 4))
    local = int(it.json("log describe local")["size_bytes"])
    print(f"bytes copied for a log that is {archived / RECORD_COUNT:.0%} archived / all local: at most {copied / local - 1:.2f}")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    if "NODES_LOCK_HELD" not in os.environ:
        os.execv(Path(__file__).resolve().parents[1] / ".ci/alone", ["alone", sys.executable, *sys.orig_argv[1:]])
    binary = os.path.abspath(sys.argv[1])
    os.environ.update(AWS_ACCESS_KEY_ID="id", AWS_SECRET_ACCESS_KEY="secret", AWS_ENDPOINT_URL=BUCKET.removesuffix("/bucket"))
    os.environ["RINGWOOD_ENDPOINTS"] = f"{HOST}:{PORT}"
    with tempfile.TemporaryDirectory(dir=(sys.argv[2:] or ["/var/tmp"])[0]) as home, ExitStack() as stack:
        os.chdir(home)
        measure(Cluster(binary, stack))


if __name__ == "__main__":
    main()
