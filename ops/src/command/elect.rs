//! `elect`: runs a command while this process leads an election.

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use ringwood_net::client::lease::Lease;
use rustix::process::{Pid, Signal, kill_process_group};

use super::serve::{is_bound_to, parse_pid};
use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::Global;
use crate::cli::output;
use crate::cli::signals::{Stop, StopSignal};
use crate::cli::units::parse_duration;
use crate::remote::connect;

/// The command gets this fraction of the TTL between SIGTERM and SIGKILL.
const GRACE_DIVISOR: u32 = 10;

/// Run a command on one host at a time
///
/// Waits until this process wins the election, then runs COMMAND without a shell, with the fencing
/// token in RINGWOOD_TOKEN. Candidates win in order of arrival. When the command ends, this process
/// resigns and exits with the command's code (128 + N after signal N).
///
/// If the lease cannot be renewed, the command's process group gets SIGTERM and then SIGKILL, both
/// before the lease expires. A frozen host can still resume late, so pass the token to
/// 'append --fence'.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood elect scheduler -- ./scheduler --verbose
  ringwood elect writer --ttl 5s -- sh -c 'produce | ringwood append orders --fence $RINGWOOD_TOKEN'"
)]
pub(crate) struct Args {
    /// Name of the election
    name: String,
    /// How long a failed leader delays the next one, from 100ms to 24h
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    ttl: Duration,
    /// Label of this candidate in 'lease list' [default: HOSTNAME:PID]
    #[arg(long)]
    holder: Option<String>,
    /// Become the command, and die with this parent process
    #[arg(long, hide = true, value_parser = parse_pid)]
    exec_for: Option<Pid>,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<ExitCode, Failure> {
    if let Some(parent) = args.exec_for {
        return exec(parent, &args.command);
    }
    let mut stop = Stop::listen()?;
    let client = connect::open(global).await?;
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let holder = args
        .holder
        .clone()
        .unwrap_or_else(|| format!("{host}:{}", std::process::id()));
    output::message(format!("campaigning for {} as {holder}", args.name));
    let won = tokio::select! {
        won = client.campaign(&args.name, &holder, args.ttl) => Some(won.map_err(super::lease::failure)?),
        _ = stop.requested() => None,
    };
    let result = match won {
        Some(lease) => supervise(&args, &lease, &mut stop, global).await,
        None => Ok(Exit::Interrupted.into()),
    };
    // Closing waits for the release. If the cluster is down, the lease expires instead.
    let _ = tokio::time::timeout(args.ttl.min(global.timeout()), client.close()).await;
    result
}

async fn supervise(
    args: &Args,
    lease: &Lease,
    stop: &mut Stop,
    global: &Global,
) -> Result<ExitCode, Failure> {
    let fault = |error| Failure::new(Exit::Internal, format!("cannot run the command: {error}"));
    output::message(format!(
        "leading {} with token {}",
        args.name,
        lease.token()
    ));
    let mut child = tokio::process::Command::new("/proc/self/exe")
        .args([
            "elect",
            "-",
            "--exec-for",
            &std::process::id().to_string(),
            "--",
        ])
        .args(&args.command)
        .env("RINGWOOD_TOKEN", lease.token().to_string())
        .env("RINGWOOD_ENDPOINTS", global.endpoints.join(","))
        .envs(global.tls.environment())
        .process_group(0)
        // Reading the terminal would suspend a background process group.
        .stdin(if std::io::stdin().is_terminal() {
            Stdio::null()
        } else {
            Stdio::inherit()
        })
        .spawn()
        .map_err(fault)?;
    let group = child
        .id()
        .and_then(|id| Pid::from_raw(id.cast_signed()))
        .expect("it was just started");
    // This fails only if the whole group has exited.
    let signal = |signal| kill_process_group(group, signal).unwrap_or_default();
    let stop_on_loss = async {
        lease.ends_within(args.ttl / GRACE_DIVISOR).await;
        signal(Signal::TERM);
        tokio::time::sleep(lease.remaining()).await;
        signal(Signal::KILL);
    };
    let forward = async {
        loop {
            signal(if stop.requested().await == StopSignal::Interrupt {
                Signal::INT
            } else {
                Signal::TERM
            });
        }
    };
    let status = tokio::select! {
        status = child.wait() => status,
        () = stop_on_loss => child.wait().await,
        () = forward => unreachable!("it never ends"),
    };
    // Nothing that the command started may outlive the lease.
    signal(Signal::KILL);
    if lease.remaining() <= args.ttl / GRACE_DIVISOR {
        output::message(format!(
            "lost the leadership of {}, and stopped the command",
            args.name
        ));
    }
    let status = status.map_err(fault)?;
    Ok(ExitCode::from(
        status.code().unwrap_or(128 + status.signal().unwrap_or(0)) as u8,
    ))
}

/// The kernel kills the command if the supervisor is killed. The exit codes are those of a shell.
fn exec(parent: Pid, command: &[OsString]) -> Result<ExitCode, Failure> {
    if !is_bound_to(parent)? {
        return Ok(Exit::Interrupted.into());
    }
    let error = std::process::Command::new(&command[0])
        .args(&command[1..])
        .exec();
    output::message(format!("error: cannot run {:?}: {error}", command[0]));
    Ok(ExitCode::from(if error.kind() == ErrorKind::NotFound {
        127
    } else {
        126
    }))
}
