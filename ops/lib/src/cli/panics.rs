//! Aborts the process on a panic in any thread, because others could wait for it forever. Panics
//! that the simulator, an S3 request, the gossip thread or a Kafka or HTTP listener catches are exempt.

use std::cell::Cell;
use std::panic;
use std::thread;
use std::time::Duration;

use super::exit::{Exit, Failure};
use super::{logging, refusal, streams};

/// How tokio's panic begins if it cannot start a thread for a blocking call. It has no way to return that error.
const NO_THREAD: &str = "OS can't spawn worker thread";

/// Time allowed for printing a panic and its backtrace.
const PRINT_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Installs the hook that prints a panic and aborts, except on the threads with these names.
pub fn abort_on_panic(exempt: &'static [&str]) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let is_exempt = thread::current().name().is_some_and(|name| exempt.contains(&name));
        if let Some(cause) = info.payload_as_str().and_then(|it| it.strip_prefix(NO_THREAD)) {
            let failure = Failure::new(Exit::Refused, format!("cannot start a thread{cause}"));
            logging::final_error(&refusal::name_thread_limit(failure));
            if !is_exempt {
                streams::flush();
                std::process::exit(Exit::Refused as i32);
            }
        } else if is_exempt {
            // Queued, so that a full pipe cannot block the thread.
            super::output::message(info);
        } else if !IS_EXPECTED.get() {
            // Printing blocks for ever if stderr is a full pipe.
            let _ = thread::Builder::new().spawn(|| {
                thread::sleep(PRINT_TIMEOUT);
                std::process::abort();
            });
            print(info);
            std::process::abort();
        }
    }));
}

/// Runs code that catches its own panics, without printing them or aborting.
pub fn expected<T>(act: impl FnOnce() -> T) -> T {
    IS_EXPECTED.set(true);
    let done = act();
    IS_EXPECTED.set(false);
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_sets_the_flag_only_during_the_call() {
        assert!(!IS_EXPECTED.get());
        assert!(expected(|| IS_EXPECTED.get()));
        assert!(!IS_EXPECTED.get());
    }
}
