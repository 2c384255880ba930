"""Compares three Ringwood nodes with three Apache Kafka brokers on this machine.

Kafka runs by default, which syncs no write, and with flush.messages=1. Each load is made by
`ringwood bench --kafka` and by Kafka's own tools. It first runs on Kafka until its figures are level, and then
the systems take turns. Needs Java 25, and the libraries that .ci/build-kafka-clients fetches.
"""

import argparse
import json
import os
import platform
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

import report
from clusters import Cluster, Failure, Tools, run_alone, start_kafka, start_ringwood
from loads import CLIENTS, LOADS, ON_REQUEST, Load, Sample, selected
from runner import Runner
from warmth import WarmUp

ROOT = Path(__file__).resolve().parents[3]


def positive(text: str) -> float:
    if float(text) <= 0:
        raise ValueError(text)
    return float(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 bench/compare/kafka", description=__doc__)

    def add(flag: str, meaning: str, default: object = None, **more: Any) -> None:
        shown = " ".join(map(str, default)) if isinstance(default, list) else default
        parser.add_argument(flag, help=meaning + (f" (default: {shown})" if shown else ""), default=default, **more)

    add("--ringwood", "the binary that serves", str(ROOT / "target/release/ringwood"), metavar="FILE")
    add("--generator", "the binary that runs `bench`, if it is another", metavar="FILE")
    add("--shards", "threads per Ringwood node", 1, type=int)
    add("--serve-flags", "further flags for `ringwood serve`, as in --serve-flags='--spin never'", "")
    add("--jars", "Kafka's libraries", ROOT / "target/kafka-clients/jars", type=Path, metavar="DIR")
    add("--dir", "for temporary data, on the disk to measure", "/var/tmp")
    add("--port", "the first of 12 ports", 19400, type=int)
    add("--loads", "the loads to run", [it for it in LOADS if it not in ON_REQUEST], nargs="+", choices=LOADS)
    add("--rates", "records per second of the load `delivery`", [1000, 20000], nargs="+", type=int, metavar="N")
    add("--subscribers", "subscribers of the load `delivery`", [1, 4], nargs="+", type=int, metavar="N")
    add("--clients", "what makes the loads", list(CLIENTS), nargs="+", choices=CLIENTS)
    add("--warm-up", "the time after which a load gets no further warm-up pass", 300, type=float, metavar="SECONDS")
    add("--rounds", "how often each system runs each load", 3, type=int, choices=range(1, 100), metavar="N")
    add("--seconds", "the least length of one measurement", 10, type=positive)
    add("--no-flush", "leave out Kafka with flush.messages=1", False, action="store_true")
    add("--baseline", "start only Ringwood, and take Kafka's figures from this earlier --json", type=Path)
    add("--json", "write all samples and medians to this file", type=Path, metavar="FILE")
    add("--svg", "write a chart to this file", type=Path, metavar="FILE")
    return parser.parse_args()


def progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def warm(runner: Runner, system: str, cluster: Cluster, name: str, load: Load, seconds_max: float) -> WarmUp:
    """Repeats a load until its figures are level. That also warms the tools' JVM."""
    warm_up, started = WarmUp(), time.monotonic()
    while not warm_up.is_level() and time.monotonic() - started < seconds_max:
        cpu, compiler = cluster.cpu_seconds(), cluster.compiler_seconds()
        samples = runner.run(system, cluster, name, load, is_warm_up=True)
        if not samples:
            break
        warm_up.add(samples, (cluster.compiler_seconds() - compiler) / (cluster.cpu_seconds() - cpu))
        progress(f"warming {system} for {load.title}, {time.monotonic() - started:.0f} s: {warm_up.describe()}")
    return warm_up


def write_results(args: argparse.Namespace, notes: list[str], samples: list[Sample]) -> str:
    rows = report.summarise(samples)
    if args.json:
        document = {"notes": notes, "rows": list(map(asdict, rows)), "samples": list(map(asdict, samples))}
        args.json.write_text(json.dumps(document, indent=1) + "\n")
    if args.svg:
        args.svg.write_text(report.svg(rows, notes[0]))
    return "\n".join([*notes, report.text(rows)])


def compare(args: argparse.Namespace, stack: ExitStack) -> None:
    broker = next(args.jars.glob("kafka_2.13-*.jar"), None)
    if broker is None:
        raise Failure(f"{args.jars} lacks Kafka's broker; run .ci/build-kafka-clients")
    machine = f"{len(os.sched_getaffinity(0))} cores and one disk, Linux {platform.release()}"
    notes = [
        f"Kafka {broker.stem.partition('-')[2]}; three replicas, acks=all; servers and client share {machine}",
        f"{' '.join(sys.argv)}; load average before {os.getloadavg()[0]:.2f}",
    ]
    samples = []
    if args.baseline:
        try:
            earlier = json.loads(args.baseline.read_text())
            samples = [Sample(**it) for it in earlier["samples"] if it["system"] != "ringwood"]
        except (ValueError, LookupError, TypeError) as error:
            raise Failure(f"{args.baseline} was not written by --json: {error!r}") from error
        notes += [f"Kafka's figures are from an earlier run: {it}" for it in earlier["notes"][1:]]
    # A bad path must fail before the run.
    for path in filter(None, (args.json, args.svg)):
        path.touch()

    home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwood-compare-", dir=args.dir))).resolve()
    tools = Tools(stack, args.jars)
    runner = Runner(home, args.generator or args.ringwood, tools, args.clients, args.seconds)
    systems = {"ringwood": start_ringwood(stack, home, args.port, args.ringwood, args.shards, args.serve_flags.split())}
    if not args.baseline:
        kafka = start_kafka(stack, home, args.port + 6, args.jars)
        systems |= dict.fromkeys(["kafka"] if args.no_flush else ["kafka", "kafka-flush"], kafka)
    coldest = "ringwood" if args.baseline else "kafka"

    for name, load in selected(args.loads, args.rates, args.subscribers):
        warm_up = warm(runner, coldest, systems[coldest], name, load, args.warm_up)
        notes.append(f"{coldest}, {load.title}: {warm_up.describe() if warm_up.costs else 'not warmed'}")
        for number in range(args.rounds):
            for system in reversed(systems) if number % 2 else systems:
                for it in runner.run(system, systems[system], name, load, is_warm_up=False):
                    progress(f"round {number + 1}: {it.title}, {it.client}, {system}: {report.number(it.value)}")
                    it.is_level = warm_up.is_figure_level(it.client, it.title)
                    samples.append(it)
            # An interrupted run keeps its results.
            results = write_results(args, notes + runner.cautions + runner.failures, samples)
    print(results)
    if runner.failures:
        raise Failure("some measurements failed")


def main() -> None:
    args = parse()
    run_alone()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with ExitStack() as stack:
            compare(args, stack)
    except (Failure, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


main()
