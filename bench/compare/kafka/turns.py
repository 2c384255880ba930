"""Measures how Kafka consumers share three Ringwood nodes.

Replays read old records from their leader as fast as they can. Meanwhile one kcat follows a topic with one partition,
and two others topics with 200. Needs kcat.
"""

import argparse
import itertools
import json
import random
import selectors
import socket
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from capacity import await_health, show
from clusters import Failure, addresses, run, run_alone, start_ringwood
from first_pass import BALANCE_SECONDS

RECORD_SIZE = 450_000
RECORD_COUNT = 300
# Each followed topic's partitions, and the records that it gets at a time.
FOLLOWED = {"narrow": (1, 1), "sparse": (200, 1), "wide": (200, 40)}
SEND_SECONDS = 0.08


def fetch(offset: int) -> bytes:
    """A Fetch of version 4 for the old records, with the limits of Kafka's consumer."""
    body = struct.pack(">hhihiiiibih7siiqi", 1, 4, 1, 0, -1, 500, 1, 50 << 20, 0, 1, 7, b"history", 1, 0, offset, 1 << 20)
    return struct.pack(">i", len(body)) + body


def replay(address: str, count: int, until: float) -> list[int]:
    """The bytes that each replay has got. It discards a response, and then asks again."""
    host, _, port = address.rpartition(":")
    sizes, unread, room = [0] * count, [0] * count, bytearray(16 << 20)
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        sockets = [stack.enter_context(socket.create_connection((host, int(port)))) for _ in range(count)]
        for at, it in enumerate(sockets):
            it.sendall(fetch(0))
            selector.register(it, selectors.EVENT_READ, at)
        while time.monotonic() < until:
            for at in (key.data for key, _ in selector.select(0.2)):
                unread[at] = unread[at] or struct.unpack(">i", sockets[at].recv(4, socket.MSG_WAITALL))[0]
                size = sockets[at].recv_into(room, min(unread[at], len(room)), socket.MSG_TRUNC)
                unread[at], sizes[at] = unread[at] - size, sizes[at] + size
                if not unread[at]:
                    sockets[at].sendall(fetch(random.randrange(RECORD_COUNT - 10)))
    return sizes


def produce(topic: str, partitions: list[int], address: str) -> None:
    """Sends one record to each partition. Its value is the time."""
    value = f"{time.monotonic():.6f}\n".encode()
    record = bytes([2 * (6 + len(value)), 0, 0, 0, 1, 2 * len(value)]) + value + b"\0"
    checked = struct.pack(">hiqqqhii", 0, 0, 0, 0, -1, -1, -1, 1) + record
    checksum = 0xFFFFFFFF
    for byte in checked:
        checksum ^= byte
        for _ in range(8):
            checksum = checksum >> 1 ^ 0x82F63B78 * (checksum & 1)
    batch = struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, checksum ^ 0xFFFFFFFF) + checked
    body = struct.pack(">hhihhhiih", 0, 3, 1, 0, -1, -1, 30_000, 1, len(topic)) + topic.encode() + struct.pack(">i", len(partitions))
    body += b"".join(struct.pack(">ii", it, len(batch)) + batch for it in partitions)
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(struct.pack(">i", len(body)) + body)
        connection.recv(1)


def delays(follower: subprocess.Popen[str]) -> list[tuple[float, float]]:
    """When each record was sent, and its delay."""
    return [(float(it), time.monotonic() - float(it)) for it in follower.stdout or []]


def measure(args: argparse.Namespace, binary: str) -> None:
    client = [binary, f"--endpoints={','.join(addresses(args.port + 3))}"]
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.dir)))
        cluster = start_ringwood(stack, home, args.port, binary, 1, ["--memory=8GiB"])
        await_health(client)
        for topic, (partitions, _) in {"history": (1, 0), **FOLLOWED}.items():
            run([*client, "topic", "create", topic, f"--partitions={partitions}"])
        await_health(client)
        kcat = ["kcat", "-q", "-b", cluster.bootstrap]
        subprocess.run([*kcat, "-P", "-t", "history"], input=(b"x" * RECORD_SIZE + b"\n") * RECORD_COUNT, check=True)
        run([*client, "leader", "balance", "--yes"])
        time.sleep(BALANCE_SECONDS)
        cluster.settle(10)
        metadata = json.loads(run([*kcat, "-LJ", "-t", "history"]))
        leader = metadata["topics"][0]["partitions"][0]["leader"]
        address = next(it["name"] for it in metadata["brokers"] if (it["id"] == leader) != args.remote)
        for count, _ in itertools.product(args.replays, range(args.rounds)):
            with ThreadPoolExecutor() as pool, ExitStack() as followers:
                results = {}
                for topic in FOLLOWED:
                    command = [*kcat, "-Cu", "-t", topic, "-o", "end", "-f", "%s"]
                    follower = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
                    followers.callback(follower.terminate)
                    results[topic] = pool.submit(delays, follower)
                time.sleep(2)
                began = time.monotonic()
                sizes = pool.submit(replay, address, count, began + args.seconds)
                while not sizes.done():
                    for topic, (partitions, at_once) in FOLLOWED.items():
                        produce(topic, random.sample(range(partitions), at_once), address)
                        time.sleep(SEND_SECONDS)
                time.sleep(2)
            narrow, sparse, wide = (1e3 * median(delay for at, delay in it.result() if at > began + 1) for it in results.values())
            show(f"{binary}, {count} replays", {
                "MB/s": sum(sizes.result()) / 1e6 / args.seconds, "slowest/fastest": min(sizes.result()) / max(sizes.result()),
                "narrow ms": narrow, "sparse ms": sparse, "wide ms": wide,
                "sparse/narrow": sparse / narrow, "wide/narrow": wide / narrow,
            })


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ringwood", nargs="+", help="the binaries that serve")
    parser.add_argument("--replays", nargs="+", default=[80, 256], type=int)
    parser.add_argument("--remote", action="store_true", help="replay through another node than the leader")
    parser.add_argument("--rounds", default=3, type=int)
    parser.add_argument("--seconds", default=10, type=float)
    parser.add_argument("--dir", default="/var/tmp", help="for temporary data")
    parser.add_argument("--port", default=19400, type=int, help="the first of six ports")
    args = parser.parse_args()
    run_alone()
    for binary in args.ringwood:
        measure(args, binary)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
