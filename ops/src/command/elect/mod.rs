//! `elect`: runs a command while this process leads an election.

mod descendants;
mod watchdog;

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{ErrorKind, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use ringwood_net::client::lease::Lease;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::signals::{Stop, StopSignal};
use ringwood_ops::cli::units::parse_duration;
use ringwood_ops::cli::{output, streams};
use ringwood_ops::remote::connect;
use rustix::process::Pid;

use self::descendants::Descendants;
use self::watchdog::{KILLED, Order, Report};
use super::serve::{is_bound_to, parse_pid};

/// The command gets this fraction of the TTL between SIGTERM and SIGKILL.
const GRACE_DIVISOR: u32 = 10;
/// The watchdog's deadlines are updated this often per TTL, since each renewal moves them.
const UPDATES_PER_TTL: u32 = 50;

/// Run a command on one host at a time
///
/// Waits until this process wins the election, then runs COMMAND without a shell, with the fencing
/// token in RINGWOOD_TOKEN. Candidates win in order of arrival. When the command ends, this process
/// resigns and exits with the command's code (128 + N after signal N).
///
/// If the lease is not renewed, also while this process is suspended, the command gets SIGTERM and
/// then SIGKILL before the lease expires. The exit code is then never 0: it is 6 if the command
/// exits with 0. Processes that the command leaves behind are killed. A frozen host can still
/// resume late, so pass the token to 'append --fence'.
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
    /// Be the command's watchdog
    #[arg(long, hide = true)]
    watchdog: bool,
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
    if args.watchdog {
        // It ignores `stop`: `elect` gets those signals too, and forwards them.
        let exec_for = format!("--exec-for={}", std::process::id());
        let ended = watchdog::run(helper(&exec_for, &args.command)).await;
        return ended.map(|()| Exit::Ok.into()).map_err(fault);
    }
    // A blocked stderr must not stop the renewals.
    streams::detach();
    let client = connect::open(global).await?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let holder = args.holder.clone().unwrap_or_else(|| format!("{host}:{}", std::process::id()));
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

/// Runs the command under a watchdog. Returns only when the command and its descendants are gone.
async fn supervise(
    args: &Args,
    lease: &Lease,
    stop: &mut Stop,
    global: &Global,
) -> Result<ExitCode, Failure> {
    let (name, token) = (&args.name, lease.token());
    output::message(format!("leading {name} with token {token}"));
    let mut program = helper("--watchdog", &args.command);
    program
        // The variables below include what a profile has supplied.
        .env_remove(ringwood_ops::cli::profile::VARIABLE)
        .env("RINGWOOD_TOKEN", token.to_string())
        .env("RINGWOOD_ENDPOINTS", global.endpoints.join(","))
        .envs(global.cluster.iter().map(|name| ("RINGWOOD_CLUSTER", name)))
        .envs(global.tls.environment());
    let (stdin, null) = (std::io::stdin(), File::open("/dev/null").map_err(fault)?);
    // Reading the terminal would suspend a background process group.
    let stdin = match stdin.is_terminal() {
        true => null.as_fd(),
        false => stdin.as_fd(),
    };
    let descendants = Descendants::adopt().map_err(fault)?;
    let (mut orders, mut reports) = watchdog::start(program, stdin).map_err(fault)?;
    let direct = async {
        loop {
            // The clock is read first, so that a pause in between can only shorten the time.
            let kill = watchdog::now() + lease.remaining();
            let term = kill.saturating_sub(args.ttl / GRACE_DIVISOR);
            orders.send(&Order::Deadlines { term, kill }).await;
            match tokio::time::timeout(args.ttl / UPDATES_PER_TTL, stop.requested()).await {
                Ok(StopSignal::Interrupt) => orders.send(&Order::Interrupt).await,
                Ok(StopSignal::Terminate) => orders.send(&Order::Terminate).await,
                Err(_) => {}
            }
        }
    };
    let report: Option<Report> = tokio::select! {
        report = reports.receive() => report,
        () = lease.lost() => None,
        () = direct => unreachable!("it never ends"),
    };
    // This process takes over if the watchdog was killed or stopped.
    descendants.kill().await;
    let report = match report {
        None => reports.receive().await,
        report => report,
    };
    let code = report.as_ref().map_or(KILLED, |it| it.code);
    match report {
        Some(it) if !it.is_late => return Ok(code.into()),
        None if lease.is_held() => return Err(fault("its watchdog process has ended")),
        _ => output::message(format!("lost the leadership of {name}, and stopped the command")),
    }
    Ok(match code {
        0 => Exit::Unknown.into(),
        code => code.into(),
    })
}

/// This program again, in the role that a hidden flag selects.
fn helper(flag: &str, command: &[OsString]) -> Command {
    let mut helper = Command::new("/proc/self/exe");
    helper.args(["elect", "-", flag, "--"]).args(command);
    helper
}

fn fault(error: impl Display) -> Failure {
    Failure::new(Exit::Internal, format!("cannot run the command: {error}"))
}

/// The kernel kills the command if the watchdog is killed. The exit codes are those of a shell.
fn exec(parent: Pid, command: &[OsString]) -> Result<ExitCode, Failure> {
    if !is_bound_to(parent)? {
        return Ok(Exit::Interrupted.into());
    }
    let error = Command::new(&command[0]).args(&command[1..]).exec();
    output::message(format!("error: cannot run {:?}: {error}", command[0]));
    Ok(ExitCode::from(if error.kind() == ErrorKind::NotFound { 127 } else { 126 }))
}
