"""Commits offsets without a client library, so that its pauses between retries hide nothing."""

import os
import signal
import socket
import struct
import time
from contextlib import ExitStack
from itertools import count

from clusters import Cluster, Failure

OFFSET_COMMIT = 8
TIMEOUT_S = 120
# How long commits go on before the kill, and after the first that succeeds again.
MARGIN_S = 1


def text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


class Committer:
    """Tries the brokers in turn until one coordinates the group."""

    def __init__(self, stack: ExitStack, cluster: Cluster, topic: str) -> None:
        addresses = (it.partition(":") for it in cluster.bootstrap.split(","))
        self.sockets = [stack.enter_context(socket.create_connection((host, int(port)))) for host, _, port in addresses]
        self.cluster, self.topic, self.broker = cluster, topic, 0

    def commit(self, group: str, partitions: int, offset: int) -> None:
        head = struct.pack(">hhih", OFFSET_COMMIT, 2, 0, -1) + text(group) + struct.pack(">ihqi", -1, 0, -1, 1)
        offsets = b"".join(struct.pack(">iqh", index, offset, 0) for index in range(partitions))
        request = head + text(self.topic) + struct.pack(">i", partitions) + offsets
        deadline = time.monotonic() + TIMEOUT_S
        while (code := self.send(request)) != 0:
            if time.monotonic() > deadline:
                raise Failure(f"no broker accepts offsets; the last error code was {code}")
            self.broker = (self.broker + 1) % len(self.sockets)
            time.sleep(0.001)

    def send(self, request: bytes) -> int | None:
        """Returns the error code of the last partition, or None if the broker is gone."""
        connection = self.sockets[self.broker]
        try:
            connection.sendall(struct.pack(">i", len(request)) + request)
            (size,) = struct.unpack(">i", connection.recv(4, socket.MSG_WAITALL))
            return int(struct.unpack(">h", connection.recv(size, socket.MSG_WAITALL)[-2:])[0])
        except (OSError, struct.error):
            return None

    def longest_gap_ms(self) -> float:
        """Kills the coordinator's process between two commits."""
        offsets, start = count(), time.monotonic()
        while time.monotonic() < start + MARGIN_S:
            self.commit("probe", 1, next(offsets))
        last, end, longest = time.monotonic(), None, 0.0
        os.kill(self.cluster.servers[self.broker].pid, signal.SIGKILL)
        self.sockets[self.broker].close()
        while end is None or last < end:
            self.commit("probe", 1, next(offsets))
            now = time.monotonic()
            longest, last, end = max(longest, now - last), now, end or now + MARGIN_S
        return 1000 * longest
