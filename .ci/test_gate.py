"""Tests of the stage runner, the selection of tests and campaigns, the checks of campaigns, and the inventory."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import api
import instructions
import mutants
from campaigns import TABLE, stalest
from changed import ESSENTIAL, PAGES, STAGES, select
from inventory import ROOT, Command, Target, problems

SCRIPT = """#!/usr/bin/env bash
set -euo pipefail
export is_dry_run=inherited
source .ci/common.sh
source .ci/stages.sh
all=(idle bad good ${MORE:-})
idle_stage=idle
selector=--pick
select_stages() { echo "chosen=($1) note='left out the rest'"; }
stage_idle() { step false; }
stage_bad() { step false; step echo unreachable; }
stage_good() { step sleep 0.5; }
stage_interrupted() { kill -TERM $$; sleep 20; echo unreachable; }
stage_busy_a() { step sh -c 'ulimit -t 2; while :; do :; done' || true; }
stage_busy_b() { step flock --nonblock --conflict-exit-code 0 "$NODES_LOCK" false; }
stage_tests() { step .ci/test-program "$target/build/sample/out/sample"; }
run_stages "$0" "$@"
"""

# Each test notes that it has run. `flaky` fails unless FIXED is set, and its name contains that of another.
SAMPLE = """
fn note(name: &str) { println!("ran {name}."); }
#[test] fn fla() { note("fla") }
#[test] fn flaky() { note("flaky"); assert!(std::env::var("FIXED").is_ok()) }
#[test] fn slow() { note("slow"); std::thread::sleep(std::time::Duration::from_secs(1)) }
#[test] #[ignore = "a reason"] fn never() { note("never") }
"""

# A library, and a crate whose types it re-exports.
INNER = """
#[derive(Clone)] pub struct Limits { pub bytes: u64 }
impl Limits {
    pub const fn new(bytes: u64) -> Self { Self { bytes } }
    #[doc(hidden)] pub fn secret() {}
}
pub enum Mode { Fast, Slow { millis: u32 } }
#[non_exhaustive] pub enum Fault { Closed }
mod private { pub struct Linked(pub u8); }
pub use private::Linked;
pub struct Internal;
"""
OUTER = """
pub use inner::{Fault, Limits, Mode};
#[doc(no_inline)] pub use inner::Linked;
pub use client::Client;
pub mod client {
    pub struct Client(u8);
    impl Client { pub fn limit(&self, limits: crate::Limits) {} }
    pub trait Sink { fn put(&self); }
}
"""


class Sandbox(unittest.TestCase):
    """Has a build folder and a lock of its own."""

    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = {**os.environ, "CARGO_TARGET_DIR": str(self.home), "NODES_LOCK": str(self.home / "lock")}
        for name in ("NODES_LOCK_HELD", "UNAFFECTED_PACKAGES"):
            self.env.pop(name, None)

    def call(self, *command, cwd=ROOT, **env):
        return subprocess.run(command, cwd=cwd, env=self.env | env, check=False, capture_output=True, text=True)


class Versions(Sandbox):
    def call_with(self, program, version, *command):
        """`program` only prints `version`. Maven and Go fail, so that nothing is fetched."""
        for name, body in {"mvn": "exit 9", "go": "exit 9", program: f"echo {version}"}.items():
            (self.home / name).write_text(f"#!/bin/sh\n{body}\n")
            (self.home / name).chmod(0o755)
        return self.call(*command, PATH=f"{self.home}:{os.environ['PATH']}")

    def test_the_java_builds_name_an_old_compiler(self):
        for script in (".ci/build-aeron", ".ci/build-kafka-clients"):
            done = self.call_with("javac", "javac 17.0.13", script)
            self.assertEqual((done.returncode, done.stderr), (1, "error: install javac 25 or later; found javac 17.0.13\n"))

    def test_only_the_major_version_counts(self):
        for version, code in {"v26.0.0": 0, "v100.1.0": 0, "v25.99.0": 1, "v9.0.0": 1, "": 1}.items():
            done = self.call_with("node", version, "bash", "-c", "source .ci/common.sh; require_version node 26")
            self.assertEqual(done.returncode, code, version)

    def test_a_missing_program_is_named(self):
        done = self.call("bash", "-ec", "source .ci/common.sh; require_version no-such-compiler 3")
        self.assertEqual((done.returncode, done.stderr), (1, "error: install no-such-compiler 3 or later; found none\n"))


class Stages(Sandbox):
    def check(self, arguments, code, results, **env):
        script = self.home / "gate"
        script.write_text(SCRIPT)
        script.chmod(0o755)
        done = self.call(script, *arguments.split(), **env)
        rows = re.findall(r"^(\w+) +(\w+) +[\d-]+ s  \S*gate \1$", done.stdout, re.MULTILINE)
        self.assertEqual((done.returncode, ", ".join(map(" ".join, rows))), (code, results), done)
        return done.stdout + done.stderr

    def check_tests(self, arguments, code, results, **env):
        """Returns the tests that have run, and the output."""
        program = self.home / "build/sample/out/sample"
        if not program.exists():
            program.parent.mkdir(parents=True)
            subprocess.run(["rustc", "--test", "-o", program, "-"], input=SAMPLE, text=True, check=True)
        output = self.check(arguments, code, results, MORE="tests", RUST_TEST_NOCAPTURE="1", RUST_BACKTRACE="0", **env)
        # The summary repeats the lines after a panic, which can be those of another test.
        before_summary = output.partition("==== tests failed")[0]
        return sorted(re.findall(r"ran (\w+)\.", before_summary)), output

    def test_failed_repeats_only_the_tests_that_have_not_passed(self):
        self.assertEqual(self.check_tests("good tests", 1, "good passed, tests FAILED")[0], ["fla", "flaky", "slow"])
        self.assertEqual(self.check_tests("--failed", 1, "tests FAILED")[0], ["flaky"])
        ran, output = self.check_tests("--failed", 0, "tests passed", FIXED="1")
        self.assertEqual(ran, ["flaky"])
        self.assertIn("have not passed: flaky\n", output)
        self.assertIn("last run: nothing", self.check("--failed", 0, ""))
        self.assertEqual(len(self.check_tests("tests", 0, "tests passed", FIXED="1")[0]), 3)

    def test_failed_needs_an_earlier_run_and_no_stages(self):
        self.assertIn("no earlier run", self.check("--failed", 2, ""))
        self.assertIn("selects the stages itself", self.check("--failed good", 2, ""))

    def test_the_longest_test_comes_first(self):
        self.assertRegex(self.check_tests("tests", 1, "tests FAILED")[1], r"time  test\n +[1-9]\d* s  slow\n +\d+ s  fla")

    def test_unaffected_packages_are_left_out(self):
        self.env["UNAFFECTED_PACKAGES"] = "p-a p-b"
        self.assertEqual(self.check_tests("tests", 0, "tests passed", CARGO_PKG_NAME="p-b")[0], [])
        self.assertEqual(len(self.check_tests("tests", 1, "tests FAILED", CARGO_PKG_NAME="p")[0]), 3)

    def test_each_step_has_its_cpu_time(self):
        output = self.check("good bad busy_a", 1, "good passed, bad FAILED, busy_a passed", MORE="busy_a")
        self.assertRegex(output, r" 0 s  good: sleep 0.5\n.* 0 s  bad: false\n.* [12] s  busy_a: sh")

    def test_a_run_holds_the_lock(self):
        self.check("busy_b", 0, "busy_b passed", MORE="busy_b")

    def test_a_name_selects_its_pieces(self):
        self.assertRegex(self.check("--dry-run busy", 0, "", MORE="busy_a busy_b"), r"^sh .*\nflock .*\n$")
        self.check("bus", 2, "", MORE="busy_b")

    def test_a_selection_says_what_it_left_out(self):
        self.assertIn("left out the rest\n\nstage ", self.check("--pick good", 0, "good passed"))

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
        results = "good passed, interrupted unfinished, bad unfinished"
        output = self.check("good interrupted bad", 130, results, MORE="interrupted")
        self.assertNotIn("unreachable", output)

    def test_a_dry_run_only_prints(self):
        self.assertEqual(self.check("--dry-run bad", 0, ""), "false\necho unreachable\n")


class Lock(Sandbox):
    def test_a_second_command_waits_and_a_nested_one_does_not(self):
        first = [".ci/alone", ".ci/alone", "sh", "-c", "echo; read line"]
        pipes = {"cwd": ROOT, "env": self.env, "text": True, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(first, **pipes) as holder:
            holder.stdout.readline()
            waiter = self.call("timeout", "3", ".ci/alone", "true")
        self.assertEqual((waiter.returncode, waiter.stderr[:7]), (124, "waiting"))
        self.assertEqual(self.call(".ci/alone", "true").returncode, 0)


class Changed(unittest.TestCase):
    def select(self, *paths):
        return select(paths, {"backup", "leases", "plans"})

    def test_source_selects_its_users_and_its_cluster_tests(self):
        chosen = self.select("ops/lib/src/backup/mod.rs")
        self.assertEqual(chosen.stages, {"lint", "quick", "cluster", "clients"})
        self.assertEqual(chosen.packages, {"ringwood-ops", "ringwood"})
        self.assertEqual(chosen.filters, ESSENTIAL | {"backup::"})
        self.assertIn("leases::", self.select("core/src/lease/mod.rs").filters)
        self.assertIn("faults", self.select("core/src/raft/mod.rs").stages)

    def test_a_test_selects_only_its_package(self):
        chosen = self.select("core/tests/it/seeds.rs")
        self.assertEqual((chosen.stages, chosen.packages), ({"lint", "quick"}, {"ringwood-core"}))
        chosen = self.select("ops/tests/cluster/plans.rs")
        self.assertEqual((chosen.stages, chosen.filters), ({"lint", "cluster"}, {"plans::"}))

    def test_a_page_selects_tests_only_if_they_read_it(self):
        self.assertEqual(self.select("docs/use/guarantees.md", "CHANGELOG.md").stages, {"lint"})
        self.assertEqual(self.select("docs/use/embedding.md").packages, {"ringwood-net"})
        self.assertEqual([it for it in PAGES if not (ROOT / it).exists()], [])

    def test_shared_and_unknown_files_select_everything(self):
        for path in ("Cargo.lock", "net/Cargo.toml", ".ci/run", "net/testing/src/lib.rs", "new/file"):
            self.assertIsNone(self.select("docs/a.md", path), path)

    def test_it_knows_the_stages_of_the_gate(self):
        self.assertIn(f"\nall=({' '.join(STAGES)})\n", (ROOT / ".ci/run").read_text())


class Campaigns(Sandbox):
    def test_the_stalest_that_fit_are_chosen(self):
        rows = [("new", "2030-02", "60"), ("old", "2030-01", "900"), ("never", "-", "-")]
        rows = [dict(zip(("campaign", "passed", "seconds"), it, strict=True)) for it in rows]
        chosen = [stalest(rows, 60 * it) for it in (5, 16, 20, 36)]
        self.assertEqual(chosen, [["new"], ["old", "new"], ["never"], ["never", "old", "new"]])

    def test_each_campaign_has_a_row(self):
        functions = set(re.findall(r"^stage_(\w+)\(", (ROOT / ".ci/soak").read_text(), re.MULTILINE))
        self.assertLessEqual(functions, {it.split("\t")[0] for it in TABLE.read_text().splitlines()})

    def test_only_a_pass_of_a_commit_is_recorded_and_moves_the_seeds_on(self):
        clone = self.home / "clone"
        shutil.copytree(ROOT / ".ci", clone / ".ci")
        table = clone / ".ci" / TABLE.name
        table.write_text("campaign\tcommit\tpassed\tseconds\tnext_seed\nseeds_large\t-\t-\t-\t7\n")
        commit = "git init -q && git add . && git -c user.name=n -c user.email=e commit -qm m && git rev-parse --short=8 @"
        head = self.call("sh", "-c", commit, cwd=clone).stdout.strip()
        (self.home / "cargo").write_text('#!/bin/sh\necho "from $RINGWOOD_SEED."; exit $CODE')
        (self.home / "cargo").chmod(0o755)

        def run(code):
            done = self.call(".ci/soak", "--for", "20min", cwd=clone, CODE=code, PATH=f"{self.home}:{os.environ['PATH']}")
            row = table.read_text().splitlines()[1].split("\t")
            return re.findall(r"from (\d+)\.", done.stdout), row[1], row[4]

        self.assertEqual(run("1"), (["7"], "-", "7"))
        self.assertEqual(run("0"), (["7"], head, "207"))
        self.assertEqual(run("0"), (["207"], head, "407"))
        (clone / "edit").touch()
        self.assertEqual(run("0"), (["407"], head, "407"))


class Api(Sandbox):
    def reference(self, edits: dict[str, str]) -> dict[str, api.Item]:
        folder = Path(tempfile.mkdtemp(dir=self.home))
        for name, source in {"inner": INNER, "outer": OUTER}.items():
            for old, new in edits.items():
                source = source.replace(old, new)
            (folder / f"{name}.rs").write_text(source)
        common = "--edition=2024 --crate-type=lib --cap-lints=allow"
        commands = f"rustc {common} --emit=metadata inner.rs && rustdoc {common} inner.rs"
        commands += f" && rustdoc {common} --extern=inner=libinner.rmeta outer.rs"
        subprocess.run(["sh", "-c", commands], cwd=folder, check=True)
        return api.read_reference(folder / "doc", ["outer"])

    def breaks(self, edits: dict[str, str]) -> set[str]:
        return api.find_breaks(self.reference({}), self.reference(edits))

    def test_breaks_are_found_also_in_reexported_types(self) -> None:
        edits = {
            "pub fn limit": "fn limit",
            "pub const fn new": "fn new",
            "#[derive(Clone)]": "#[non_exhaustive]",
            "Fast,": "Fast, Idle,",
            "millis: u32": "millis: u64",
            "{Fault, ": "{",
            "Linked(pub u8)": "Linked(pub u16)",
            "Client(u8)": "Client(std::cell::Cell<u8>)",
            "fn put(&self);": "fn put(&self); fn close(self);",
        }
        expected = {
            "outer::Client loses fn limit(&self, Limits)",
            "outer::Client loses impl RefUnwindSafe for Client",
            "outer::Client loses impl Sync for Client",
            "outer::Fault is gone",
            "outer::Limits is no longer exhaustive",
            "outer::Limits loses const fn new(u64) -> Limits",
            "outer::Limits loses impl Clone for Limits",
            "outer::Linked gains field 0: u16",
            "outer::Linked loses field 0: u8",
            "outer::Mode gains variant Idle",
            "outer::Mode gains variant Slow { millis: u64 }",
            "outer::Mode loses variant Slow { millis: u32 }",
            "outer::client::Sink gains fn close(self)",
        }
        self.assertEqual(self.breaks(edits), expected)

    def test_additions_internal_changes_and_moves_are_no_breaks(self) -> None:
        edits = {
            "pub fn secret": "fn secret",
            "pub struct Internal;": "",
            "Closed": "Closed, Silent",
            "pub fn limit(&self, limits": "pub fn more() {} pub const fn limit(&self, _other",
            "fn put(&self);": "fn put(&self); fn close(&self) {}",
            "pub enum Mode": "pub enum Speed",
            "Limits, Mode}": "Limits, Speed as Mode}",
            "#[doc(no_inline)]": "",
            "pub use client": "#[doc(inline)] pub use client",
        }
        self.assertEqual(self.breaks(edits), set())

    def test_the_list_must_be_exact(self) -> None:
        self.assertEqual(api.problems({"a is gone"}, "# A comment.\n\na is gone\n"), [])
        unlisted, stale = api.problems({"a is gone"}, "b is gone\n")
        self.assertRegex(unlisted, r"break the API.*:\na is gone$")
        self.assertRegex(stale, r"no longer occur.*:\nb is gone$")


class Advisories(Sandbox):
    def setUp(self) -> None:
        super().setUp()
        self.database = self.home / "database"
        (self.database / "crates").mkdir(parents=True)
        (self.database / "crates/sample").touch()
        tool = self.home / "cargo-audit"
        tool.write_text('#!/bin/sh\nfor last; do :; done; echo "audited $last"; test "$last" != "$VULNERABLE"')
        tool.chmod(0o755)
        self.env["PATH"] = f"{self.home}:{os.environ['PATH']}"

    def commit(self, **env: str) -> None:
        command = "git init -q && git add . && git -c user.name=n -c user.email=e commit -qm m"
        self.assertEqual(self.call("sh", "-c", command, cwd=self.database, **env).returncode, 0)

    def audit(self, database: Path | str, vulnerable: str = "") -> tuple[int, list[str]]:
        done = self.call(".ci/advisories", RINGWOOD_ADVISORY_DB=str(database), VULNERABLE=vulnerable)
        return done.returncode, re.findall(r"audited (.*)", done.stdout)

    def test_a_missing_or_old_database_is_skipped(self) -> None:
        self.commit(GIT_COMMITTER_DATE="2020-01-01T00:00:00Z")
        for database in (self.home / "missing", (self.home / "missing").as_uri(), self.database):
            self.assertEqual(self.audit(database), (77, []), database)

    def test_a_skip_is_not_a_pass(self) -> None:
        before = TABLE.read_text()
        done = self.call(".ci/soak", "advisories", RINGWOOD_ADVISORY_DB=str(self.home / "missing"))
        self.assertRegex(done.stdout, r"(?s)skipped: needs the RustSec database.*\nadvisories +skipped ")
        self.assertEqual((done.returncode, TABLE.read_text()), (0, before))

    def test_both_lockfiles_are_checked_and_either_fails(self) -> None:
        self.commit()
        lockfiles = ["Cargo.lock", "bench/compare/Cargo.lock"]
        self.assertEqual(self.audit(self.database.as_uri()), (0, lockfiles))
        for lockfile in lockfiles:
            self.assertEqual(self.audit(self.database, lockfile), (1, lockfiles))


class Instructions(unittest.TestCase):
    ROWS = (instructions.Row("a, leader", 1000, "first"), instructions.Row("a, follower", 500, "first"))

    def counts(self, leader, follower):
        roles = {"leader": leader, "follower": follower, "client": 7}
        return instructions.parse("".join(f"a, {role}: {count} instructions and\n" for role, count in roles.items()))

    def test_only_a_rise_above_three_percent_fails(self):
        self.assertEqual(instructions.problems(self.ROWS, self.counts(1030, 100)), [])
        [problem] = instructions.problems(self.ROWS, self.counts(1031, 500))
        self.assertIn("a, leader: 1031 instructions are 3.1% above", problem)

    def test_each_count_needs_a_row_with_a_reason(self):
        self.assertEqual(len(instructions.problems(self.ROWS, {"b, leader": 1})), 3)
        [problem] = instructions.problems([instructions.Row("a, leader", 1, " ")], {"a, leader": 1})
        self.assertIn("no reason", problem)

    def test_a_reason_does_not_cover_the_small_rise_of_another_count(self):
        rows = instructions.updated(self.ROWS, self.counts(1030, 600), "a new\tindex")
        self.assertEqual(rows, [self.ROWS[0], instructions.Row("a, follower", 600, "a new index")])


class Mutants(Sandbox):
    def test_only_product_code_is_mutated(self):
        paths = ["net/kafka/src/lib.rs", "core/src/sim/mod.rs", "core/src/client/tests/mod.rs", "net/testing/src/lib.rs"]
        self.assertEqual([mutants.is_product(path) for path in paths], [True, False, False, False])

    def test_a_test_is_related_by_its_module(self):
        words = mutants.subject_words(["core/src/raft/mod.rs", "core/tests/it/shard/trims.rs"])
        tests = ["raft::scripts::all", "shard::trim::tests::one", "shard::reads::raft"]
        self.assertEqual([mutants.is_related(test, words) for test in tests], [True, True, False])

    def test_a_run_tells_a_failure_from_a_timeout(self):
        (self.home / "sample.rs").write_text(SAMPLE)
        self.assertEqual(self.call("rustc", "--test", "sample.rs", cwd=self.home).returncode, 0)
        for tests, seconds, expected in [
            (["fla"], 60, mutants.Run(passed_count=1)),
            (["flaky"], 60, mutants.Run(has_failed=True, failed_test="flaky")),
            (["slow"], 0.1, mutants.Run(has_timed_out=True)),
        ]:
            self.assertEqual(mutants.run_tests(str(self.home / "sample"), tests, self.home, seconds), expected)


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

    def test_a_setting_of_cargo_is_no_filter(self):
        self.assertEqual(Command("--lib --config=profile.dev.opt-level=1 a::").filters, ["a::"])
