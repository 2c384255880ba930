"""Compares `backup create` with `read` on three nodes, and measures its memory and a restore.

Usage: python3 bench/backup.py RINGWOOD_BINARY [DIR]
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

RECORD_SIZE = 1024
RECORD_COUNT = 1_000_000
ROUND_COUNT = 3
ROUND_SECONDS = 10
PORT = 17601


def run(command: list[str]) -> tuple[float, float]:
    """Returns the command's seconds, and its peak resident MiB."""
    started = time.monotonic()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        sys.exit(f"failed: {' '.join(command)}")
    return time.monotonic() - started, usage.ru_maxrss / 1024


def measure(command: list[str], output: Path | None) -> tuple[float, float]:
    """Repeats a command for at least a round. Returns its rate in MB of records per second, and its peak MiB."""
    runs: list[tuple[float, float]] = []
    while (seconds := sum(it[0] for it in runs)) < ROUND_SECONDS:
        if output and output.exists():
            shutil.rmtree(output)
        runs.append(run(command))
    return len(runs) * RECORD_SIZE * RECORD_COUNT / 1e6 / seconds, max(it[1] for it in runs)


def compare(binary: str, home: Path) -> None:
    location, restored = home / "backup", home / "restored"
    node = ["--cluster", "copy", "--node", "a", "--voters", "a=127.0.0.1"]
    commands = {
        "read": [binary, "read", "log-0"],
        "create": [binary, "backup", "create", str(location)],
        "verify": [binary, "backup", "verify", str(location)],
        "restore": [binary, "backup", "restore", str(location), str(restored), *node],
    }
    outputs = {"create": location, "restore": restored}
    run([binary, "append", "log-0", "--count", str(RECORD_COUNT), "--size", str(RECORD_SIZE)])
    rounds = [{name: measure(command, outputs.get(name)) for name, command in commands.items()} for _ in range(ROUND_COUNT)]
    for name in commands:
        rate = statistics.median(it[name][0] for it in rounds)
        low, *_, high = ratios = sorted(it[name][0] / it["read"][0] for it in rounds)
        memory = max(it[name][1] for it in rounds)
        print(f"{name}: {rate:.0f} MB/s, {statistics.median(ratios):.2f} of read ({low:.2f} to {high:.2f}), {memory:.0f} MiB")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    if "NODES_LOCK_HELD" not in os.environ:
        os.execv(Path(__file__).resolve().parents[1] / ".ci/alone", ["alone", sys.executable, *sys.orig_argv[1:]])
    binary, base = sys.argv[1], (sys.argv[2:] or ["/var/tmp"])[0]
    os.environ["RINGWOOD_ENDPOINTS"] = f"127.0.0.1:{PORT}"
    with tempfile.TemporaryDirectory(dir=base) as home:
        dev = [binary, "dev", "--processes", "--shards", "1", "--port", str(PORT), "--dir", f"{home}/nodes"]
        with subprocess.Popen([*dev, "--log-level", "error"], stdout=subprocess.PIPE) as nodes:
            try:
                if not nodes.stdout or not nodes.stdout.readline().startswith(b"ready"):
                    sys.exit("the nodes did not start")
                compare(binary, Path(home))
            finally:
                nodes.terminate()


if __name__ == "__main__":
    main()
