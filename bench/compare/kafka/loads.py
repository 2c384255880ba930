"""The loads, each made by `ringwood bench` and by one of Kafka's own tools."""

import json
import random
import re
import string
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from clusters import Cluster, Failure, Tools, device_bytes_written, run

CLIENTS = {"bench": "ringwood bench --kafka", "tools": "Kafka's Java tools"}
SYSTEMS = {"ringwood": "Ringwood", "kafka": "Kafka", "kafka-flush": "Kafka, flush.messages=1"}


class Load(NamedTuple):
    title: str
    partitions: int
    size: int
    # Flags of `ringwood bench`, and settings of the Java producer that give similar batches.
    flags: str
    settings: str = ""
    # The title of a second measurement, which reads the records back.
    read_title: str = ""


LOADS = {
    "small": Load("produce 256 B, 1 partition", 1, 256, "--prepared 60 --concurrency 600"),
    "wide": Load("produce 256 B, 100 partitions", 100, 256, "--prepared 60 --concurrency 36000"),
    "large": Load(
        "produce 1 KiB in 256 KiB batches", 6, 1024,
        "--prepared 250 --concurrency 9000", "batch.size=262144", "consume 1 KiB",
    ),
    "zstd": Load(
        "produce JSON with zstd", 6, 256,
        "--prepared 1000 --concurrency 36000 --json-records --compression zstd",
        "batch.size=65536 compression.type=zstd", "consume JSON with zstd",
    ),
    "latency": Load("produce to consume", 1, 256, "--readers 1"),
}


@dataclass
class Sample:
    system: str
    client: str
    title: str
    # Records per second, or milliseconds.
    value: float
    is_latency: bool
    # All three servers together.
    cpu_us_per_record: float
    disk_bytes_per_record: float | None
    resident_mib: float


def payload_line(name: str, generator: random.Random) -> str:
    """A value for ProducerPerformance. The events have the fields of `ringwood bench --json-records`."""
    size, below = LOADS[name].size, generator.randrange
    if name != "zstd":
        return "".join(generator.choices(string.ascii_letters, k=size))
    event = {
        "timestamp": 1767225600000 + below(1000),
        "event": generator.choice(["page_view", "search", "add_to_cart", "checkout"]),
        "user_id": below(100_000),
        "country": generator.choice(["BR", "DE", "IN", "JP", "US"]),
        "url": f"https://shop.example/products/{below(1000)}",
        "price": below(100) + 0.99,
        "currency": "EUR",
        "status": "completed",
        "user_agent": "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/128.0",
    }
    return json.dumps(event, separators=(",", ":")).ljust(size)[:size]


def last_match(pattern: str, output: str) -> tuple[int, float]:
    """The number of records and the result, from a tool's output."""
    found = re.findall(pattern, output, re.MULTILINE)
    if not found or "Exception" in output:
        raise Failure(f"a tool failed:\n{output[:2000]}")
    return int(found[-1][0]), float(found[-1][1])


class Runner:
    def __init__(self, home: Path, generator: str, tools: Tools, clients: list[str], seconds: float) -> None:
        self.home, self.generator, self.tools, self.clients, self.seconds = home, generator, tools, clients, seconds
        self.topic_count = 0
        self.failures: list[str] = []
        # The tools take a number of records, not a time, so each run is sized by the rate of the one before.
        self.rates: dict[str, dict[str, float]] = {}
        for name in LOADS:
            lines = random.Random(1)
            (home / name).write_text("\n".join(payload_line(name, lines) for _ in range(10_000)))

    def run(self, system: str, cluster: Cluster, name: str, is_warm_up: bool) -> list[Sample]:
        """Runs a load with every client, on a topic that is deleted afterwards.

        A failure is only noted, so that it does not waste the warm-up.
        """
        self.topic_count += 1
        self.system, self.cluster, self.name, self.load = system, cluster, name, LOADS[name]
        self.topic, self.is_warm_up, self.stored = f"topic{self.topic_count}", is_warm_up, 0
        flush = " --config flush.messages=1" if system == "kafka-flush" else ""
        # Flushing changes nothing for a reader.
        phases = [False, True] if self.load.read_title and not flush else [False]
        samples: list[Sample] = []
        self.tool("TopicCommand", f"--create --partitions {self.load.partitions} --replication-factor 3{flush}")
        try:
            self.prime()
            samples.extend(self.measure(client, reads) for reads in phases for client in self.clients)
        except Failure as failure:
            self.failures.append(f"FAILED: {system}, {self.load.title}: {failure}")
            print(self.failures[-1], file=sys.stderr)
        self.tool("TopicCommand", "--delete")
        if not is_warm_up:
            cluster.settle()
        return samples

    def prime(self) -> None:
        """Writes until all replicas have found the new topic."""
        for _ in range(5):
            with suppress(Failure):
                if not json.loads(self.bench(f"--closed {self.load.flags}", 0.3))["errors"]:
                    return

    def measure(self, client: str, reads: bool) -> Sample:
        title = self.load.read_title if reads else self.load.title
        counts_disk = not (reads or self.is_warm_up)
        disk_before = device_bytes_written(self.home) if counts_disk else None
        cpu_before = self.cluster.cpu_seconds()
        count, value = self.with_bench(reads) if client == "bench" else self.with_tool(title, reads)
        resident = self.cluster.resident_mib()
        if counts_disk:
            self.cluster.settle()
        cpu = self.cluster.cpu_seconds() - cpu_before
        disk_after = device_bytes_written(self.home) if counts_disk else None
        disk = None if disk_after is None or disk_before is None else (disk_after - disk_before) / count
        self.stored += 0 if reads else count
        return Sample(self.system, client, title, value, self.name == "latency", cpu * 1e6 / count, disk, resident)

    def bench(self, flags: str, seconds: float) -> str:
        logs = ",".join(f"{self.topic}-{index}" for index in range(self.load.partitions))
        common = f"--kafka {self.cluster.bootstrap} --log {logs} --payload {self.load.size} --timeout 60s -o json"
        times = f"--warmup 0s --duration {round(seconds * 1000)}ms"
        return run([self.generator, "bench", *f"{common} {times} {flags}".split()])

    def with_bench(self, reads: bool) -> tuple[int, float]:
        # `bench` always appends, here once a second.
        scan = f"--rate 1 --readers {self.load.partitions} --read-from start"
        report = json.loads(self.bench(scan if reads else f"--closed {self.load.flags}", self.seconds))
        readers = report["readers"]
        if report["errors"] or (readers and (readers["errors"] or not readers["records"])):
            raise Failure(f"errors {report['errors_by']}, readers {readers}")
        if reads:
            return readers["records"], readers["records_per_s"]
        if self.name == "latency":
            times = report["append_to_reader"][0]
            if times["p50_us"] is None:
                raise Failure(f"{times['count']} records are too few for a median; raise --seconds")
            return report["acked"], times["p50_us"] / 1000
        return report["acked"], report["acked_per_s"]

    def tool(self, name: str, flags: str, *more: str) -> str:
        common = ["--bootstrap-server", self.cluster.bootstrap, "--topic", self.topic]
        return self.tools.run([name, *common, *flags.split(), *more])

    def with_tool(self, title: str, reads: bool) -> tuple[int, float]:
        rates = self.rates.setdefault(title, {})
        guess = min(rates.values(), default=100 if self.name == "latency" else 30_000)
        count = max(round(rates.get(self.system, guess) * self.seconds), 10)
        if self.name == "latency":
            output = self.tool("EndToEndLatency", f"--num-records {count} --producer-acks all --record-size 256")
            _, mean_ms = last_match(r"^(\d+)\t[^A]*Avg latency: ([\d.]+)", output)
            rates[self.system] = 1000 / mean_ms
            return count, mean_ms
        if reads:
            flags = f"--num-records {min(count, self.stored)} --group {self.topic}"
            # The last column is the rate without the time to join the group.
            count, rate = last_match(r"^(?:[^,]+, ){4}(\d+), .*, ([\d.]+)$", self.tool("ConsumerPerformance", flags))
        else:
            flags = f"--num-records {count} --throughput -1 --command-property acks=all {self.load.settings}"
            output = self.tool("ProducerPerformance", flags, "--payload-file", str(self.home / self.name))
            count, rate = last_match(r"^(\d+) records sent, ([\d.]+) records/sec", output)
        rates[self.system] = rate
        return count, rate
