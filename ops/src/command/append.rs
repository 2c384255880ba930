//! `append`: appends records to a log, and reports which are stored, refused or unknown.

use std::io::IsTerminal;

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_core::limits::{LARGE_RECORD_SIZE_MAX, RECORD_SIZE_MAX};
use ringwood_net::client::{AppendError, FetchError};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::refusal;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::units::{parse_bytes, parse_count, show_size};
use ringwood_ops::records::{Format, Generated, Lines};
use ringwood_ops::remote::connect;
use ringwood_ops::transfer::append::options::Options;
use ringwood_ops::transfer::append::{Ending, Source, append, check, record_size_max, tally};
use ringwood_ops::transfer::failure::{append_failure, source_failure};

use super::unasked::{Unasked, has_input, print_steps, require};

/// Append each line of stdin as a record
///
/// The input is text: UTF-8, or UTF-16 with a byte order mark, with LF or CRLF. For other bytes, add
/// --raw. A record is acknowledged once a majority of nodes has it on disk.
/// Appends are pipelined, and automatic retries never create duplicates. Prints the first and last
/// offset when done.
///
/// The log always gets a prefix of the input: nothing is stored after a record that failed, and the
/// error names the --skip value that resumes. Records reported as unknown (exit 6) may be stored;
/// run the `log resolve` command in the error before you resume.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  seq 1000 | ringwood append log-0
  tail -F app.log | ringwood append log-0
  ringwood append log-0 --count 100000 --size 256
  ringwood append log-0 -o json <records.txt | jq -r .last
  ringwood append log-0 --skip 5000 <records.txt
  echo hello | ringwood append log-0 --fence 35 --if-end 1000
  echo hello | ringwood append log-0 --key user-7 --header source=web --timestamp now
  ringwood read log-0 -o json | ringwood append log-1 --input json"
)]
pub(crate) struct Args {
    /// Log to append to
    #[arg(value_parser = parse_log_name)]
    log: String,

    /// Generate N records instead of reading stdin
    #[arg(long, value_name = "N", value_parser = parse_count::<u64>)]
    count: Option<u64>,

    /// Size of each generated record, which starts with its sequence number
    #[arg(long, value_name = "SIZE", requires = "count", value_parser = parse_bytes)]
    #[arg(default_value = "256")]
    size: u64,

    /// Input format: plain lines, or the output of 'read -o json'
    #[arg(long, value_name = "FORMAT", default_value = "lines")]
    #[arg(ignore_case = true, conflicts_with = "count")]
    input: Format,

    /// Keep every byte of a line except its LF, and do not decode it as text
    #[arg(long, conflicts_with_all = ["input", "count"])]
    raw: bool,

    /// Skip the first N input records, to resume an earlier run
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = parse_count::<u64>)]
    skip: u64,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    flags: Unasked,
}

impl Args {
    fn check_size(&self, size_max: u64) -> Result<(), Failure> {
        if self.size <= size_max {
            return Ok(());
        }
        let cause = format!("a record of {} is too large", show_size(self.size));
        let fix = format!("use a --size of at most {}", show_size(size_max));
        Err(Failure::new(Exit::Usage, cause).fix(fix))
    }

    fn source(&self) -> Result<Source, Failure> {
        let Some(count) = self.count else {
            if std::io::stdin().is_terminal() {
                output::message("type one record per line; press Ctrl-D to finish");
            }
            let format = if self.raw { Format::Raw } else { self.input };
            let lines = Lines::new(tokio::io::stdin(), format, self.skip);
            return Ok(Source::Lines(lines));
        };
        if self.skip > count {
            return Err(Failure::new(Exit::Usage, "--skip is greater than --count")
                .fix("give the --count of the run that you resume"));
        }
        self.check_size(LARGE_RECORD_SIZE_MAX as u64)?;
        Generated::new(count, self.size as usize)
            .map(|generated| Source::Generated(generated.starting_at(self.skip)))
            .ok_or_else(|| {
                let size = show_size(self.size);
                Failure::new(
                    Exit::Usage,
                    format!("{size} is too small for the sequence numbers of {count} records"),
                )
                .fix("use a larger --size")
            })
    }
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let source = args.source()?;
    let mut stop = Stop::listen()?;
    let client = tokio::select! {
        client = connect::open_for_append(global) => client?,
        _ = stop.requested() => return Ok(Exit::Interrupted),
    };
    connect::require_log(&client, &args.log).await?;
    if args.size > RECORD_SIZE_MAX as u64
        && let Some(size_max) = record_size_max(&client, &args.log).await
    {
        args.check_size(size_max)?;
    }
    if args.flags.dry_run {
        require(&client, Right::Append, Resource::Log, &args.log).await?;
        let reads = args.count.is_some() || has_input();
        tokio::select! {
            checked = check(&client, &args.log, &args.options, source, reads) => checked?,
            _ = stop.requested() => return Ok(Exit::Interrupted),
        }
        let what = args
            .count
            .map_or("each line of the input".into(), |it| format!("{} records", it - args.skip));
        return print_steps(global, &[format!("append {what} to {}", args.log)]);
    }
    let (tally, ending) =
        append(&client, &args.log, &args.options, source, args.skip, &mut stop).await;
    let summary = tally.summary(&args.log);
    let _ = match global.output {
        Output::Json => output::print_json(&summary)?,
        Output::Table => output::print(&summary.text())?,
    };
    let waited = global.append_timeout();
    match ending {
        Ending::Rewound => Err(tally::rewound_failure(&args.log)),
        Ending::Interrupted if tally.has_unknown() => {
            Err(tally.unknown_failure(&args.log, "interrupted"))
        }
        _ if tally.has_unknown() => {
            let why = if connect::is_any_reachable(&client).await {
                "no leader confirmed the append"
            } else if client.why_unreachable().await == FetchError::OtherCluster {
                "another cluster has taken this one's place"
            } else if refusal::require_admitted(&client).await.is_err() {
                "the nodes now deny the connection, as 'ringwood status' explains"
            } else {
                "no node is reachable"
            };
            Err(tally.unknown_failure(&args.log, why))
        }
        Ending::Done => Ok(Exit::Ok),
        Ending::Interrupted => {
            output::message(format!("interrupted; {}", tally.resume()));
            Ok(Exit::Interrupted)
        }
        Ending::Source(error) => Err(source_failure(&error, &tally.resume())),
        Ending::Refused(AppendError::NotCommitted(reason)) => {
            let reached = connect::is_any_reachable(&client).await;
            if !reached && let Err(denial) = refusal::require_admitted(&client).await {
                output::message(tally.resume());
                return Err(denial);
            }
            if !reached && client.why_unreachable().await == FetchError::OtherCluster {
                let cause = format!("{}: {}", tally.refused_prefix(), FetchError::OtherCluster);
                let fix =
                    "if it was restored from a backup, check which records it has, and run again";
                return Err(Failure::new(Exit::Unreachable, cause).fix(fix));
            }
            if reached {
                connect::note_full_nodes(&client).await;
            }
            Err(connect::with_tls_cause(&client, tally.refused_failure(reason, waited, reached))
                .await)
        }
        Ending::Refused(error) => Err(append_failure(&tally.refused_prefix(), error)),
    }
}
