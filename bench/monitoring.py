"""Measures what monitoring costs: a scrape of every node each second, and one open live page.

Usage: python3 bench/monitoring.py target/release/ringwood [--rounds N] [--logs N]

Each round runs the same load with and without monitoring on one cluster, in alternating order.
The page's requests are real, but no browser draws it: that would run on another machine.
"""

import argparse
import http.client
import json
import random
import socket
import statistics
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

NODES = 3


def free_ports() -> int:
    """The first of NODES consecutive free ports, below the ephemeral range."""
    while True:
        first = random.randrange(28_000, 32_000)
        try:
            with ExitStack() as stack:
                for port in range(first, first + NODES):
                    stack.enter_context(socket.create_server(("127.0.0.1", port)))
        except OSError:
            continue
        return first


def poll(port: int, path: str, stop: threading.Event) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        while not stop.is_set():
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read()
            if response.status != 200:
                raise RuntimeError(f"{path}: {response.status} {body!r}")
            stop.wait(1)


def throughput(client: list[str], seconds: int, requests: list[tuple[int, str]]) -> float:
    bench = f"bench --closed --concurrency 1024 --warmup 1s --duration {seconds}s -o json"
    stop = threading.Event()
    with ThreadPoolExecutor(NODES + 1) as pool:
        pollers = [pool.submit(poll, port, path, stop) for port, path in requests]
        try:
            report = subprocess.run(client + bench.split(), stdout=subprocess.PIPE, check=False)
        finally:
            stop.set()
        for poller in pollers:
            poller.result()
    return float(json.loads(report.stdout)["acked_per_s"])


def measure(client: list[str], port: int, rounds: int, seconds: int) -> None:
    requests = [(port + node, "/metrics") for node in range(NODES)] + [(port, "/api/cluster")]
    costs = []
    for number in range(rounds):
        order = [True, False] if number % 2 else [False, True]
        rates = {on: throughput(client, seconds, requests if on else []) for on in order}
        costs.append(100 * (1 - rates[True] / rates[False]))
        print(f"without {rates[False]:9.0f}/s  with {rates[True]:9.0f}/s  cost {costs[-1]:+5.1f} %")
    error = statistics.stdev(costs) / len(costs) ** 0.5
    mean, median = statistics.mean(costs), statistics.median(costs)
    print(f"cost: mean {mean:+.1f} % (standard error {error:.1f}), median {median:+.1f} %")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=12, choices=range(2, 1000), metavar="N")
    parser.add_argument("--seconds", type=int, default=4, help="length of each run")
    parser.add_argument("--logs", type=int, default=0, help="idle logs to add")
    args = parser.parse_args()
    port = free_ports()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        command = [args.binary, "dev", "--port=0", f"--http-port={port}", f"--dir={directory}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as dev:
            try:
                ready = dev.stdout.readline().split() if dev.stdout else []
                if not ready:
                    raise SystemExit("the cluster did not start")
                client = [args.binary, "--endpoints", ready[1]]
                if args.logs:
                    names = [f"idle-{number}" for number in range(args.logs)]
                    create = [*client, "log", "create", "--timeout=120s", *names]
                    subprocess.run(create, stdout=subprocess.DEVNULL, check=True)
                measure(client, port, args.rounds, args.seconds)
            finally:
                dev.terminate()


if __name__ == "__main__":
    main()
