//! The options with which `recover` and `serve` choose where a node's state is set aside.

use std::path::PathBuf;

use ringwood_net::disk::SetAsidePlace;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Flags {
    /// Before a recovery, set the node's state aside in this directory; on another disk, that copies all its data [default: DIR/set-aside]
    #[arg(long, value_name = "PATH")]
    set_aside: Option<PathBuf>,

    /// Do not set the node's state aside: a recovery cannot be undone, and what it replaces is gone
    #[arg(long, conflicts_with = "set_aside")]
    no_set_aside: bool,
}

impl Flags {
    pub(crate) fn place(&self) -> SetAsidePlace {
        match &self.set_aside {
            Some(path) => SetAsidePlace::Other(path.clone()),
            None if self.no_set_aside => SetAsidePlace::Nowhere,
            None => SetAsidePlace::DataDirectory,
        }
    }
}
