//! Aborts the process on a panic in any thread, because others could wait for it forever. Panics
//! that the simulator, an S3 request, the gossip thread or a Kafka or HTTP listener catches are exempt.

use std::cell::Cell;
use std::panic;
use std::thread;
use std::time::Duration;

/// Time allowed for printing a panic and its backtrace.
const PRINT_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// Installs the hook that prints a panic and aborts, except on the threads with these names.
pub fn abort_on_panic(exempt: &'static [&str]) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if thread::current().name().is_some_and(|name| exempt.contains(&name)) {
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
