//! With an injected bug, `sim` saves a trace in the documented format, and prints a command that
//! reproduces the failure.

use std::process::{Command, Output};

use serde_json::Value;

fn ringwood(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringwood"));
    command.args(args).output().unwrap()
}

#[test]
fn the_printed_command_reproduces_the_failure() {
    for bug in ["VoteSentBeforeSync", "AckBeforeSync"] {
        let args = ["sim", "--seeds", "200", "--seed", "1", "--bug", bug, "-o", "json"];
        let output = ringwood(&args);
        assert_eq!(output.status.code(), Some(1), "{bug} was not detected");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let failure = &report["failure"];
        let invariant = failure["invariant"].as_str().unwrap();
        let path = failure["trace"].as_str().unwrap();
        let trace = std::fs::read_to_string(path).unwrap();
        let lines: Vec<Value> =
            trace.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines[0]["schema"], "ringwood.trace/v1");
        assert!(failure["faults"].is_array(), "no minimised fault schedule");
        let last = lines.last().unwrap();
        assert_eq!(last["kind"], "broken");
        assert_eq!(last["text"], invariant);
        assert_eq!(last["event"], failure["event"]);

        let again = failure["again"].as_str().unwrap();
        let args: Vec<&str> = again.split_whitespace().skip(1).collect();
        let output = ringwood(&args);
        assert_eq!(output.status.code(), Some(1), "{again}");
        let text = String::from_utf8(output.stdout).unwrap();
        let broken = text.lines().rev().find(|line| line.starts_with("failed: "));
        let broken = broken.unwrap();
        assert!(
            broken.contains(&format!(": {invariant}")),
            "{again}\nreported {broken}, not {invariant}"
        );
        // The same run passes without the bug.
        let without = args.iter().position(|arg| *arg == "--bug").unwrap();
        let mut correct = args.clone();
        correct.drain(without..without + 2);
        assert_eq!(ringwood(&correct).status.code(), Some(0), "{correct:?}");
        std::fs::remove_file(path).unwrap();
    }
}
