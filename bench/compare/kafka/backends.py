"""Measures three Ringwood nodes with their data in memory, on io_uring, on epoll and in polled mode.

Nothing is durable there, so the figures show the engine without a disk. Each run has a new cluster.
"""

import argparse
import json
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from capacity import show
from clusters import Cluster, Failure, addresses, run, run_alone, start_ringwood

BACKENDS = {"io_uring": "--io-backend=io_uring", "epoll": "--io-backend=epoll", "polled": "--poll"}
LOADS = {"one in flight": "--concurrency 1", "200 producers": "--concurrency 200 --producers 200"}


def context_switches(cluster: Cluster) -> int:
    total = 0
    for status in (it for proc in cluster.procs for it in proc.glob("task/*/status")):
        with suppress(FileNotFoundError, ProcessLookupError):
            total += sum(int(it.split()[1]) for it in status.read_text().splitlines() if "ctxt_switches" in it)
    return total


def measure(args: argparse.Namespace, backend: str) -> dict[str, dict[str, float]]:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
        flags = [BACKENDS[backend], *args.serve_flags.split()]
        endpoints = ",".join(addresses(args.port + 3))
        cluster = start_ringwood(stack, home, args.port, args.ringwood, 1, flags)
        client = [args.ringwood, f"--endpoints={endpoints}", "--timeout=60s"]
        run([*client, "log", "create", "measured", "--wait"])
        time.sleep(1)
        results = {}
        for load, options in LOADS.items():
            bench = [*client, "bench", "--log=measured", "--closed", *options.split(), "--warmup=0s", "--output=json"]
            run([*bench, "--duration=500ms"])
            cpu, switches = cluster.cpu_seconds(), context_switches(cluster)
            report = json.loads(run([*bench, f"--duration={args.seconds}s"]))
            results[load] = {
                "appends/s": report["acked_per_s"],
                "p50 us": report["p50_us"],
                "p99 us": report["p99_us"],
                "CPU us": 1e6 * (cluster.cpu_seconds() - cpu) / report["acked"],
                "context switches": (context_switches(cluster) - switches) / report["acked"],
            }
        return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringwood", help="the binary")
    parser.add_argument("--backends", nargs="+", choices=BACKENDS, default=list(BACKENDS))
    parser.add_argument("--rounds", default=3, type=int)
    parser.add_argument("--seconds", default=4, type=int, help="the length of one run")
    parser.add_argument("--serve-flags", default="--buffered-io", help="a tmpfs needs the default")
    parser.add_argument("--dir", default="/dev/shm", help="for temporary data")
    parser.add_argument("--port", default=19400, type=int, help="the first of 6 ports")
    args = parser.parse_args()
    run_alone()
    runs: dict[str, list[dict[str, dict[str, float]]]] = {it: [] for it in args.backends}
    for number in range(args.rounds):
        for backend in args.backends[:: -1 if number % 2 else 1]:
            runs[backend].append(measure(args, backend))
            for load, figures in runs[backend][-1].items():
                show(f"{load}, {backend}, round {number + 1}", figures)
    for load in LOADS:
        for backend, own in runs.items():
            medians = {name: median(it[load][name] for it in own) for name in own[0][load]}
            show(f"{load}, {backend}, in {args.dir}, median", medians)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
