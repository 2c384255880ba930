//! Ends the test program when a test hangs, which the standard harness does not do. Also prints a panic at once.

use std::cell::RefCell;
use std::io::Write;
use std::sync::Once;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// The default time limit of a test. `RINGWOOD_TEST_SECONDS` sets another.
const SECONDS: u64 = 600;

thread_local! {
    /// Each test has a thread of its own, so this is dropped when the test ends.
    static RUNNING: RefCell<Option<Sender<()>>> = const { RefCell::new(None) };
}

/// Starts or restarts the calling test's time limit.
pub(crate) fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(print_panics);
    let seconds = std::env::var("RINGWOOD_TEST_SECONDS").map_or(SECONDS, |it| it.parse().unwrap());
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    let (running, ended) = channel();
    RUNNING.set(Some(running));
    std::thread::spawn(move || {
        if ended.recv_timeout(Duration::from_secs(seconds)) == Err(RecvTimeoutError::Timeout) {
            // The harness captures `eprintln!`.
            let _ = writeln!(std::io::stderr(), "{test} still runs after {seconds} s");
            kill_children();
            std::process::exit(101);
        }
    });
}

/// The harness prints failures only at its end, and an excerpt of a long output may lack that part.
fn print_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let test = std::thread::current().name().unwrap_or("a test").to_owned();
        let _ = writeln!(std::io::stderr(), "{test} {:.1000}", panic.to_string());
        usual(panic);
    }));
}

fn kill_children() {
    let parent = format!("\nPPid:\t{}\n", std::process::id());
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let status = std::fs::read_to_string(entry.path().join("status"));
        let pid = entry.file_name().to_string_lossy().parse().ok();
        if let Some(pid) = pid.and_then(Pid::from_raw)
            && status.is_ok_and(|it| it.contains(&parent))
        {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}
