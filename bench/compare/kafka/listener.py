"""Measures what the Kafka listeners of three Ringwood nodes cost per record.

Each run has a new cluster. Several binaries take turns, and the first one makes the load for all.
"""

import argparse
import json
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from capacity import await_health, show
from clusters import (
    Cluster,
    Failure,
    addresses,
    cpu_seconds,
    run,
    run_alone,
    start_ringwood,
)

PARTITIONS = ",".join(f"t-{index}" for index in range(100))
DELIVERY = f"--log {PARTITIONS} --payload 1KiB --subscribers 1"
# Each load's flags, and whether it uses Kafka's protocol.
LOADS = {
    "1000": (f"{DELIVERY} --rate 1000", True),
    "20000": (f"{DELIVERY} --rate 20000", True),
    "20000-native": (f"{DELIVERY} --rate 20000", False),
    "producers": ("--log t-0 --closed --producers 200 --concurrency 200", True),
}


def listener_seconds(cluster: Cluster) -> float:
    threads = (thread for proc in cluster.procs for thread in proc.glob("task/*"))
    return sum(cpu_seconds(thread) for thread in threads if (thread / "comm").read_text() == "kafka\n")


def measure(args: argparse.Namespace, binary: str, load: str) -> dict[str, float]:
    client = [args.ringwood[0], f"--endpoints={','.join(addresses(args.port + 3))}", "--timeout=60s"]
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
        cluster = start_ringwood(stack, home, args.port, binary, 1, ["--read-cache=64MiB"])
        await_health(client)
        run([*client, "topic", "create", "t", "--partitions=100", "--wait"])
        flags, is_kafka = LOADS[load]
        bench = [*client, "bench", *flags.split(), "--warmup=0s", "--output=json"]
        if is_kafka:
            bench.append(f"--kafka={cluster.bootstrap}")
        run([*bench, "--duration=1s"])
        nodes_before = cluster.cpu_seconds()
        listeners_before = listener_seconds(cluster)
        report = json.loads(run([*bench, f"--duration={args.seconds}s"]))
        figures = {
            "records/s": report["acked_per_s"],
            "nodes' CPU us": 1e6 * (cluster.cpu_seconds() - nodes_before) / report["acked"],
            "listeners' CPU us": 1e6 * (listener_seconds(cluster) - listeners_before) / report["acked"],
        }
        if report.get("delivery"):
            figures["delivery p50 ms"] = report["delivery"][0]["p50_us"] / 1000
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringwood", nargs="+", help="the binaries that serve")
    parser.add_argument("--loads", nargs="+", default=list(LOADS), choices=list(LOADS))
    parser.add_argument("--rounds", default=3, type=int)
    parser.add_argument("--seconds", default=10, type=int)
    parser.add_argument("--dir", default="/var/tmp", help="for temporary data")
    parser.add_argument("--port", default=19400, type=int, help="the first of six ports")
    args = parser.parse_args()
    run_alone()
    for load in args.loads:
        rounds = [[measure(args, binary, load) for binary in args.ringwood] for _ in range(args.rounds)]
        for binary, runs in zip(args.ringwood, zip(*rounds)):
            show(f"{load}, {binary}", {name: median(it[name] for it in runs) for name in runs[0]})


if __name__ == "__main__":
    try:
        main()
    except Failure as error:
        sys.exit(f"error: {error}")
