"""Compares the instruction counts of the shards with instructions.tsv. It reads the benchmark's output.

Usage: instructions.py check | record REASON
"""

import csv
import re
import sys
from dataclasses import astuple, dataclass, fields
from pathlib import Path

TABLE = Path(__file__).resolve().with_name("instructions.tsv")
TOLERANCE_PERCENT = 3
RECORD = 'INSTRUCTIONS_REASON="..." .ci/soak instructions'


@dataclass
class Row:
    load: str
    instructions: int
    # Why the count has its present value.
    reason: str


def parse(output: str) -> dict[str, int]:
    """The counts that repeat exactly. Those of the client depend on the real clock."""
    counts = re.findall(r"^(.*, (?:leader|follower)): (\d+) instructions", output, re.MULTILINE)
    return {load: int(count) for load, count in counts}


def problems(rows: list[Row], counts: dict[str, int]) -> list[str]:
    found = [f"{load}: the table has no row" for load in counts.keys() - {row.load for row in rows}]
    for row in rows:
        count = counts.get(row.load)
        if count is None:
            found.append(f"{row.load}: the benchmark printed no count")
        elif not row.reason.strip():
            found.append(f"{row.load}: the table gives no reason")
        elif 100 * count > (100 + TOLERANCE_PERCENT) * row.instructions:
            found.append(f"{row.load}: {count} instructions are {count / row.instructions - 1:.1%} above the table")
    return found


def updated(rows: list[Row], counts: dict[str, int], reason: str) -> list[Row]:
    """A count within the tolerance keeps its row, so that small rises add up until one needs a reason."""
    kept = {
        row.load: row
        for row in rows
        if 100 * abs(counts.get(row.load, 0) - row.instructions) <= TOLERANCE_PERCENT * row.instructions
    }
    return [kept.get(load) or Row(load, count, " ".join(reason.split())) for load, count in counts.items()]


def main() -> None:
    lines = csv.reader(TABLE.read_text().splitlines()[1:], delimiter="\t", quoting=csv.QUOTE_NONE)
    rows = [Row(load, int(count), "".join(reason)) for load, count, *reason in lines]
    output = sys.stdin.read()
    print(output, end="")
    counts = parse(output)
    if not counts:
        sys.exit("error: the benchmark printed no counts")
    match sys.argv[1:]:
        case ["check"]:
            if found := problems(rows, counts):
                advice = f"Remove the cost, or accept it with: {RECORD}"
                sys.exit("\n".join([*(f"error: {problem}" for problem in found), advice]))
            if updated(rows, counts, "") != rows:
                print(f"A count has fallen by more than {TOLERANCE_PERCENT} %. Keep the gain with: {RECORD}")
        case ["record", reason] if reason.strip():
            table = [tuple(field.name for field in fields(Row)), *map(astuple, updated(rows, counts, reason))]
            TABLE.write_text("".join("\t".join(map(str, cells)) + "\n" for cells in table))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
