//! `bench compare`: whether two saved results differ.

use std::path::{Path, PathBuf};

use ringwood_bench::annotated::Annotated;
use ringwood_bench::difference::{Difference, Verdict};
use ringwood_bench::findings::Document;
use ringwood_bench::report::Report;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;

/// Compare two saved results, and tell whether they differ beyond their spread
///
/// Takes the output of 'bench -o json' or 'bench report -o json', and pairs the runs by their load.
/// A figure is better or worse only if its two ranges do not overlap. Measure with --repeats 5: with
/// fewer than four runs, the range is that of the intervals within them. The rows response, delivery
/// and reader are compared. If a figure cannot be judged and none is worse, the verdict is unknown.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood bench --repeats 5 -o json > before.json
  ringwood bench compare before.json after.json --fail-if-worse"
)]
pub(crate) struct Args {
    /// The first result
    before: PathBuf,

    /// The second result
    after: PathBuf,

    /// Exit with 4 if any figure of the second result is worse
    ///
    /// Also if a figure that cannot be judged is more than twice as bad, or if only the second result
    /// misses its rate or loses records.
    #[arg(long)]
    fail_if_worse: bool,

    /// As --fail-if-worse, and also exit with 4 if anything cannot be judged
    #[arg(long)]
    fail_if_unknown: bool,
}

pub(crate) fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let difference =
        Difference::new(&runs(&args.before)?, &runs(&args.after)?).ok_or_else(|| {
            Failure::new(Exit::Refused, "the two results have no load in common")
                .fix("save both with the same flags of 'ringwood bench -o json'")
        })?;
    super::print(global.output, &difference)?;
    let is_gate = args.fail_if_worse || args.fail_if_unknown;
    let cause = match difference.verdict {
        Verdict::Worse if is_gate => {
            return Err(Failure::new(Exit::Unhealthy, "the second result is worse"));
        }
        Verdict::Unknown if is_gate && difference.may_be_worse => {
            "the second result may be much worse"
        }
        Verdict::Unknown if args.fail_if_unknown => "the results cannot be judged",
        _ => return Ok(Exit::Ok),
    };
    Err(Failure::new(Exit::Unhealthy, cause)
        .fix("see the cautions; measure both with --repeats 5 and a longer --duration"))
}

fn runs(path: &Path) -> Result<Vec<Annotated<Report>>, Failure> {
    let documents = super::report::read(path, "ringwood bench -o json")?;
    let runs = documents.into_iter().map(|it| {
        it.map(|document| match document {
            Document::Run(run) => vec![*run],
            Document::Sweep(sweep) => sweep.runs,
            Document::Floor(_) | Document::Comparison(_) => Vec::new(),
        })
    });
    Ok(runs.flat_map(Annotated::into_runs).collect())
}
