//! Refuses the retention options that `serve` had up to release 0.1.7. A log's limits are in the catalog.

use ringwood_ops::cli::exit::{Exit, Failure};

#[derive(Debug, clap::Args)]
#[group(id = "retention_flags")]
pub(super) struct Flags {
    #[arg(long, hide = true, value_name = "LOG=SIZE,..", value_delimiter = ',')]
    retain_size: Vec<String>,
    #[arg(long, hide = true, value_name = "LOG=AGE,..", value_delimiter = ',')]
    retain_for: Vec<String>,
}

impl Flags {
    /// Fails with the commands that set the same limits.
    pub(super) fn refuse(&self) -> Result<(), Failure> {
        let mut commands = Vec::new();
        for (flag, entries) in
            [("retain-size", &self.retain_size), ("retain-for", &self.retain_for)]
        {
            for entry in entries {
                let (log, limit) = entry.split_once('=').unwrap_or(("LOG", entry));
                let limit = limit.replace(' ', "");
                commands.push(format!("ringwood log alter {} --{flag} {limit}", log.trim()));
            }
        }
        if commands.is_empty() {
            return Ok(());
        }
        let cause =
            "'serve' takes no retain-size or retain-for: a limit belongs to its log, not to a node";
        let fix = format!(
            "remove them from the flags, variables and settings file, and once the cluster is up, run: {}; \
             the partitions of a topic share their limits, which 'ringwood topic alter' sets",
            commands.join(" && ")
        );
        Err(Failure::new(Exit::Usage, cause).fix(fix))
    }
}
