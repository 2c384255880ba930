"""Counts what a consumer costs three Ringwood nodes: on its first pass over new records, and after a restart.

For each case, new nodes get a topic, under full load or at 5,000 records a second. One kind of reader then reads all of
it. Needs kcat.
"""

import argparse
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from capacity import await_health, show
from clusters import (
    Cluster,
    Failure,
    addresses,
    drop_page_cache,
    listens,
    run,
    run_alone,
    start_ringwood,
)

RECORD_SIZE = 1024
# The flags of `bench`, and the bytes to write.
LOADS = {"full": ("--closed --prepared 15 --concurrency 9000 --duration 2s", 1e9), "light": ("--rate 5000 --duration 40s", 2e8)}
COPIED = r'^ringwood_(?:read_copied_bytes_total|kafka_fetched_bytes_total\{path="copied"\}) (\S+)'
# The metrics are this old at most.
SCRAPE_SECONDS = 1.1
BALANCE_SECONDS = 8


def counts(cluster: Cluster, home: Path, port: int) -> dict[str, float]:
    """The totals so far, in units that a division by megabytes completes."""
    device = home.stat().st_dev
    requests = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[0]
    read = sum(int((it / "io").read_text().partition("\nread_bytes:")[2].split()[0]) for it in cluster.procs)
    faults = sum(int((it / "stat").read_text().rpartition(")")[2].split()[7]) for it in cluster.procs)
    cpu, copied = cluster.cpu_seconds(), 0.0
    time.sleep(SCRAPE_SECONDS)
    for node in range(3):
        with urllib.request.urlopen(f"http://127.0.0.1{node}:{port}/metrics") as page:
            copied += sum(map(float, re.findall(COPIED, page.read().decode(), re.MULTILINE)))
    return {
        "disk kB/MB": read / 1e3, "requests/MB": int(requests), "faults/MB": faults,
        "copied kB/MB": copied / 1e3, "CPU ms/GB": 1e6 * cpu,
    }


def restart(cluster: Cluster, home: Path, ports: range) -> None:
    for server in cluster.servers.values():
        server.terminate()
        server.wait()
    while any(map(listens, ports)):
        time.sleep(0.05)
    drop_page_cache(home)
    cluster.start()


def measure(args: argparse.Namespace, binary: str, load: str, partitions: int, reader: str) -> None:
    logs, (flags, wanted) = [f"t-{it}" for it in range(partitions)], LOADS[load]
    client, http = [args.client or binary, f"--endpoints={','.join(addresses(args.port + 3))}"], args.port + 6
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
        cluster = start_ringwood(stack, home, args.port, binary, 1, ["--memory=8GiB", f"--http=127.0.0.1{{node}}:{http}"])
        await_health(client)
        run([*client, "topic", "create", "t", f"--partitions={partitions}"])
        await_health(client)
        bench = f"bench --kafka {cluster.bootstrap} --log {','.join(logs)} --payload {RECORD_SIZE} --warmup 0s -o json {flags}"
        reports: list[dict[str, float]] = []
        while (size := RECORD_SIZE * sum(it["acked"] for it in reports)) < wanted:
            reports.append(json.loads(run([client[0], *bench.split()])))
        commands = [[*client, "read", it] for it in logs]
        if reader == "kcat":
            commands = [["kcat", "-Ceq", "-b", cluster.bootstrap, "-t", "t", "-f", "", "-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2000000"]]
        for state in ["first pass", "cold"] if args.cold else ["first pass"]:
            if state == "cold":
                restart(cluster, home, range(args.port, http))
                await_health(client)
                run([*client, "leader", "balance", "--yes"])
                time.sleep(BALANCE_SECONDS)
            cluster.settle(10)
            before, began = counts(cluster, home, http), time.monotonic()
            with ThreadPoolExecutor(len(commands)) as pool:
                list(pool.map(lambda it: subprocess.run(it, stdout=subprocess.DEVNULL, check=True), commands))
            figures = {"MB": size / 1e6, "MB/s": size / 1e6 / (time.monotonic() - began)}
            figures |= {name: (it - before[name]) / figures["MB"] for name, it in counts(cluster, home, http).items()}
            show(f"{binary}, {load} load, {partitions} partitions, {reader}, {state}", figures)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringwood", nargs="+", help="the binaries that serve")
    parser.add_argument("--client", help="the binary that writes and reads; by default the one that serves")
    parser.add_argument("--loads", nargs="+", default=list(LOADS), choices=LOADS)
    parser.add_argument("--partitions", nargs="+", default=[12, 100], type=int)
    parser.add_argument("--readers", nargs="+", default=["kcat", "read"], choices=["kcat", "read"])
    parser.add_argument("--cold", action="store_true", help="read again after a restart")
    parser.add_argument("--dir", default="/var/tmp", help="for temporary data, on the disk to measure")
    parser.add_argument("--port", default=19400, type=int, help="the first of seven ports")
    args = parser.parse_args()
    run_alone()
    for load, partitions, reader, binary in itertools.product(args.loads, args.partitions, args.readers, args.ringwood):
        measure(args, binary, load, partitions, reader)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
