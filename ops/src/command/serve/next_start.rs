//! Tells a running node if a change to its settings would stop its next start. The TLS files have watchers of
//! their own, which also reload them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_net::security::Security;
use ringwood_net::security::self_check::Source;
use ringwood_ops::cli::output;

use super::{Args, check};
use crate::command::line::{self, Verb};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// It changes with a file's contents, owner or mode.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    changed_at: (i64, i64),
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        Some(Self {
            inode: metadata.ino(),
            size: metadata.size(),
            changed_at: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}

/// The files that only a start reads.
#[derive(Debug)]
pub(super) struct Watch {
    files: Vec<PathBuf>,
    stamps: Vec<Option<Stamp>>,
    problem: Option<String>,
}

impl Watch {
    /// `None` if there is no such file, or if a start reads a pipe, which gives its contents only once.
    pub(super) fn new(args: &Args) -> Option<Self> {
        let files = files(args);
        let all = [files.clone(), args.tls.files(), args.kafka.tls_files()].concat();
        if files.is_empty() || !all.iter().all(|it| it.is_file()) {
            return None;
        }
        Some(Self { stamps: stamps(&files), files, problem: None })
    }

    /// Runs for as long as this runtime does.
    pub(super) async fn run(mut self, security: Security) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let old = self.problem.clone();
            let Ok(watch) = tokio::task::spawn_blocking(move || self.poll()).await else {
                return;
            };
            self = watch;
            if self.problem == old {
                continue;
            }
            output::message(match &self.problem {
                Some(problem) => format!("warning: this node would not start again: {problem}"),
                None => "the settings are valid again".to_owned(),
            });
            security.set_start_problem(Source::Settings, self.problem.clone());
        }
    }

    /// The cure for a problem may lie in any file, so a failed check is repeated.
    fn poll(mut self) -> Self {
        let stamps = stamps(&self.files);
        if stamps != self.stamps || self.problem.is_some() {
            self.stamps = stamps;
            self.problem = self.rehearse().err();
        }
        self
    }

    fn rehearse(&mut self) -> Result<(), String> {
        let cli = line::parse().map_err(|error| one_line(&error.to_string()))?;
        let Verb::Serve(args) = cli.verb else {
            unreachable!("the command line does not change");
        };
        self.files = files(&args);
        check::rehearse(&args).map_err(|failure| one_line(&failure.to_string()))
    }
}

fn files(args: &Args) -> Vec<PathBuf> {
    let gossip_key = args.gossip_key_file.clone().or_else(|| args.tls.default_gossip_key());
    [args.settings.file(), gossip_key, args.kafka.oauth_ca_file()].into_iter().flatten().collect()
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    files.iter().map(|it| Stamp::of(it)).collect()
}

/// Turns a printed error into its cause, a semicolon and its fix.
fn one_line(error: &str) -> String {
    let lines = error.lines().map(str::trim).take_while(|it| !it.is_empty());
    let lines = lines.map(|it| it.trim_start_matches("error: ").trim_start_matches("fix: "));
    Vec::from_iter(lines).join("; ")
}
