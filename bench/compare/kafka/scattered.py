"""Measures what many logs' stored data costs a Ringwood node: its start, memory, open files and cold reads.

Each binary gets a node of its own, which stores 100 logs under a saturating load. The binaries then take turns, and the
first one reads for all. Each read follows a restart, with the page cache dropped.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from capacity import SATURATED, SETTLE_SECONDS, await_health, show
from clusters import (
    Cluster,
    Failure,
    addresses,
    drop_page_cache,
    listens,
    run,
    run_alone,
)

LOG_COUNT = 100
LOGS = [f"log-{number}" for number in range(LOG_COUNT)]
ROUND_SECONDS = 10


@dataclass
class Node:
    folder: Path
    server: Cluster
    client: list[str]
    stored_bytes: int = 0

    def fill(self, size: float) -> None:
        bench = [*self.client, "bench", *SATURATED.split(), f"--log={','.join(LOGS)}", "--payload=1KiB", "--warmup=0s"]
        while self.stored_bytes < size:
            report = json.loads(run([*bench, "--duration=5s", "--output=json"]))
            self.stored_bytes += report["acked"] * report["payload_bytes"]
        time.sleep(SETTLE_SECONDS)

    def stop(self) -> None:
        for server in self.server.servers.values():
            server.terminate()
            server.wait()
        # The kernel closes the process's ring, and with it the port, a little later.
        while listens(int(self.server.bootstrap.rpartition(":")[2])):
            time.sleep(0.05)

    def restart(self) -> float:
        """Returns the seconds until the node serves a record."""
        self.stop()
        drop_page_cache(self.folder)
        began = time.monotonic()
        self.server.start(poll_seconds=0.005)
        # The port is open before the node has recovered.
        for _ in range(60):
            with suppress(Failure):
                run([*self.client, "read", LOGS[0], "--count=1", "--output=json"])
                return time.monotonic() - began
        raise Failure(f"the node did not start:\n{self.server.log.read_text()}")

    def read(self, log: str) -> None:
        subprocess.run([*self.client, "read", log], stdout=subprocess.DEVNULL, check=True)

    def read_cold(self, log_count: int, reader_count: int) -> tuple[float, float]:
        """Reads that many logs after each restart. Returns MB/s, and the disk's requests per MB."""
        seconds, requests, size = 0.0, 0, 0.0
        while seconds < ROUND_SECONDS:
            self.restart()
            began, before = time.monotonic(), read_requests(self.folder)
            with ThreadPoolExecutor(reader_count) as pool:
                list(pool.map(self.read, random.sample(LOGS, log_count)))
            seconds, requests = seconds + time.monotonic() - began, requests + read_requests(self.folder) - before
            size += log_count * self.stored_bytes / LOG_COUNT / 1e6
        return size / seconds, requests / size

    def measure(self, reads: bool) -> dict[str, float]:
        figures = {"stored GB": self.stored_bytes / 1e9, "start ms": 1000 * self.restart()}
        time.sleep(1)
        figures["MiB"] = self.server.resident_mib()
        figures["open files"] = len(list((self.server.procs[0] / "fd").iterdir()))
        # Ten logs are too few to share their reads.
        for name, logs, readers in [("one log", 10, 1), ("all logs", LOG_COUNT, LOG_COUNT)] if reads else []:
            figures[f"{name} MB/s"], figures[f"{name} requests/MB"] = self.read_cold(logs, readers)
        self.stop()
        return figures


def read_requests(folder: Path) -> int:
    device = folder.stat().st_dev
    return int(Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[0])


def create(stack: ExitStack, args: argparse.Namespace, binary: str) -> Node:
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
    folder, address = home / "node", addresses(args.port)[0]
    identity = f"--cluster=compare --node=n --voters=n={address} --logs={','.join(LOGS)} --shards=1"
    run([binary, "init", str(folder), *identity.split()])
    server = Cluster(stack, address, [[binary, "serve", str(folder)]], home / "log")
    server.start()
    node = Node(folder, server, [args.ringwood[0], f"--endpoints={address}", "--timeout=60s"])
    await_health(node.client)
    node.fill(args.gigabytes * 1e9)
    node.stop()
    return node


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringwood", nargs="+", help="the binaries")
    parser.add_argument("--gigabytes", default=3, type=float, help="the least that each node stores")
    parser.add_argument("--rounds", default=3, type=int)
    parser.add_argument("--no-reads", action="store_true", help="measure only the start")
    parser.add_argument("--dir", default="/var/tmp", help="for temporary data, on the disk to measure")
    parser.add_argument("--port", default=19400, type=int)
    args = parser.parse_args()
    run_alone()
    with ExitStack() as stack:
        nodes = {binary: create(stack, args, binary) for binary in args.ringwood}
        runs: dict[str, list[dict[str, float]]] = {it: [] for it in nodes}
        for number in range(args.rounds):
            for binary in args.ringwood[:: -1 if number % 2 else 1]:
                runs[binary].append(nodes[binary].measure(not args.no_reads))
                show(f"{binary}, round {number + 1}", runs[binary][-1])
        for binary, own in runs.items() if args.rounds > 1 else ():
            show(f"{binary}, median", {name: median(it[name] for it in own) for name in own[0]})


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
