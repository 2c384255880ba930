"""Runs a load on one system, and measures it."""

import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import generators
from clusters import Cluster, Failure, Tools, device_bytes_written, drop_page_cache, run
from generators import Topic, milliseconds, results
from loads import LOADS, Load, Sample, payload_line
from report import saturation

# The records that a catch-up reads for each second of a measurement.
BACKLOG_COUNT = 400_000
# The keys of a compacted topic.
KEY_COUNT = 1_000_000
# The time that the quiet partitions' consumers run before they measure.
QUIET_WARM_UP_S = 20
# Records per second of the producer beside a catch-up.
LIVE_RATE = 30_000
COMPACTION_TIMEOUT_S = 180
TRANSACTIONAL_PRODUCER_COUNT = 16
# Clients connect during this time.
DELIVERY_WARM_UP_S = 1
# `ringwood bench` needs 10,000 records for a p99.
DELIVERY_COUNT_MIN = 10_500


class Runner:
    def __init__(self, home: Path, generator: str, tools: Tools, clients: list[str], seconds: float) -> None:
        self.home, self.generator, self.tools, self.clients = home, generator, tools, clients
        self.seconds = seconds
        self.topic_count = self.group_count = 0
        self.failures: list[str] = []
        self.cautions: list[str] = []
        # The tools take a number of records, not a time, so each run is sized by the rate of the one before.
        self.rates: dict[tuple[str, str], dict[str, float]] = {}
        for name in LOADS:
            lines = random.Random(1)
            (home / name).write_text("\n".join(payload_line(name, lines) for _ in range(10_000)))

    def run(self, system: str, cluster: Cluster, name: str, load: Load, is_warm_up: bool) -> list[Sample]:
        """Runs a load with every client. A failure is only noted, so that it does not waste the warm-up."""
        self.system, self.cluster, self.name, self.load = system, cluster, name, load
        self.is_warm_up = is_warm_up
        if system == "kafka-flush" and self.load.is_long:
            return []
        kinds = {
            "produce": self.produce_then_consume, "latency": self.latency, "delivery": self.delivery,
            "catch-up": self.catch_up, "compacted": self.compacted, "transactions": self.transactions,
            "failover": self.failover, "leader": self.leader, "quiet": self.quiet,
        }
        samples: list[Sample] = []
        try:
            samples.extend(kinds[self.load.kind]())
        except Failure as failure:
            self.failures.append(f"FAILED: {system}, {self.load.title}: {failure}")
            print(self.failures[-1], file=sys.stderr)
        return samples

    @contextmanager
    def topic(self, *configs: str) -> Iterator[Topic]:
        self.topic_count += 1
        name = f"topic{self.topic_count}"
        topic = Topic(name, self.load, self.cluster, self.generator, self.tools, self.home / self.name)
        topic.create(*configs, *["flush.messages=1"] if self.system == "kafka-flush" else [])
        try:
            if self.load.kind != "compacted":
                topic.prime()
            if self.load.is_long:
                self.cluster.settle(20)
            yield topic
        finally:
            topic.delete()
            if not self.is_warm_up:
                self.cluster.settle(20 if self.load.is_long else 2)

    def measure(self, client: str, title: str, work: Callable[[], tuple[int, float]], writes: bool) -> Sample:
        """`work` returns the number of records and the result."""
        counts_disk = writes and not self.is_warm_up
        disk_before = device_bytes_written(self.home) if counts_disk else None
        cpu_before = self.cluster.cpu_seconds()
        self.count, value = work()
        resident = self.cluster.resident_mib()
        if counts_disk:
            self.cluster.settle(2)
        cpu = (self.cluster.cpu_seconds() - cpu_before) * 1e6 / self.count
        disk_after = device_bytes_written(self.home) if counts_disk else None
        disk = None if disk_after is None or disk_before is None else (disk_after - disk_before) / self.count
        is_latency = self.load.kind in ("latency", "delivery", "quiet")
        self.rates.setdefault((client, title), {})[self.system] = 1000 / value if is_latency else value
        return Sample(self.system, client, title, value, is_latency, cpu, disk, resident)

    def expected_rate(self, client: str, title: str, guess: float) -> float:
        rates = self.rates.get((client, title), {})
        return rates.get(self.system, min(rates.values(), default=guess))

    def repeat(self, title: str, guess: float, work: Callable[[int], tuple[int, float]]) -> tuple[int, float]:
        """Runs a tool until it has taken the time of a measurement. `work` is given a number of records."""
        count, seconds, rate = 0, 0.0, self.expected_rate("tools", title, guess)
        while seconds < self.seconds:
            done, rate = work(max(round(rate * (1.15 * self.seconds - seconds)), 10))
            count, seconds = count + done, seconds + done / rate
        return count, count / seconds

    def produce(self, client: str, topic: Topic) -> tuple[int, float]:
        if client == "bench":
            report = topic.bench(f"--closed {self.load.flags}", self.seconds)
            return report["acked"], report["acked_per_s"]
        return self.repeat(
            self.load.title, 50_000, lambda count: results(generators.PRODUCED, self.tools.run(topic.producer(count)))[-1]
        )

    def consume(self, client: str, topic: Topic, title: str, stored: int) -> tuple[int, float]:
        """Both clients read the topic again from its start if it is too short."""
        if client == "bench":
            readers = topic.bench_reads(self.seconds)["readers"]
            return readers["records"], readers["records_per_s"]

        def work(count: int) -> tuple[int, float]:
            self.group_count += 1
            output = self.tools.run(topic.consumer(min(count, stored), self.group_count))
            return results(generators.CONSUMED_AFTER_JOINING, output)[-1]

        return self.repeat(title, 500_000, work)

    def produce_then_consume(self) -> Iterator[Sample]:
        title, stored = self.load.second_title, 0
        with self.topic() as topic:
            for client in self.clients:
                yield self.measure(client, self.load.title, partial(self.produce, client, topic), writes=True)
                stored += self.count
            # Flushing changes nothing for a reader.
            for client in self.clients if title and self.system != "kafka-flush" else []:
                yield self.measure(client, title, partial(self.consume, client, topic, title, stored), writes=False)

    def latency(self) -> Iterator[Sample]:
        def round_trips(topic: Topic, count: int) -> tuple[int, float]:
            tool = topic.tool("EndToEndLatency", f"--num-records {count} --producer-acks all --record-size 256")
            return count, 1000 / results(generators.END_TO_END, self.tools.run(tool))[-1][1]

        def work(client: str, topic: Topic) -> tuple[int, float]:
            if client == "bench":
                report = topic.bench(f"--closed {self.load.flags}", self.seconds)
                return report["acked"], milliseconds(report["append_to_reader"][0], "p50")
            count, rate = self.repeat(self.load.title, 100, partial(round_trips, topic))
            return count, 1000 / rate

        with self.topic() as topic:
            for client in self.clients:
                yield self.measure(client, self.load.title, partial(work, client, topic), writes=True)

    def delivery(self) -> Iterator[Sample]:
        """The servers' CPU time counts per produced record, and is shown in the row of the p50."""
        title, rate, times = self.load.title, self.load.rate, {}

        def work(topic: Topic) -> tuple[int, float]:
            seconds = max(self.seconds, DELIVERY_COUNT_MIN / rate)
            report = topic.bench(f"--rate {rate} {self.load.flags}", seconds, DELIVERY_WARM_UP_S)
            if report["delivery"][0]["missing"]:
                raise Failure(report["invalid"])
            if report["invalid"] and not self.is_warm_up:
                self.cautions.append(f"INVALID: {self.system}, {title}: {report['invalid']}")
            times.update(report["estimates"][0]["delivery"])
            return report["acked"] + rate * DELIVERY_WARM_UP_S, milliseconds(times, "p50")

        with self.topic() as topic:
            sample = self.measure("bench", f"{title}, p50", partial(work, topic), writes=True)
            caution = saturation(sample, rate, len(os.sched_getaffinity(0)))
            if caution and not self.is_warm_up:
                self.cautions.append(caution)
            yield sample
            yield Sample(self.system, "bench", f"{title}, p99", milliseconds(times, "p99"), True, None, None, None)

    def catch_up(self) -> Iterator[Sample]:
        """Each client gets a topic that nobody has read, so that no cache of the servers has its records."""
        backlog, p99s = round(BACKLOG_COUNT * self.seconds), {}

        def work(client: str, topic: Topic) -> tuple[int, float]:
            seconds = backlog / self.expected_rate(client, self.load.title, 280_000)
            if client == "bench":
                # The readers must not reach the end, where they would start again from a cache.
                report = topic.bench_reads(min(self.seconds, 0.9 * seconds), LIVE_RATE)
                p99s[client] = milliseconds(report["response"], "p99")
                return report["readers"]["records"], report["readers"]["records_per_s"]
            output = self.tools.run(topic.producer(round(LIVE_RATE * seconds), LIVE_RATE), topic.consumer(backlog))
            p99s[client] = results(generators.PRODUCED_P99, output)[-1][1]
            return results(generators.CONSUMED_AFTER_JOINING, output)[-1]

        for client in self.clients:
            with self.topic() as topic:
                self.tools.run(topic.producer(backlog))
                drop_page_cache(self.home)
                self.cluster.settle(10)
                sample = self.measure(client, self.load.title, partial(work, client, topic), writes=False)
                yield sample
                yield replace(
                    sample, title=self.load.second_title, value=p99s[client], is_latency=True,
                    cpu_us_per_record=None, resident_mib=None,
                )

    def compacted(self) -> Iterator[Sample]:
        keys = f"--key-distribution random --record-key-range {KEY_COUNT}"
        with self.topic("cleanup.policy=compact", "min.cleanable.dirty.ratio=0.01", "segment.ms=1000") as topic:
            self.tools.run(topic.producer(2 * KEY_COUNT, flags=keys))
            # Kafka cleans only closed segments, and only a later record closes one.
            time.sleep(1.1)
            self.tools.run(topic.producer(100, flags=keys))
            # Twice as many random updates as keys reach 86.5 % of the keys.
            count, deadline = KEY_COUNT, time.monotonic() + COMPACTION_TIMEOUT_S
            while count > 0.87 * KEY_COUNT:
                if time.monotonic() > deadline:
                    raise Failure(f"compaction has left {count} records of {KEY_COUNT} keys")
                self.cluster.settle(30)
                count = int(self.tools.run(topic.tool("Count")).split()[-1])
            # `bench` appends records without a key, which a topic refuses while it is being compacted.
            self.tools.run(topic.tool("ConfigCommand", "--alter --add-config cleanup.policy=delete"))
            self.cluster.settle(30)
            count = int(self.tools.run(topic.tool("Count")).split()[-1])
            for client in self.clients:
                read = partial(self.consume, client, topic, self.load.title, count)
                yield self.measure(client, self.load.title, read, writes=False)

    def transactions(self) -> Iterator[Sample]:
        """A transaction has a record in each of two partitions, and counts as one record."""

        def work(topic: Topic, producer_count: int) -> tuple[int, float]:
            tool = topic.tool("Transact", f"--producers {producer_count} --seconds {self.seconds}")
            return results(generators.COORDINATED, self.tools.run(tool))[-1]

        with self.topic() as topic:
            for title, count in (self.load.title, 1), (self.load.second_title, TRANSACTIONAL_PRODUCER_COUNT):
                yield self.measure("tools", title, partial(work, topic, count), writes=True)

    def leader(self) -> Iterator[Sample]:
        return self.gaps({self.load.title: "SlowestSend"})

    def failover(self) -> Iterator[Sample]:
        return self.gaps({self.load.title: "CommitGap", self.load.second_title: "TransactionGap"})

    def gaps(self, tools_by_title: dict[str, str]) -> Iterator[Sample]:
        """Each tool kills a server."""
        with self.topic() as topic:
            for title, name in tools_by_title.items():
                pids = ",".join(str(it.pid) for it in self.cluster.servers.values())
                try:
                    output = self.tools.run(topic.tool(name, f"--pids {pids} --seconds {self.seconds}"))
                finally:
                    self.restart(topic)
                gap = results(generators.COORDINATED, output)[-1][1]
                yield Sample(self.system, "tools", title, gap, True, None, None, None)

    def quiet(self) -> Iterator[Sample]:
        """Its consumers get a JVM of their own. The servers' CPU time includes their start and warm-up."""

        def work(topic: Topic) -> tuple[int, float]:
            source = str(Path(__file__).with_name("Quiet.java"))
            java = ["java", "-XX:+UseParallelGC", "-cp", f"{self.tools.jars}/*", source]
            output = run([*java, self.cluster.bootstrap, topic.name, str(QUIET_WARM_UP_S), str(self.seconds)])
            return results(generators.COORDINATED, output)[-1]

        with self.topic() as topic:
            yield self.measure("tools", self.load.title, partial(work, topic), writes=False)

    def restart(self, topic: Topic) -> None:
        """Starts a killed server again, and waits until it has caught up."""
        self.cluster.start()
        self.tools.run(topic.tool("AwaitReplicas"))
        self.cluster.settle(20)
