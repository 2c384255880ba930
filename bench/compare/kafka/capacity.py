"""Measures the sustained append rate of three Ringwood nodes, on one log and on many.

Each run has a new cluster. Several binaries take turns, and the first one makes the load for all. The disk's ceiling
is measured before each run, with durable 2 MiB writes, two at a time for each node.
"""

import argparse
import json
import mmap
import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from clusters import (
    Failure,
    addresses,
    cpu_seconds,
    device_bytes_written,
    run,
    run_alone,
    start_ringwood,
)

SATURATED = "--closed --concurrency 16384"
# Each load's number of logs, and its flags.
LOADS = {
    **{f"{it}": (it, SATURATED) for it in (1, 12, 30, 100, 1000, 10000)},
    **{f"{it}-1KiB": (it, f"{SATURATED} --payload 1KiB") for it in (1, 12, 30, 100, 1000)},
    "failover": (1000, SATURATED),
    "producers": (1, f"{SATURATED} --producers 200"),
    "large": (1, "--closed --concurrency 1024 --payload 16KiB"),
    "moderate": (1, "--rate 80000"),
}
# Idle nodes copy the rest of their journals within this time. Those bytes count too.
SETTLE_SECONDS = 4
# The load `failover` kills a node for this long, after as long.
OUTAGE_SECONDS = 4
NODE_COUNT = 3
WRITER_COUNT = 2 * NODE_COUNT
WRITE_SIZE = 2 << 20
WRITE_COUNT = 16


def overwrite(path: Path) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT | os.O_DSYNC)
    with open(descriptor, "wb", buffering=0) as file, mmap.mmap(-1, WRITE_SIZE, mmap.MAP_PRIVATE) as aligned:
        # Nodes write from huge pages too, which makes for larger requests.
        with suppress(OSError):
            aligned.madvise(mmap.MADV_HUGEPAGE)
        aligned.write(b"x" * WRITE_SIZE)
        file.writelines(aligned for _ in range(WRITE_COUNT))


def disk_ceiling(home: Path) -> float:
    """Bytes per second. The first pass only allocates the files."""
    paths, times = [home / f"probe-{it}" for it in range(WRITER_COUNT)], []
    with ThreadPoolExecutor(WRITER_COUNT) as pool:
        for _ in range(4):
            list(pool.map(overwrite, paths))
            times.append(time.monotonic())
    return (len(times) - 1) * WRITER_COUNT * WRITE_COUNT * WRITE_SIZE / (times[-1] - times[0])


def await_health(client: list[str]) -> None:
    for _ in range(60):
        time.sleep(0.5)
        with suppress(Failure):
            run([*client, "status"])
            return


def measure(args: argparse.Namespace, binary: str, load: str) -> dict[str, float]:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
        endpoints = ",".join(addresses(args.port + 3))
        ceiling = disk_ceiling(home)
        cluster = start_ringwood(stack, home, args.port, binary, 1, args.serve_flags.split())
        client = [args.ringwood[0], f"--endpoints={endpoints}", "--timeout=60s"]
        await_health(client)
        log_count, flags = LOADS[load]
        logs = [f"log-{it}" for it in range(log_count)]
        # Scratch logs would be created and deleted within the measurement.
        run([*client, "log", "create", *logs, "--yes", "--wait"])
        await_health(client)
        bench = [*client, "bench", *flags.split(), f"--log={','.join(logs)}", "--warmup=0s", "--output=json"]
        run([*bench, "--duration=100ms"])
        written, cpu = device_bytes_written(home), cluster.cpu_seconds()
        running = stack.enter_context(ThreadPoolExecutor(1)).submit(run, [*bench, f"--duration={args.seconds}s"])
        if load == "failover":
            time.sleep(OUTAGE_SECONDS)
            cpu -= cpu_seconds(cluster.procs[0])
            cluster.servers[0].kill()
            time.sleep(OUTAGE_SECONDS)
            cluster.start()
        report = json.loads(running.result())
        cpu = cluster.cpu_seconds() - cpu
        time.sleep(SETTLE_SECONDS)
        end = device_bytes_written(home)
        if written is None or end is None:
            raise Failure(f"{args.dir} is not on a block device; choose another with --dir")
        since = OUTAGE_SECONDS - 0.5 if load == "failover" else 0
        late = [it["acked"] for it in report["intervals"] if args.seconds / 2 <= it["at_s"] < args.seconds]
        return {
            "appends/s": report["acked_per_s"],
            "in 2nd half": 2 * sum(late) / args.seconds,
            "longest gap ms": report["longest_gap_ms"],
            "p99 ms": report["p99_us"] / 1000,
            "slowest ms": max(it["max_us"] or 0 for it in report["intervals"] if it["at_s"] >= since) / 1000,
            "disk B/B": (end - written) / (NODE_COUNT * report["acked"] * report["payload_bytes"]),
            "% of ceiling": 100 * (end - written) / args.seconds / ceiling,
            "ceiling MB/s": ceiling / 1e6,
            "CPU us": 1e6 * cpu / report["acked"],
            "MiB/node": cluster.resident_mib() / NODE_COUNT,
            "errors": report["errors"],
        }


def show(title: str, figures: dict[str, float]) -> None:
    cells = (f"{name} {value:,.{0 if value >= 100 else 2}f}" for name, value in figures.items())
    print(f"{title}: {'; '.join(cells)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringwood", nargs="+", help="the binaries")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS), help="a number counts logs")
    parser.add_argument("--rounds", default=3, type=int)
    parser.add_argument("--seconds", default=30, type=int, help="the length of one run")
    parser.add_argument("--serve-flags", default="", help="as in --serve-flags='--memory 1GiB'")
    parser.add_argument("--dir", default="/var/tmp", help="for temporary data, on the disk to measure")
    parser.add_argument("--port", default=19400, type=int, help="the first of 6 ports")
    args = parser.parse_args()
    run_alone()
    for load in args.loads:
        runs: dict[str, list[dict[str, float]]] = {it: [] for it in args.ringwood}
        for number in range(args.rounds):
            for binary in args.ringwood[:: -1 if number % 2 else 1]:
                runs[binary].append(measure(args, binary, load))
                show(f"{load}, {binary}, round {number + 1}", runs[binary][-1])
        for binary, own in runs.items() if args.rounds > 1 else ():
            show(f"{load}, {binary}, median", {name: median(it[name] for it in own) for name in own[0]})


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
