"""Produces and consumes on one topic, with `ringwood bench` and with Kafka's own tools."""

import json
import re
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from clusters import Cluster, Failure, Tools, run
from loads import Load

# The tools' output: records, and their rate or time.
PRODUCED = r"^(\d+) records sent, ([\d.]+) records/sec"
PRODUCED_P99 = r"^(\d+) records sent, .* (\d+) ms 99th"
END_TO_END = r"^(\d+)\t[^A]*Avg latency: ([\d.]+)"
COORDINATED = r"^(\d+) (?:commits|sends), ([\d.]+) "
CONSUMED_AFTER_JOINING = r"^(?:[^,\n]+, ){4}(\d+), .*, ([\d.]+)$"
# NOT_LEADER_OR_FOLLOWER, which every consumer retries. A reader's rate includes that delay.
RETRIED = "Kafka error 6"


def results(pattern: str, output: str) -> list[tuple[int, float]]:
    found = re.findall(pattern, output, re.MULTILINE)
    if not found or "Exception" in output:
        raise Failure(f"a tool failed:\n{output[:2000]}")
    return [(int(count), float(value)) for count, value in found]


def milliseconds(times: dict[str, Any], percentile: str) -> float:
    """A percentile from a report of `ringwood bench`."""
    if (microseconds := times[f"{percentile}_us"]) is None:
        raise Failure(f"{times['count']} records are too few for {percentile}; raise --seconds")
    return float(microseconds) / 1000


@dataclass
class Topic:
    name: str
    load: Load
    cluster: Cluster
    generator: str
    tools: Tools
    payload_file: Path

    def create(self, *configs: str) -> None:
        flags = f"--create --partitions {self.load.partitions} --replication-factor 3"
        self.tools.run(self.tool("TopicCommand", " --config ".join([flags, *configs])))

    def delete(self) -> None:
        self.tools.run(self.tool("TopicCommand", "--delete"))

    def prime(self) -> None:
        """Writes until all replicas have found the new topic."""
        for _ in range(10):
            with suppress(Failure):
                self.bench(f"--rate {max(1000, 5 * self.load.partitions)}", 0.3)
                return

    def bench(self, flags: str, seconds: float, warm_up_seconds: int = 0) -> dict[str, Any]:
        logs = ",".join(f"{self.name}-{index}" for index in range(self.load.partitions))
        common = f"--kafka {self.cluster.bootstrap} --log {logs} --payload {self.load.size} --timeout 60s -o json"
        times = f"--warmup {warm_up_seconds}s --duration {round(seconds * 1000)}ms"
        report: dict[str, Any] = json.loads(run([self.generator, "bench", *f"{common} {times} {flags}".split()]))
        readers = report["readers"]
        error = readers["first_error"] if readers else None
        if report["errors"] or (readers and not readers["records"]) or (error and not error.endswith(RETRIED)):
            raise Failure(f"errors {report['errors_by']}, readers {readers}")
        if error:
            print(f"the readers retried {readers['errors']} times; the first cause was: {error}", file=sys.stderr)
        return report

    def bench_reads(self, seconds: float, append_rate: int = 1) -> dict[str, Any]:
        """`bench` always appends. Each reader has a thread, and reads one partition again and again."""
        return self.bench(f"--rate {append_rate} --readers {min(self.load.partitions, 100)} --read-from start", seconds)

    def tool(self, name: str, flags: str = "") -> list[str]:
        return [name, "--bootstrap-server", self.cluster.bootstrap, "--topic", self.name, *flags.split()]

    def producer(self, count: int, rate: int = -1, flags: str = "") -> list[str]:
        flags = f"--num-records {count} --throughput {rate} {flags} --command-property acks=all {self.load.settings}"
        return [*self.tool("ProducerPerformance", flags), "--payload-file", str(self.payload_file)]

    def consumer(self, count: int, group: int = 0) -> list[str]:
        return self.tool("ConsumerPerformance", f"--num-records {count} --group {self.name}-{group}")
