"""Compares librdkafka with the native client on one three-node cluster.

Usage: python3 bench/kafka.py target/release/ringwood
Needs kcat, confluent-kafka, and ports 17401 to 17403 and 19092 to 19094.
"""

import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Producer

ROUNDS = 5
RECORDS = 1_000_000
SIZE = 256
CONNECTIONS = 900
BROKER = "127.0.0.1:19092"
RINGWOOD = [sys.argv[1], "--endpoints", "127.0.0.1:17401"]
SETTINGS = {"acks": "all", "enable.idempotence": "true"}
API_VERSIONS = bytes.fromhex("0000000a 0012 0000 00000001 0000")


def throughput(command: list[str], lines: Path) -> float:
    started = time.perf_counter()
    with lines.open() as stdin:
        subprocess.run(command, stdin=stdin, stdout=subprocess.DEVNULL, check=True)
    return RECORDS / (time.perf_counter() - started)


def native_bench(field: str, in_flight: int) -> float:
    args = f"bench --closed --concurrency {in_flight} --warmup 200ms --duration 2s -o json"
    report = subprocess.run(RINGWOOD + args.split(), capture_output=True, check=False).stdout
    return float(json.loads(report)[field])


def kafka_p50_us() -> float:
    producer = Producer({"bootstrap.servers": BROKER, "linger.ms": 0, **SETTINGS})
    samples: list[float] = []
    for _ in range(3000):
        started = time.perf_counter()
        producer.produce("log", b"x" * SIZE, partition=0)
        while len(producer):
            producer.poll(1)
        samples.append((time.perf_counter() - started) * 1e6)
    return statistics.median(samples)


def resident_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmRSS:")[1].split()[0])


def idle_connection_kib(pid: int) -> float:
    before = resident_kib(pid)
    connections = [socket.create_connection(("127.0.0.1", 19092)) for _ in range(CONNECTIONS)]
    for connection in connections:
        connection.sendall(API_VERSIONS)
        connection.recv(4096)
    return (resident_kib(pid) - before) / CONNECTIONS


def report(what: str, pairs: list[tuple[float, float]]) -> None:
    ratios = sorted(kafka / native for kafka, native in pairs)
    kafka, native = (statistics.median(side) for side in zip(*pairs, strict=True))
    spread = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    print(f"{what}: Kafka {kafka:,.0f}, native {native:,.0f}, ratio {spread}", flush=True)


def measure(pid: int, lines: Path) -> None:
    print(f"idle connection: {idle_connection_kib(pid):.1f} KiB")
    report("p50 with one in flight, us", [(kafka_p50_us(), native_bench("p50_us", 1)) for _ in range(ROUNDS)])
    lines.write_text(("x" * SIZE + "\n") * RECORDS)
    kcat = ["kcat", "-b", BROKER, "-P", "-t", "log", "-p", "0", *(f"-X{k}={v}" for k, v in SETTINGS.items())]
    append = [*RINGWOOD, "append", "log-0"]
    report("records/s from a file", [(throughput(kcat, lines), throughput(append, lines)) for _ in range(ROUNDS)])


def main() -> None:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as home:
        args = ["dev", "--processes", "--shards=1", "--port=17401", "--kafka-port=19092", f"--dir={home}/cluster"]
        with subprocess.Popen([sys.argv[1], *args], stdout=subprocess.PIPE, text=True) as dev:
            try:
                first_node = next(line for line in dev.stdout or [] if " pid " in line)
                measure(int(first_node.split()[-1]), Path(home, "lines"))
            finally:
                dev.terminate()


main()
