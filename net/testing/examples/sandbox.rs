//! Runs a command under a seccomp filter, as a container runtime would. Used by the tests.
//!
//! `sandbox no-io-uring COMMAND...` denies io_uring, like Docker's default profile.
//! `sandbox PROFILE.json COMMAND...` applies an allow list in Docker's format. Any other call kills the
//! process, because an error could go unnoticed.

use std::error::Error;
use std::os::unix::process::CommandExt;
use std::process::Command;

use seccompiler::BpfProgram;
use serde_json::{Value, json};

const EPERM: u32 = 1;

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [profile, program, words @ ..] = args.as_slice() else {
        return Err("usage: sandbox no-io-uring|PROFILE.json COMMAND...".into());
    };
    let filter = if profile == "no-io-uring" {
        let calls = ["io_uring_setup", "io_uring_enter", "io_uring_register"];
        compile(&calls, &json!({ "errno": EPERM }), &json!("allow"))?
    } else {
        let profile: Value = serde_json::from_slice(&std::fs::read(profile)?)?;
        let denied = json!("kill_process");
        let groups = profile["syscalls"].as_array().ok_or("no syscalls")?;
        let names = groups.iter().filter_map(|group| group["names"].as_array());
        // Runtimes skip the calls that this architecture lacks.
        let exists = |call: &&str| compile(&[call], &json!("allow"), &denied).is_ok();
        let calls: Vec<&str> = names.flatten().filter_map(Value::as_str).filter(exists).collect();
        compile(&calls, &json!("allow"), &denied)?
    };
    seccompiler::apply_filter(&filter)?;
    Err(Command::new(program).args(words).exec().into())
}

fn compile(calls: &[&str], listed: &Value, others: &Value) -> Result<BpfProgram, Box<dyn Error>> {
    let rules: Vec<Value> = calls.iter().map(|call| json!({ "syscall": call })).collect();
    let filters =
        json!({ "main": { "match_action": listed, "mismatch_action": others, "filter": rules } });
    let architecture = std::env::consts::ARCH.try_into()?;
    let mut programs =
        seccompiler::compile_from_json(filters.to_string().as_bytes(), architecture)?;
    Ok(programs.remove("main").ok_or("no filter")?)
}
