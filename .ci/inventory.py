"""Checks that the README's test command, a stage of .ci/run or a campaign of .ci/soak runs every test.

It takes the commands from dry runs of those scripts, and the names from the test programs. It also
fails for a filter that selects nothing, as after a test has moved.
"""

import json
import re
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# Ignored functions that other tests run as child processes.
ENTRY_POINTS = {"processes::child_main"}
# Stands for the tests of a target that is not listed. Only a command without a filter selects it.
WHOLE = "*"


@dataclass
class Target:
    package: str
    kind: str
    name: str
    is_default: bool
    features: list[str] = field(default_factory=list)
    # Whether each test is ignored.
    tests: dict[str, bool] = field(default_factory=lambda: {WHOLE: False})


class Command:
    """The arguments of one `cargo test --workspace`."""

    def __init__(self, arguments: str) -> None:
        self.arguments = arguments
        self.filters: list[str] = []
        self.options: dict[str, list[str]] = {}
        without_config = re.sub(r"--config=\S+", "", arguments)
        words = iter(without_config.replace("=", " ").split())
        for word in words:
            if word in ("--test", "--bench", "--skip", "--features", "--test-threads"):
                self.options.setdefault(word, []).append(next(words))
            elif word.startswith("-"):
                self.options[word] = []
            else:
                self.filters.append(word)

    def selects(self, target: Target) -> bool:
        enabled = self.options.get("--features", [])
        if "--no-run" in self.options or any(f"{target.package}/{it}" not in enabled for it in target.features):
            return False
        if not self.options.keys() & {"--test", "--bench", "--lib"}:
            return target.is_default
        if target.kind == "lib":
            return "--lib" in self.options
        return target.name in self.options.get(f"--{target.kind}", [])

    def runs(self, test: str, is_ignored: bool) -> bool:
        return (
            ("--include-ignored" in self.options or is_ignored == ("--ignored" in self.options))
            and (not self.filters or any(it in test for it in self.filters))
            and not any(it in test or test == WHOLE for it in self.options.get("--skip", []))
        )


def problems(targets: list[Target], commands: list[Command]) -> list[str]:
    found = []
    for target in targets:
        selecting = [it for it in commands if it.selects(target)]
        for test, is_ignored in target.tests.items():
            if test not in ENTRY_POINTS and not any(it.runs(test, is_ignored) for it in selecting):
                found.append(f"nothing runs {test} of the {target.kind} target {target.name} in {target.package}")
    for command in commands:
        tests = [test for it in targets if command.selects(it) for test in it.tests.items() if command.runs(*test)]
        for text in command.filters:
            if not any(text in name for name, _ in tests):
                found.append(f"{text} selects no test in: cargo test --workspace{command.arguments}")
    return found


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def list_tests(program: str, *flags: str) -> list[str]:
    return re.findall(r"^(.*): test$", output(program, "--list", *flags), re.MULTILINE)


def find_targets() -> list[Target]:
    targets = {}
    for package in json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1"))["packages"]:
        for it in package["targets"]:
            kind, features = it["kind"][0], it.get("required-features", [])
            if kind != "example":
                targets[it["src_path"]] = Target(package["name"], kind, it["name"], it["test"], features)
    # Benchmarks cannot list tests, and another feature would need another build.
    named = [f"--test={it.name}" for it in targets.values() if it.kind == "test" and not it.features]
    build = ["cargo", "test", "--workspace", "--no-run", "--message-format=json-render-diagnostics"]
    for message in map(json.loads, output(*build, "--lib", "--bins", *named).splitlines()):
        if (program := message.get("executable")) and message["profile"]["test"]:
            ignored = list_tests(program, "--ignored")
            targets[message["target"]["src_path"]].tests = {it: it in ignored for it in list_tests(program)}
    return list(targets.values())


def main() -> None:
    steps = output(".ci/run", "--dry-run") + output(".ci/soak", "--dry-run")
    commands = [Command(it) for it in re.findall(r"cargo test --workspace(.*)", steps)]
    targets = find_targets()
    if found := problems(targets, commands):
        sys.exit("\n".join(f"error: {it}" for it in found))
    print(f"each of {sum(len(it.tests) for it in targets)} tests in {len(targets)} targets has a command")


if __name__ == "__main__":
    main()
