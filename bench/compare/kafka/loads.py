"""The loads, and what is measured of them."""

import json
import random
import string
from dataclasses import dataclass
from itertools import product
from typing import Literal, NamedTuple

CLIENTS = {"bench": "ringwood bench --kafka", "tools": "Kafka's Java tools"}
SYSTEMS = {"ringwood": "Ringwood", "kafka": "Kafka", "kafka-flush": "Kafka, flush.messages=1"}


class Load(NamedTuple):
    title: str
    partitions: int
    size: int
    # Flags of `ringwood bench`, and settings of the Java producer that give similar batches.
    flags: str
    settings: str = ""
    # The title of a second measurement.
    second_title: str = ""
    kind: Literal[
        "produce", "latency", "delivery", "catch-up", "compacted",
        "transactions", "failover", "leader", "quiet",
    ] = "produce"
    # It takes long to set up, so `flush.messages=1` leaves it out.
    is_long: bool = False
    # Records per second, if the load has a fixed rate.
    rate: int = 0


SMALL = "--prepared 60 --concurrency 36000"
LARGE = "--prepared 250 --concurrency 9000", "batch.size=262144"
LOADS = {
    "delivery": Load("delivery", 100, 1024, "", kind="delivery"),
    "small": Load("produce 256 B, 1 partition", 1, 256, "--prepared 60 --concurrency 600"),
    "wide": Load("produce 256 B, 100 partitions", 100, 256, SMALL, "", "consume 256 B, 100 partitions"),
    "large": Load("produce 1 KiB in 256 KiB batches", 6, 1024, *LARGE, "consume 1 KiB"),
    "zstd": Load(
        "produce JSON with zstd", 6, 256,
        "--prepared 1000 --concurrency 36000 --json-records --compression zstd",
        "batch.size=65536 compression.type=zstd", "consume JSON with zstd",
    ),
    "latency": Load("produce to consume", 1, 256, "--readers 1", kind="latency"),
    "catch-up": Load("catch up from the disk", 6, 1024, *LARGE, "producer's p99 meanwhile", "catch-up", True),
    "compacted": Load("consume a compacted topic", 6, 256, "", "batch.size=65536", kind="compacted", is_long=True),
    "quiet": Load("latency, 2,000 quiet partitions", 2000, 256, "", kind="quiet", is_long=True),
    "leader": Load("slowest send when a leader dies", 6, 256, "", kind="leader", is_long=True),
    "transactions": Load("transactions, 1 producer", 6, 256, "", "", "transactions, 16 producers", "transactions"),
    "failover": Load("longest gap in offset commits", 6, 256, "", "", "longest gap in transactions", "failover", True),
}
# Delivery has a table of its own. The others kill servers, and a JVM that starts again is cold.
ON_REQUEST = ["delivery", "leader", "failover"]


def selected(names: list[str], rates: list[int], subscriber_counts: list[int]) -> list[tuple[str, Load]]:
    """The loads with their names. Delivery becomes a load for each rate and number of subscribers."""
    loads = []
    for name in names:
        if name != "delivery":
            loads.append((name, LOADS[name]))
            continue
        for rate, count in product(rates, subscriber_counts):
            title = f"{rate:,}/s to {count} subscriber{'s' * (count > 1)}"
            loads.append((name, LOADS[name]._replace(title=title, flags=f"--subscribers {count}", rate=rate)))
    return loads


@dataclass
class Sample:
    system: str
    client: str
    title: str
    # Records per second, or milliseconds.
    value: float
    is_latency: bool
    # All three servers together.
    cpu_us_per_record: float | None
    disk_bytes_per_record: float | None
    resident_mib: float | None
    # Whether the JVMs were warm for this figure.
    is_level: bool = False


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
