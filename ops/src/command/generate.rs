//! `generate`: shell completions and man pages, for packages.

use std::path::PathBuf;

use clap_complete::Shell;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::output;

use super::line;

/// Generate shell completions or man pages
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  source <(ringwood generate completions bash)
  ringwood generate man ~/.local/share/man/man1")]
pub(crate) struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Print the completion script for a shell
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Write one man page per command
    Man {
        /// Output directory, created if missing
        dir: PathBuf,
    },
}

pub(crate) fn run(args: Args) -> Result<Exit, Failure> {
    match args.what {
        What::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut line::command(), "ringwood", &mut script);
            let _ = output::print(&String::from_utf8_lossy(&script))?;
        }
        What::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(line::command(), &dir))
            .map_err(|error| {
                let cause = format!("cannot write man pages to {}: {error}", dir.display());
                Failure::new(Exit::Refused, cause).fix("give a directory that you may write to")
            })?,
    }
    Ok(Exit::Ok)
}
