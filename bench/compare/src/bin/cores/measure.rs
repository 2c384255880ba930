//! `Cost`: the cost per record, from the difference between a short and a long process.

use std::io;
use std::process::{Command, Output};

use serde::Serialize;

use crate::Core;

/// Records in the short process: enough for buffers to reach their steady size.
const WARMUP_RECORD_COUNT: usize = 20_000;

/// What one record costs all three nodes.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cost {
    /// None without valgrind.
    pub(crate) instructions: Option<f64>,
    pub(crate) allocations: f64,
}

/// The counts of one whole process.
struct Total {
    instruction_count: Option<u64>,
    allocation_count: u64,
}

/// How processes are measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Instrument {
    /// Instructions and allocations.
    Callgrind,
    /// Allocations only.
    None,
}

impl Instrument {
    /// Uses callgrind if valgrind is installed.
    pub(crate) fn find() -> Self {
        match Command::new("valgrind").arg("--version").output() {
            Ok(_) => Self::Callgrind,
            Err(_) => Self::None,
        }
    }

    /// Measures the mean cost of `record_count` records, appended in batches of `batch_size`.
    pub(crate) fn measure(
        self,
        core: Core,
        record_count: usize,
        batch_size: usize,
    ) -> io::Result<Cost> {
        let warmup = WARMUP_RECORD_COUNT.next_multiple_of(batch_size);
        let counted = record_count.next_multiple_of(batch_size);
        let short = self.run(core, warmup, batch_size)?;
        let long = self.run(core, warmup + counted, batch_size)?;
        let each = |short: u64, long: u64| (long as f64 - short as f64) / counted as f64;
        let instructions = short.instruction_count.zip(long.instruction_count);
        Ok(Cost {
            instructions: instructions.map(|(short, long)| each(short, long)),
            allocations: each(short.allocation_count, long.allocation_count),
        })
    }

    fn run(self, core: Core, record_count: usize, batch_size: usize) -> io::Result<Total> {
        let program = std::env::current_exe()?;
        let mut command = match self {
            Self::Callgrind => {
                let mut command = Command::new("valgrind");
                command.args(["--tool=callgrind", "--callgrind-out-file=/dev/null"]);
                // Keep memcpy from using `rep movsb`, which callgrind counts as one instruction per
                // byte.
                command.env(
                    "GLIBC_TUNABLES",
                    "glibc.cpu.x86_rep_movsb_threshold=1073741824",
                );
                command.arg(program);
                command
            }
            Self::None => Command::new(program),
        };
        command.args(["--measured", &core.name()]);
        command.args(["--records", &record_count.to_string()]);
        command.args(["--batch", &batch_size.to_string()]);
        let output = command.output()?;
        let total = total(&output, self);
        total.ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr)))
    }
}

/// Parses a process's counts. `None` if it failed or printed something unexpected.
fn total(output: &Output, instrument: Instrument) -> Option<Total> {
    if !output.status.success() {
        return None;
    }
    let instruction_count = match instrument {
        Instrument::Callgrind => Some(collected(&String::from_utf8_lossy(&output.stderr))?),
        Instrument::None => None,
    };
    let allocation_count = String::from_utf8_lossy(&output.stdout);
    Some(Total {
        instruction_count,
        allocation_count: allocation_count.trim().parse().ok()?,
    })
}

/// Parses callgrind's summary line: `==1234== Collected : 5678`.
fn collected(stderr: &str) -> Option<u64> {
    let (_, count) = stderr.split_once("Collected :")?;
    count.lines().next()?.trim().parse().ok()
}
