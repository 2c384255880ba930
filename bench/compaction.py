"""Measures the compaction of 10 million updates of 100,000 keys, on three node processes.

Usage: python3 bench/compaction.py target/release/ringwood [MILLIONS OF UPDATES]
Needs ports 23401 to 23403, and 6 GiB in /var/tmp.
"""

import json
import random
import re
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

KEYS = 100_000
KEY_SIZE = 10
VALUE = "v" * 100
MILLIONS = int(sys.argv[2]) if len(sys.argv) > 2 else 10
PORT = 23401
RINGWOOD = [sys.argv[1], "--endpoints", f"127.0.0.1:{PORT}", "--timeout", "60s"]
MIB = 1 << 20


def run(args: str) -> str:
    return subprocess.run(RINGWOOD + args.split(), stdout=subprocess.PIPE, text=True, check=True).stdout


def p99_us() -> float:
    """Of 2,000 appends a second, to another log with the same leader and shard."""
    args = "bench --log log-0 --rate 2000 --warmup 100ms --duration 2s -o json"
    report = subprocess.run(RINGWOOD + args.split(), capture_output=True, check=False).stdout
    return float(json.loads(report)["p99_us"])


def load() -> None:
    lines = [f'{{"key":"{key:0{KEY_SIZE}}","text":"{VALUE}"}}\n'.encode() for key in range(KEYS)]
    with subprocess.Popen([*RINGWOOD, "append", "c", "--input", "json"], stdin=subprocess.PIPE) as append:
        assert append.stdin
        append.stdin.write(b"".join(lines))
        for _ in range(MILLIONS * 1_000_000 // KEYS - 1):
            append.stdin.write(b"".join(random.choices(lines, k=KEYS)))
    assert append.returncode == 0


def disk_size(node: Path) -> int:
    """The segments of `c` and of its kept log, which follow the 16 logs of `dev`."""
    files = node.glob("**/log-1[78]/segment-*")
    return sum(file.stat().st_blocks * 512 for file in files)


def anonymous_memory(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) << 10


def cleaner_seconds(pid: int) -> float:
    stats = (task.read_text() for task in Path(f"/proc/{pid}/task").glob("*/stat"))
    fields = next(stat for stat in stats if "(cleaner)" in stat).split()
    return (int(fields[13]) + int(fields[14])) / 100


def measure(node: Path, pid: int) -> None:
    run("log create c --compact --min-compaction-lag 1h")
    for log in ["log-0", "c"]:
        run(f"leader transfer {log} {node.name} --yes")
    load()
    time.sleep(3)
    at_rest = sorted(p99_us() for _ in range(3))
    full_size, memory, cpu = disk_size(node), [anonymous_memory(pid)], cleaner_seconds(pid)
    started = time.monotonic()

    def watch() -> None:
        # One record is at offset 0 until the run commits.
        while '"offset":"0"' in run("read c --count 1 -o json"):
            for _ in range(10):
                memory.append(anonymous_memory(pid))
                time.sleep(0.05)
        print(f"cleaning: {time.monotonic() - started:.1f} s, {cleaner_seconds(pid) - cpu:.1f} s of CPU time")

    run("log alter c --min-compaction-lag off --yes")
    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    time.sleep(1)
    during = [p99_us()]
    while watcher.is_alive():
        during.append(p99_us())
    # The last round ran partly after the cleaning.
    during = sorted(during[:-1] or during)
    time.sleep(3)
    live, size = KEYS * (KEY_SIZE + len(VALUE)), disk_size(node)
    print(f"records: {run('read c').count(VALUE):,} of {MILLIONS} million")
    print(f"disk: {full_size / MIB:.0f} MiB, then {size / MIB:.1f} MiB, {size / live:.2f} times the keys and values")
    print(f"the leader's memory grew by at most {(max(memory) - memory[0]) / MIB:.1f} MiB")
    ratio = during[len(during) // 2] / at_rest[1]
    print(f"append p99 in us: {at_rest} at rest, {during} during the cleaning; ratio of medians {ratio:.2f}")


def main() -> None:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as home:
        args = ["dev", "--processes", "--shards=1", f"--port={PORT}", f"--dir={home}/cluster"]
        with subprocess.Popen([sys.argv[1], *args], stdout=subprocess.PIPE, text=True) as dev:
            try:
                first_node = next(line for line in dev.stdout or [] if " pid " in line)
                name = re.findall(r"node-\d+", first_node)[0]
                measure(Path(home, "cluster", name), int(first_node.split()[-1]))
            finally:
                dev.terminate()


main()
