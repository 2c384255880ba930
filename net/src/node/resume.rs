//! Lets a node start again that has paused because of another history of its cluster.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use crate::config::{ConfigError, EXCLUDED_FILE, Founding};
use crate::disk::{Access, Directory};
use crate::failure::StartError;

/// The marker of a set-aside state has these words. Such a state shares files with its node, and must never run.
const SET_ASIDE_WORDS: &str = "was set aside";

/// Removes a stopped node's marker, and returns the reason in it; `None` if the node is not paused.
pub fn resume(dir: &Path, is_dry_run: bool) -> Result<Option<String>, StartError> {
    Founding::read(dir)?;
    let path = dir.join(EXCLUDED_FILE);
    let failed = |error| ConfigError::Io { path: path.clone(), error };
    let reason = match fs::read_to_string(&path) {
        Ok(reason) if reason.contains(SET_ASIDE_WORDS) => {
            return Err(ConfigError::unusable(dir, reason).into());
        }
        Ok(reason) => Some(reason),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(failed(error).into()),
    };
    let _lock = Directory::open(dir, Access::BufferedForDevelopmentOnly)?;
    if reason.is_some() && !is_dry_run {
        fs::remove_file(&path).map_err(failed)?;
        File::open(dir).and_then(|it| it.sync_all()).map_err(failed)?;
    }
    Ok(reason)
}
