//! Shows on a terminal how far a run is.

use std::fmt::Write;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressState, ProgressStyle};
use ringwood_bench::control::Control;
use ringwood_bench::workload::Plan;

const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The line lasts until it is dropped. Its own thread draws it, so a slow terminal delays no append.
/// `batch` is the number of records in each append.
pub(super) fn show(plan: &Plan, control: &Control, batch: u64) -> ProgressBar {
    let (warmup, duration, control) = (plan.warmup, plan.duration, control.clone());
    let line = move |state: &ProgressState, out: &mut dyn Write| {
        let [acked, errors] = control.counts().map(|count| count * batch);
        let _ = match state.elapsed().checked_sub(warmup) {
            None => write!(out, "warming up"),
            Some(spent) => write!(
                out,
                "{} s of {} s: {acked} acknowledged, {errors} errors; Ctrl-C ends the run",
                spent.min(duration).as_secs(),
                duration.as_secs_f64()
            ),
        };
    };
    let style = ProgressStyle::with_template("{spinner} {line}").expect("a valid template");
    let bar = ProgressBar::new_spinner().with_style(style.with_key("line", line));
    if !bar.is_hidden() {
        bar.enable_steady_tick(REFRESH_INTERVAL);
    }
    bar.with_finish(ProgressFinish::AndClear)
}
