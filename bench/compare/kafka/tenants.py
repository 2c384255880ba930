"""Measures how tenants affect each other, on three Ringwood nodes with TLS.

quota:    one user offers ten times its quota, and ignores throttle times. What does it get, and what
          happens to another user's p99 on the same node?
overhead: what do 1,000 users of 100 ACLs each, and a scrape of every node each second, cost in throughput?
          A second cluster has neither. Requests have one small record, so that checks weigh most.

The two sides of each comparison take turns. Requests are encoded once, so that the client costs little.
"""

import argparse
import json
import socket
import ssl
import struct
import sys
import tempfile
import time
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from http.client import HTTPSConnection
from pathlib import Path
from statistics import median, quantiles

from clusters import Cluster, Failure, run, start_ringwood
from commits import text

PRODUCE, CREATE_ACLS, ALTER_CLIENT_QUOTAS = 0, 30, 49
TOPIC, LITERAL, WRITE, ALLOW = 2, 3, 4, 3
QUOTA = 1 << 20
QUIET_RATE = 200
PIPELINE = 16
# The time in which the noisy user spends what it has saved up.
LEAD_S = 0.5


def frame(key: int, version: int, body: bytes) -> bytes:
    return struct.pack(">ihhih", len(body) + 10, key, version, 0, 0) + body


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def produce(topic: str, partition: int, size: int) -> bytes:
    """A request with one record, and acks=all."""
    record, now = b"\0\0\0\1" + varint(2 * size) + bytes(size + 1), int(1000 * time.time())
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + varint(2 * len(record)) + record
    batch = struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked
    head = struct.pack(">hhii", -1, -1, 30_000, 1) + text(topic) + struct.pack(">iii", 1, partition, len(batch))
    return frame(PRODUCE, 3, head + batch)


@dataclass
class Site:
    """How to reach a cluster."""

    binary: str
    certs: Path
    port: int

    def command(self, words: str) -> str:
        flags = [f"--tls-cert={self.certs}/admin.crt", f"--endpoints=127.0.0.1:{self.port + 3}", "--timeout=60s"]
        return run([self.binary, *words.split(), *flags])

    def leader(self, log: str) -> int:
        return int(json.loads(self.command(f"log describe {log} -o json"))["leader"][1:])

    def tls(self, user: str) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.certs / "ca.crt")
        context.load_cert_chain(self.certs / f"{user}.crt", self.certs / f"{user}.key")
        return context

    def monitor(self, node: int) -> HTTPSConnection:
        """Prometheus also keeps its connection between scrapes."""
        http = HTTPSConnection(f"127.0.1.1{node}", self.port, context=self.tls("admin"))
        http.connect()
        return http


class Connection:
    def __init__(self, site: Site, user: str, node: int) -> None:
        plain = socket.create_connection(("127.0.0.1", site.port + node), 60)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = site.tls(user).wrap_socket(plain, server_hostname="127.0.0.1")
        self.replies = self.socket.makefile("rb")

    def call(self, request: bytes, count: int = 1, error_at: int = -22) -> None:
        """The default position of the error code is that in a Produce response."""
        self.socket.sendall(request * count)
        for _ in range(count):
            reply = self.replies.read(int.from_bytes(self.replies.read(4), "big"))
            if reply[error_at : error_at + 2] != b"\0\0":
                raise Failure(f"a request failed: {reply[:300]!r}")

    def allow(self, pairs: list[tuple[str, str]]) -> None:
        """Lets each user write to its topic."""
        tail = text("*") + bytes([WRITE, ALLOW])
        acls = (bytes([TOPIC]) + text(topic) + bytes([LITERAL]) + text(f"User:{user}") + tail for user, topic in pairs)
        self.call(frame(CREATE_ACLS, 1, struct.pack(">i", len(pairs)) + b"".join(acls)), error_at=12)

    def limit(self, user: str) -> None:
        entity = struct.pack(">ii", 1, 1) + text("user") + text(user)
        change = struct.pack(">i", 1) + text("producer_byte_rate") + struct.pack(">d??", QUOTA, False, False)
        self.call(frame(ALTER_CLIENT_QUOTAS, 0, entity + change), error_at=12)


def start(stack: ExitStack, site: Site) -> Cluster:
    home = site.certs.with_name(str(site.port))
    home.mkdir()
    flags = ["--spin=never", f"--tls-cert={site.certs}/n{{node}}.crt", f"--http=127.0.1.1{{node}}:{site.port}"]
    cluster = start_ringwood(stack, home, site.port, site.binary, 1, flags)
    for _ in range(60):
        time.sleep(0.5)
        with suppress(Failure):
            site.command("status")
            break
    site.command("topic create t --partitions 3")
    site.command("topic create loud")
    Connection(site, "admin", 0).allow([("quiet", "t"), ("noisy", "loud")])
    return cluster


def flood(site: Site, node: int, seconds: float) -> float:
    """Returns the accepted bytes per second, after what it had saved up."""
    connection, request = Connection(site, "noisy", node), produce("loud", 0, 16_000)
    connection.call(request, 3 * QUOTA // 2 // len(request))
    begin, times = time.monotonic(), [0.0]
    while times[-1] < seconds:
        time.sleep(max(0, len(times) * 4 * len(request) / (10 * QUOTA) - times[-1]))
        connection.call(request, 4)
        times.append(time.monotonic() - begin)
    return 4 * len(request) * (len(times) - 1) / times[-1]


def p99_ms(site: Site, node: int, seconds: float) -> float:
    """Latency counts from the time for which a request was scheduled."""
    connection, request = Connection(site, "quiet", node), produce("t", 0, 256)
    connection.call(request)
    begin, latencies = time.monotonic() + LEAD_S, []
    for due in (begin + it / QUIET_RATE for it in range(int(seconds * QUIET_RATE))):
        time.sleep(max(0, due - time.monotonic()))
        connection.call(request)
        latencies.append(time.monotonic() - due)
        if latencies[-1] > 1 and len(latencies) > 1:
            print(f"warning: the cluster cannot keep up with {QUIET_RATE} requests per second", file=sys.stderr)
            break
    return 1000 * quantiles(latencies, n=100)[98]


def saturate(site: Site, partition: int, node: int, seconds: float) -> float:
    connection, request = Connection(site, "quiet", node), produce("t", partition, 256)
    begin, count = time.monotonic(), 0
    while (elapsed := time.monotonic() - begin) < seconds:
        connection.call(request, PIPELINE)
        count += PIPELINE
    return count / elapsed


def throughput(pool: Executor, site: Site, seconds: int, scrapes: bool) -> float:
    leaders = [site.leader(f"t-{it}") for it in range(3)]
    monitors = [site.monitor(it) for it in range(3)]
    rates = [pool.submit(saturate, site, partition, node, seconds) for partition, node in 2 * [*enumerate(leaders)]]
    begin = time.monotonic()
    for second in range(seconds * scrapes):
        time.sleep(max(0, begin + second + 0.5 - time.monotonic()))
        for http in monitors:
            http.request("GET", "/metrics")
            if b"ringwood_kafka_requests_total" not in http.getresponse().read():
                raise Failure("a scrape failed")
    return sum(it.result() for it in rates)


def show(name: str, values: list[float]) -> None:
    print(f"{name:<52}{median(values):10.3f}  ({min(values):.3f} to {max(values):.3f})", flush=True)


def compare(name: str, sides: dict[bool, list[float]], condition: str, target: str) -> None:
    show(name, sides[False])
    show(f"{name}, {condition}", sides[True])
    show(f"  ratio within a round (target: {target})", [b / a for a, b in zip(sides[False], sides[True], strict=True)])


def turns(rounds: int) -> list[bool]:
    return [side == it % 2 for it in range(rounds) for side in (1, 0)]


def measure_quota(pool: Executor, site: Site, rounds: int) -> None:
    Connection(site, "admin", 0).limit("noisy")
    node, shares = site.leader("t-0"), []
    p99s: dict[bool, list[float]] = {False: [], True: []}
    for is_noisy in turns(rounds):
        floods = [pool.submit(flood, site, node, 3)] if is_noisy else []
        p99s[is_noisy].append(p99_ms(site, node, 3))
        shares += [it.result() / QUOTA for it in floods]
    show("noisy user's rate / quota (target: 0.9 to 1.1)", shares)
    compare("quiet user's p99 in ms", p99s, "beside the noisy one", "at most 1.25")


def measure_overhead(pool: Executor, bare: Site, full: Site, rounds: int) -> None:
    rates: dict[bool, list[float]] = {False: [], True: []}
    for is_full in turns(rounds + 1):
        rates[is_full].append(throughput(pool, full if is_full else bare, 2, is_full))
    warm = {side: values[1:] for side, values in rates.items()}
    compare("requests per second", warm, "with ACLs and scrapes", "at least 0.97")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ringwood", help="the binary")
    parser.add_argument("--dir", default="/var/tmp", help="for temporary data, on the disk to measure")
    parser.add_argument("--port", default=19400, type=int, help="the first of 12 ports")
    parser.add_argument("--rounds", default=6, type=int, help="of the quota; the overhead gets twice as many")
    parser.add_argument("--users", default=1000, type=int)
    args = parser.parse_args()
    with ExitStack() as stack:
        certs = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)), "certs")
        nodes = [f"issue --node n{it} --host 127.0.0.1,127.0.1.1{it}" for it in range(3)]
        for words in ["init", "issue --user quiet", "issue --user noisy", *nodes]:
            run([args.ringwood, "cert", *words.split(), f"--dir={certs}"])
        bare, full = (Site(args.ringwood, certs, args.port + it) for it in (0, 6))
        pool = stack.enter_context(ProcessPoolExecutor(6))
        start(stack, bare).settle(5)
        print("The median of the rounds, and their range.", flush=True)
        measure_quota(pool, bare, args.rounds)

        cluster, admin = start(stack, full), Connection(full, "admin", 0)
        admin.limit("noisy")
        users = ["quiet", *(f"user-{it}" for it in range(1, args.users))]
        for at in range(0, len(users), 10):
            admin.allow([(user, f"{user}.{it}") for user in users[at : at + 10] for it in range(100)])
        cluster.settle(10)
        measure_overhead(pool, bare, full, 2 * args.rounds)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
