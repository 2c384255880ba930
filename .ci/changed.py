"""Prints, as shell assignments, the checks of `.ci/run --changed` and a note on what it leaves out.

Usage: changed.py [BASE]. It compares the working tree with its merge base with BASE, which is by default the
branch's upstream, or else main.
"""

import re
import shlex
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CLUSTER_TESTS = "ops/tests/cluster/"
STAGES = ["lint", "quick", "cluster", "faults", "clients", "compat", "deploy", "inventory"]
# Each folder's package, and those whose tests use it. The first match counts.
PACKAGES = {
    "core/": "ringwood-core ringwood-net ringwood-kafka ringwood-bench ringwood-ops ringwood",
    "net/kafka/": "ringwood-kafka ringwood-ops ringwood",
    "net/": "ringwood-net ringwood-kafka ringwood-bench ringwood-ops ringwood",
    "bench/": "ringwood-bench ringwood-ops ringwood",
    "ops/lib/": "ringwood-ops ringwood",
    "ops/": "ringwood",
}
# Files that only the linters or a campaign read.
UNTESTED = r"bench/(compare/|[^/]*\.(py|sh)$)|net/fuzz/|docs/|[A-Z]+(\.md)?$|\.gitignore|\.ci/\w+\.tsv"
# The pages that tests read, and the place of those tests.
PAGES = {
    "README.md": "ops/tests/smoke",
    "docs/operate/monitoring.md": "ops/tests/web/",
    "docs/reference/client-protocol.md": "core/tests/it",
    "docs/reference/peer-protocol.md": "core/tests/it",
    "docs/use/embedding.md": "net/tests/it",
    "docs/use/getting-started.md": "ops/tests/kafka/",
    "docs/use/kafka.md": "ops/tests/kafka/",
}
# The files that select each further stage.
PATHS = {
    "cluster": r"ops/tests/sandbox|bench/benches/",
    "faults": r"core/(src/(raft|log|bugs)|tests/(bugs|exhaustive|support|it/raft))|net/(src/(disk|ring)|tests/faults)",
    "clients": r"net/kafka/src/|ops/.*\b(kafka|web|backup|tiering|logins|namespaces|oauth)\b",
    "compat": r"core/(src/(frame|catalog|topology)|tests/golden)|net/(src/config|examples)"
    r"|ops/tests/cluster/(compat|model)|ops/tests/fixtures/",
    "deploy": r"ops/deploy/",
    "inventory": r"ops/tests/cluster/main\.rs|.*/tests/[^/]*\.rs",
}
# The cluster tests of lost data and of access, which follow every change to the binary.
ESSENTIAL = {"corruption::", "dev::", "full_disk::", "recovery::", "security::revocation::", "write_paths::"}


@dataclass
class Selection:
    stages: set[str] = field(default_factory=lambda: {"lint"})
    packages: set[str] = field(default_factory=set)
    filters: set[str] = field(default_factory=set)


def select(paths: list[str], modules: set[str]) -> Selection | None:
    """`modules` are those of the cluster tests. `None` stands for everything."""
    chosen = Selection()
    for path in (PAGES.get(it, it) for it in paths):
        if re.match(UNTESTED, path):
            continue
        folder = next((it for it in PACKAGES if path.startswith(it)), None)
        if not folder or path.endswith("Cargo.toml") or path.startswith(("net/testing/", CLUSTER_TESTS + "harness")):
            return None
        chosen.stages |= {stage for stage, pattern in PATHS.items() if re.match(pattern, path)}
        packages = PACKAGES[folder].split()
        is_source = path.startswith(folder + "src/") and not re.search(r"/tests(/|\.rs)", path)
        chosen.packages.update(packages if is_source else packages[:1])
        if not path.startswith((CLUSTER_TESTS, "ops/deploy/", "ops/tests/kafka/", "ops/tests/web/")):
            chosen.stages.add("quick")
        if is_source or path.startswith(CLUSTER_TESTS):
            words = re.split(r"[/.]", path)
            chosen.filters |= {f"{it}::" for it in modules if it in words or it.removesuffix("s") in words}
            chosen.stages.add("cluster")
        if is_source:
            chosen.filters |= ESSENTIAL
    # Without a filter, all would run.
    chosen.filters = chosen.filters or {"dev::"}
    return chosen


def git(*arguments: str, check: bool = True) -> list[str]:
    done = subprocess.run(["git", *arguments], cwd=ROOT, check=False, capture_output=True, text=True)
    if check and done.returncode:
        sys.exit(f"error: git {' '.join(arguments)} failed: {done.stderr.strip()}")
    return done.stdout.splitlines()


def main() -> None:
    named = sys.argv[1:] or git("rev-parse", "--verify", "--quiet", "@{upstream}", check=False) or ["main"]
    [base] = git("merge-base", "HEAD", named[0])
    paths = git("diff", "--name-only", "--no-renames", base) + git("ls-files", "--others", "--exclude-standard")
    modules = {it.stem for it in (ROOT / CLUSTER_TESTS).iterdir() if it.suffix != ".c"} - {"main", "harness"}
    note = f"files changed since {base:.8}: {len(paths)}"
    if chosen := select(paths, modules):
        unaffected = set(PACKAGES["core/"].split()) - chosen.packages
        left_out = {
            " the stages": set(STAGES) - chosen.stages,
            " the tests of": unaffected,
            ", in the stage cluster, all or most of": {
                it for it in modules if "cluster" in chosen.stages and f"{it}::" not in chosen.filters
            },
        }
        note += "".join(f"\nleft out{what} {' '.join(sorted(it))}" for what, it in left_out.items() if it)
        print(f"chosen=({' '.join(it for it in STAGES if it in chosen.stages)})")
        print(f"cluster_filters=({' '.join(sorted(chosen.filters))})")
        print(f"export UNAFFECTED_PACKAGES={shlex.quote(' '.join(sorted(unaffected)))}")
    else:
        note += "\nleft out nothing, since one of them can affect every test"
    print(f"note={shlex.quote(note)}")


if __name__ == "__main__":
    main()
