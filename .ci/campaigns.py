"""Reads and updates campaigns.tsv, which has the last pass and the next seed of each campaign of .ci/soak.

Usage: campaigns.py stalest DURATION | seed NAME | record NAME SECONDS NEXT_SEED
"""

import csv
import re
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

TABLE = Path(__file__).resolve().with_name("campaigns.tsv")
SECONDS_MAX = 20 * 60
NEVER = "-"

Row = dict[str, str]


def stalest(rows: list[Row], budget: int) -> list[str]:
    """The campaigns that fit, oldest pass first. One that has no time yet counts as the longest allowed."""
    names = []
    for row in sorted(rows, key=lambda it: (it["passed"] != NEVER, it["passed"])):
        seconds = SECONDS_MAX if row["seconds"] == NEVER else min(int(row["seconds"]), SECONDS_MAX)
        if seconds <= budget:
            budget -= seconds
            names.append(row["campaign"])
    return names


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=TABLE.parent, text=True).strip()


def record(rows: list[Row], row: Row, seconds: str, next_seed: str) -> None:
    if int(seconds) > SECONDS_MAX:
        print(f"warning: {row['campaign']} took over 20 minutes; unless it had to build first, split it")
    if git("status", "--porcelain", "--", ":/", f":!{TABLE.name}"):
        print("warning: the pass is not recorded, because the working tree differs from its commit")
        return
    now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%MZ")
    row.update(commit=git("rev-parse", "--short=8", "HEAD"), passed=now, seconds=seconds, next_seed=next_seed)
    TABLE.write_text("".join("\t".join(it) + "\n" for it in [list(row), *(list(it.values()) for it in rows)]))


def main() -> None:
    rows = list(csv.DictReader(TABLE.read_text().splitlines(), delimiter="\t"))
    by_name = {it["campaign"]: it for it in rows}
    match sys.argv[1:]:
        case ["stalest", duration]:
            if not (parts := re.fullmatch(r"(\d+)(min|h)", duration)):
                sys.exit(f"error: '{duration}' is not a duration such as 20min or 2h")
            if not (names := stalest(rows, int(parts[1]) * {"min": 60, "h": 3600}[parts[2]])):
                sys.exit(f"error: no campaign is known to fit in {duration}")
            print(*names)
        case ["seed", name]:
            print(by_name[name]["next_seed"])
        case ["record", name, seconds, next_seed]:
            record(rows, by_name[name], seconds, next_seed)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
