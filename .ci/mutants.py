"""Draws mutants with cargo-mutants, and runs the tests that need no other process against each. See .ci/mutants.

The tests of a package take minutes, so there are two rounds. The first runs the tests that are named like the
mutant's file or like a changed test file. The second shares the remaining time among the survivors, for the
package's other tests. A run ends at its first failure.
"""

import argparse
import json
import os
import random
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PRODUCT = re.compile(r"(core|net|net/kafka|bench|ops|ops/lib)/src/.*\.rs")
NOT_PRODUCT = re.compile(r"/tests(/|\.rs)|^core/src/(sim/|bugs)")
# cargo-mutants guesses these constructors for any generic type. They hardly ever exist, and each try costs a build.
GUESSED = re.compile(r" with .*\b(?!Arc|Rc|Box|BTree|Hash|VecDeque)[A-Z]\w*::(new|from|from_iter)\(")
# The test targets of each package that start no other process.
TARGETS = {
    "ringwood-core": ["--lib", "--test=it"],
    "ringwood-net": ["--lib", "--test=it"],
    "ringwood-kafka": ["--lib", "--test=requests"],
    "ringwood-bench": ["--lib"],
    "ringwood-ops": ["--lib"],
    "ringwood": ["--bins"],
}
# These parts of a path say nothing about its subject.
GENERIC_WORDS = {"core", "net", "kafka", "bench", "ops", "lib", "src", "mod", "main", "tests", "it", "support"}
# A mutant changes one small codegen unit. Without optimisation, the simulators would be too slow.
PROFILE = "--config=profile.dev.package.ringwood-core.codegen-units=256"
# The time for the related tests of one mutant in one target.
RELATED_SECONDS = 30
# The time that is kept for the last step, which checks that the failed tests pass without a mutant.
CONTROL_SECONDS = 90
# With this code, `timeout` reports that it has ended its command.
TIMEOUT_EXIT_CODE = 124


class Result(Enum):
    UNTESTED = "not tested in time"
    SURVIVED = "survived"
    STALLED = "caught by a timeout"
    CAUGHT = "caught"
    UNVIABLE = "does not compile"


@dataclass
class Mutant:
    name: str
    package: str
    file: str
    diff: str
    result: Result = Result.UNTESTED
    passed_count: int = 0
    has_passed_all: bool = False


@dataclass
class Run:
    """The result of one test program. A crash is a failure without a name."""

    passed_count: int = 0
    has_failed: bool = False
    failed_test: str | None = None
    has_timed_out: bool = False


def is_product(path: str) -> bool:
    return bool(PRODUCT.fullmatch(path)) and not NOT_PRODUCT.search(path)


def subject_words(paths: list[str]) -> set[str]:
    """The last part of each path that names a subject, without a plural ending."""
    words: set[str] = set()
    for path in paths:
        parts = [part for part in path.removesuffix(".rs").split("/") if part not in GENERIC_WORDS]
        words.update(part.removesuffix("s") for part in parts[-1:])
    return words


def is_related(test: str, words: set[str]) -> bool:
    modules = test.split("::")[:-1]
    return any(module.removesuffix("s") in words for module in modules)


def run_tests(program: str, tests: list[str], folder: Path, seconds: float) -> Run:
    """Ends the program at its first failure, or after `seconds`."""
    run = Run()
    if not tests:
        return run
    process = subprocess.Popen(
        [program, "--exact", *tests],
        cwd=folder,
        text=True,
        errors="replace",
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        process_group=0,
    )

    def time_out() -> None:
        run.has_timed_out = True
        process.kill()

    timer = threading.Timer(seconds, time_out)
    timer.start()
    try:
        for line in process.stdout or []:
            if re.fullmatch(r"test \S+ .*ok\n", line) and not line.startswith("test result"):
                run.passed_count += 1
            elif failure := re.fullmatch(r"test (\S+) .*FAILED\n", line):
                run.failed_test = failure[1]
                break
        else:
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    finally:
        timer.cancel()
        os.killpg(process.pid, signal.SIGKILL)
        process.communicate()
    run.has_failed = run.failed_test is not None or (process.returncode != 0 and not run.has_timed_out)
    return run


def git(*arguments: str) -> str:
    done = subprocess.run(["git", *arguments], cwd=ROOT, check=False, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"error: git {' '.join(arguments)} failed: {done.stderr.strip()}")
    return done.stdout


class Copy:
    """A copy of the working tree. It shares the compiled dependencies of the build folder."""

    def __init__(self, target: Path, deadline: float) -> None:
        self.source = target / "mutants/source"
        self.deadline = deadline
        self.environment = os.environ | {
            "CARGO_TARGET_DIR": str(target / "mutants/build"),
            "CARGO_BUILD_BUILD_DIR": str(target),
            "CARGO_PROFILE_DEV_INCREMENTAL": "true",
        }
        paths = git("ls-files", "--cached", "--others", "--exclude-standard").splitlines()
        wanted = {self.source / path: ROOT / path for path in paths if (ROOT / path).is_file()}
        for stale in [path for path in self.source.rglob("*") if path.is_file() and path not in wanted]:
            stale.unlink()
        # An unchanged file keeps its time, so that Cargo does not compile it again.
        for copy, original in wanted.items():
            if not copy.exists() or copy.read_bytes() != original.read_bytes():
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(original.read_bytes())

    def seconds_left(self) -> float:
        return self.deadline - time.monotonic()

    @contextmanager
    def planted(self, mutant: Mutant) -> Iterator[None]:
        path = self.source / mutant.file
        original = path.read_bytes()
        subprocess.run(["patch", "--quiet", path], input=mutant.diff, text=True, check=True)
        try:
            yield
        finally:
            path.write_bytes(original)

    def build(self, package: str, target: str) -> tuple[str, Path] | None:
        """Returns the test program and its package's folder, or `None` if the code does not compile."""
        command = ["cargo", "test", "--locked", "--no-run", "--message-format=json", PROFILE, "-p", package, target]
        limit = ["timeout", f"{max(self.seconds_left(), 0.1):.1f}"]
        done = subprocess.run(
            limit + command, cwd=self.source, env=self.environment, check=False, capture_output=True, text=True
        )
        if done.returncode == TIMEOUT_EXIT_CODE:
            raise TimeoutError
        for message in map(json.loads, done.stdout.splitlines()):
            if not done.returncode and message.get("executable") and message["profile"]["test"]:
                return message["executable"], Path(message["manifest_path"]).parent
        return None


class Campaign:
    def __init__(self, copy: Copy, changed_tests: list[str]) -> None:
        self.copy = copy
        self.changed_tests = changed_tests
        # The tests that have caught a mutant, by package and target.
        self.catchers: dict[tuple[str, str], set[str]] = {}

    def test(self, mutant: Mutant, wants_related: bool, seconds: float) -> None:
        """Runs the related tests or the others, for at most `seconds` in each target."""
        words = subject_words([mutant.file, *self.changed_tests])
        has_timed_out = False
        with self.copy.planted(mutant):
            for target in TARGETS[mutant.package]:
                built = self.copy.build(mutant.package, target)
                if not built:
                    mutant.result = Result.UNVIABLE
                    return
                program, folder = built
                listing = subprocess.check_output([program, "--list"], text=True)
                tests = re.findall(r"^(.*): test$", listing, re.MULTILINE)
                chosen = [test for test in tests if is_related(test, words) == wants_related]
                run = run_tests(program, chosen, folder, min(seconds, self.copy.seconds_left()))
                mutant.passed_count += run.passed_count
                has_timed_out |= run.has_timed_out
                if run.has_failed:
                    mutant.result = Result.CAUGHT
                    catchers = self.catchers.setdefault((mutant.package, target), set())
                    catchers.update([run.failed_test] if run.failed_test else [])
                    return
        if wants_related:
            mutant.result = Result.STALLED if has_timed_out else Result.SURVIVED
        else:
            mutant.has_passed_all = not has_timed_out

    def run(self, candidates: list[Mutant], count: int) -> list[Mutant]:
        """Returns `count` mutants that compile, if there are that many."""
        unviable_count = 0
        try:
            for number, mutant in enumerate(candidates):
                if number - unviable_count == count:
                    break
                self.test(mutant, True, RELATED_SECONDS)
                unviable_count += mutant.result == Result.UNVIABLE
                print(f"{mutant.result.value}: {mutant.name}", flush=True)
            survivors = [mutant for mutant in candidates if mutant.result == Result.SURVIVED]
            for number, mutant in enumerate(survivors):
                share = self.copy.seconds_left() / (len(survivors) - number)
                # One more part is for the builds.
                self.test(mutant, False, share / (len(TARGETS[mutant.package]) + 1))
                print(f"with the other tests, {mutant.result.value}: {mutant.name}", flush=True)
        except TimeoutError:
            print("the time is over")
        return [mutant for mutant in candidates if mutant.result != Result.UNVIABLE][:count]

    def check_catchers(self) -> None:
        """A test that fails anyway has caught nothing."""
        self.copy.deadline += CONTROL_SECONDS
        for (package, target), tests in self.catchers.items():
            try:
                built = self.copy.build(package, target)
            except TimeoutError:
                print("warning: no time was left to run the failed tests without a mutant")
                return
            if not built:
                sys.exit(f"error: {package} does not compile without a mutant")
            run = run_tests(built[0], sorted(tests), built[1], self.copy.seconds_left())
            if run.has_failed:
                sys.exit(f"error: {run.failed_test or package} also fails without a mutant")


def list_mutants(source: Path, selection: list[str]) -> list[Mutant]:
    command = ["cargo", "mutants", "--workspace", "--list", "--json", "--no-config", *selection]
    listed = json.loads(subprocess.check_output(command, cwd=source, text=True) or "[]")
    mutants = [Mutant(entry["name"], entry["package"], entry["file"], entry["diff"]) for entry in listed]
    return [mutant for mutant in mutants if is_product(mutant.file) and not GUESSED.search(mutant.name)]


def report(mutants: list[Mutant]) -> bool:
    """Prints the survivors. Returns whether every mutant was caught."""
    print()
    for mutant in mutants:
        if mutant.result == Result.SURVIVED:
            extent = "all tests of its package" if mutant.has_passed_all else "as many as the time allowed"
            print(f"SURVIVED {mutant.name} ({mutant.passed_count} tests passed, {extent})")
    results = [mutant.result for mutant in mutants]
    print(", ".join(f"{results.count(result)} {result.value}" for result in Result if result in results))
    return set(results) <= {Result.CAUGHT, Result.STALLED}


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/mutants")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("base", nargs="?", default="main", help="draw from the changes since this commit")
    where.add_argument("--file", nargs="+", default=[], help="draw from all of these files")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 16), help="repeats a draw")
    parser.add_argument("--count", type=int, default=25)
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--target", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--spent", type=int, default=0, help=argparse.SUPPRESS)
    options = parser.parse_args()

    seconds = 60 * options.minutes - options.spent - CONTROL_SECONDS
    copy = Copy(options.target, time.monotonic() + seconds)
    changed_tests = []
    if options.file:
        selection = [f"--file={path}" for path in options.file]
        scope = " ".join(options.file)
    else:
        base = git("merge-base", "HEAD", options.base).strip()
        diff = options.target / "mutants/changes.diff"
        diff.write_text(git("diff", "--no-color", "--no-ext-diff", base, "--", "*.rs"))
        selection = [f"--in-diff={diff}"]
        changed = git("diff", "--name-only", base, "--", "*.rs").splitlines()
        changed_tests = [path for path in changed if "/tests" in path and not path.startswith("ops/tests/")]
        scope = f"the changes since {base:.8}"
    candidates = list_mutants(copy.source, selection)
    if not candidates:
        sys.exit(f"error: {scope}: no product code to mutate; name an earlier commit, or use --file")
    print(f"{scope}: drawing {options.count} of {len(candidates)} mutants with --seed {options.seed}", flush=True)
    random.Random(options.seed).shuffle(candidates)

    campaign = Campaign(copy, changed_tests)
    mutants = campaign.run(candidates, options.count)
    if not mutants:
        sys.exit("error: no mutant compiles; check that the working tree does")
    campaign.check_catchers()
    sys.exit(0 if report(mutants) else 1)


if __name__ == "__main__":
    main()
