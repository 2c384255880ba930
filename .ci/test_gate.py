"""Tests of the stage runner and of the inventory."""

import re
import subprocess
import unittest

from inventory import ROOT, Command, Target, problems

SCRIPT = """
set -euo pipefail
export is_dry_run=inherited
source .ci/common.sh
source .ci/stages.sh
all=(idle bad good)
idle_stage=idle
stage_idle() { step false; }
stage_bad() { step false; step echo unreachable; }
stage_good() { step sleep 0.5; }
stage_interrupted() { kill -TERM $$; sleep 20; echo unreachable; }
run_stages gate "$@"
"""


class Stages(unittest.TestCase):
    def check(self, arguments, code, results):
        command = ["bash", "-c", SCRIPT, "gate", *arguments.split()]
        done = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)
        rows = re.findall(r"^(\w+) +(\w+) +[\d-]+ s  gate \1$", done.stdout, re.MULTILINE)
        self.assertEqual((done.returncode, ", ".join(map(" ".join, rows))), (code, results), done)
        return done.stdout + done.stderr

    def test_a_failure_ends_its_stage_and_not_the_run(self):
        self.assertNotIn("unreachable", self.check("", 1, "idle FAILED, bad FAILED, good passed"))

    def test_the_failed_step_is_repeated_at_the_end(self):
        output = self.check("bad good", 1, "bad FAILED, good passed")
        self.assertIn("==== bad failed\n== false", output.partition("==== good")[2])

    def test_only_named_stages_run_and_each_once(self):
        self.check("good good", 0, "good passed")

    def test_a_failure_in_the_background_fails_the_run(self):
        self.check("idle good", 1, "idle FAILED, good passed")

    def test_an_unknown_stage_is_refused_before_any_runs(self):
        self.assertIn("unknown stage 'god'", self.check("good god", 2, ""))

    def test_an_interrupted_run_shows_what_is_left(self):
        output = self.check("good interrupted bad", 130, "good passed, interrupted unfinished, bad unfinished")
        self.assertNotIn("unreachable", output)

    def test_a_dry_run_only_prints(self):
        self.assertEqual(self.check("--dry-run bad", 0, ""), "false\necho unreachable\n")


class Inventory(unittest.TestCase):
    def test_lost_tests_and_stale_filters_are_found(self):
        targets = [
            Target("p", "lib", "p", True, tests={"unit": False}),
            Target("p", "test", "slow", False, tests={"a::x": False, "b::x": False, "b::long": True}),
            Target("p", "test", "extra", True, ["bugs"]),
        ]
        needed = {
            "": "unit",
            "--test slow -- --skip=a::": "b::x",
            "--test slow a:: -- --test-threads 1": "a::x",
            "--test slow -- --ignored": "b::long",
            "--features p/bugs --test extra": "*",
        }
        self.assertEqual(problems(targets, [Command(it) for it in needed]), [])
        for missing, test in needed.items():
            commands = [Command(it + " --no-run" * (it == missing)) for it in needed]
            self.assertIn(f"nothing runs {test} of", problems(targets, commands)[0])
        [stale] = problems(targets, [Command(it) for it in [*needed, "--lib a::"]])
        self.assertIn("a:: selects no test", stale)
