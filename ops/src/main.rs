//! The `ringwood` binary: node, client and operator tools. Data goes to stdout, messages to stderr.

mod command;

use std::process::ExitCode;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::{logging, output, panics, refusal, runtime, streams};
use ringwood_ops::{backup, remote, web};
use rustix::fs::Mode;

use crate::command::line::{self, Cli, Verb};
use crate::command::{
    admin, append, bench, cert, check, consumer, dev, doctor, dump, elect, generate, gossip, init,
    inspect, lease, log, read, recover, resume, scrub, serve, sim, status, tail, unpin, verify,
};

fn main() -> ExitCode {
    panics::abort_on_panic(&[
        ringwood_net::gossip::THREAD_NAME,
        ringwood_kafka::THREAD_NAME,
        web::THREAD_NAME,
    ]);
    #[cfg(feature = "bugs")]
    if let Ok(name) = std::env::var("RINGWOOD_BUG") {
        use ringwood_core::bugs::{Bug, IN_PROCESS};
        IN_PROCESS.get_or_init(|| Bug::named(&name).expect("RINGWOOD_BUG names a bug"));
    }
    ringwood_net::archive::set_opener(backup::archive::open);
    let cli = match line::parse() {
        Ok(cli) => cli,
        Err(stopped) => return print_clap_error(stopped).into(),
    };
    match &cli.verb {
        Verb::Serve(args) if !args.settings.check => args.logging.install(),
        Verb::Dev(args) => args.logging.install(),
        _ => {}
    }
    // Backups and archives hold records and verifiers, and the library that writes them takes no mode.
    if matches!(cli.verb, Verb::Serve(_) | Verb::Dev(_) | Verb::Backup(_)) {
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
    }
    // The program that `elect` starts would inherit the limit, and may rely on `select`.
    if !matches!(cli.verb, Verb::Elect(_)) {
        ringwood_net::node::raise_descriptor_limit();
    }
    let exit = runtime::run(Box::pin(run(cli))).unwrap_or_else(|failure| {
        logging::final_error(&failure);
        failure.exit().into()
    });
    streams::flush();
    exit
}

async fn run(cli: Cli) -> Result<ExitCode, Failure> {
    let global = cli.global;
    remote::connect::require_profile_cluster(&global).await?;
    let measures = matches!(cli.verb, Verb::Bench(_) | Verb::Check(_) | Verb::Doctor(_));
    let exit = match cli.verb {
        Verb::Dev(args) => dev::run(args).await,
        Verb::Append(args) => append::run(args, &global).await,
        Verb::Read(args) => read::run(args, &global).await,
        Verb::Tail(args) => tail::run(args, &global).await,
        Verb::Log(args) => log::run(args, &global).await,
        Verb::Topic(args) => command::topic::run(args, &global).await,
        Verb::Status(args) => status::run(args, &global).await,
        Verb::BugReport(args) => command::bug_report::run(args, &global).await,
        Verb::Member(args) => admin::member::run(args, &global).await,
        Verb::Node(args) => admin::node::run(args, &global).await,
        Verb::Leader(args) => admin::leader::run(args, &global).await,
        Verb::Op(args) => admin::op::run(args, &global).await,
        Verb::Cluster(args) => admin::cluster::run(args, &global).await,
        Verb::User(args) => admin::user::run(args, &global).await,
        Verb::Cert(args) => cert::run(args, &global).await,
        Verb::Profile(args) => command::profile::run(args, &global),
        Verb::Lease(args) => lease::run(args, &global).await,
        Verb::Elect(args) => return elect::run(args, &global).await,
        Verb::Consumer(args) => consumer::run(args, &global).await,
        Verb::Gossip(args) => gossip::run(args, &global).await,
        Verb::Backup(args) => command::backup::run(args, &global).await,
        Verb::Scrub(args) => scrub::run(args, &global).await,
        Verb::Bench(args) => bench::run(*args, &global).await,
        Verb::Check(args) => check::run(args, &global).await,
        Verb::Doctor(args) => doctor::run(&args, &global),
        Verb::Init(args) => init::run(args, &global).await,
        Verb::Serve(args) => serve::run(*args).await.map_err(refusal::name_thread_limit),
        Verb::Inspect(args) => inspect::run(&args, &global),
        Verb::Verify(args) => verify::run(&args, &global).await,
        Verb::Dump(args) => dump::run(&args, &global),
        Verb::Recover(args) => recover::run(args).await,
        Verb::Resume(args) => resume::run(&args),
        Verb::Unpin(args) => unpin::run(&args, &global),
        Verb::Generate(args) => generate::run(args),
        Verb::Sim(args) => sim::run(&args, &global).await,
    };
    if measures && exit.is_ok() {
        serve::warn_of_debug_build();
    }
    exit.map(ExitCode::from)
}

/// Prints `--help` and `--version` to stdout, and usage errors to stderr.
fn print_clap_error(mut stopped: clap::Error) -> Exit {
    let text = line::guide::render(&mut stopped);
    if stopped.use_stderr() {
        output::message(text.trim_end());
        return Exit::Usage;
    }
    match output::print(&text) {
        Ok(_) => Exit::Ok,
        Err(failure) => {
            output::message(&failure);
            failure.exit()
        }
    }
}
