//! Exit codes and command failures. Only `main` turns them into a process exit.

use std::fmt;
use std::process::ExitCode;

/// Scripts rely on these codes: a number never changes its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Ok = 0,
    /// A bug or a host failure, such as a full disk under stdout.
    Internal = 1,
    /// Invalid command line; nothing was attempted.
    Usage = 2,
    /// No endpoint answered in time; nothing was changed.
    Unreachable = 3,
    /// The cluster is unhealthy, or stored data is damaged.
    Unhealthy = 4,
    /// The request was rejected and had no effect.
    Refused = 5,
    /// The request may have taken effect, or still may.
    Unknown = 6,
    /// The log has no leader; nothing was changed.
    NoLeader = 7,
    /// Not authenticated or not authorised.
    Auth = 8,
    /// Interrupted by Ctrl-C.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// The codes as `ringwood --help` prints them.
pub const EXIT_CODES_HELP: &str = "\
Exit codes:
    0  success
    1  internal error
    2  invalid command line
    3  no node could be reached
    4  cluster unhealthy, or data damaged
    5  refused; nothing was done
    6  outcome unknown, or still running
    7  no leader
    8  not authenticated, or not authorised
  130  interrupted";

/// A failed command: exit code, cause and suggested fix.
#[derive(Debug)]
pub struct Failure {
    exit: Exit,
    cause: String,
    fix: Option<String>,
}

impl Failure {
    /// `cause` is one line without a full stop.
    pub fn new(exit: Exit, cause: impl fmt::Display) -> Self {
        assert_ne!(exit, Exit::Ok, "a failure must not look like success");
        Self { exit, cause: cause.to_string(), fix: None }
    }

    /// Adds one line that tells the user what to do.
    #[must_use]
    pub fn fix(mut self, fix: impl fmt::Display) -> Self {
        self.fix = Some(fix.to_string());
        self
    }

    pub fn cause(&self) -> &str {
        &self.cause
    }

    pub fn suggested_fix(&self) -> Option<&str> {
        self.fix.as_deref()
    }

    pub fn exit(&self) -> Exit {
        self.exit
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.cause)?;
        match &self.fix {
            Some(fix) => write!(f, "\n  fix: {fix}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_prints_cause_and_fix_on_separate_lines() {
        let bare = Failure::new(Exit::Internal, "the sky fell");
        assert_eq!(bare.to_string(), "error: the sky fell");
        let full = bare.fix("look up");
        assert_eq!(full.to_string(), "error: the sky fell\n  fix: look up");
        assert_eq!(full.exit(), Exit::Internal);
    }

    #[test]
    fn every_code_is_in_the_help() {
        for code in [0, 1, 2, 3, 4, 5, 6, 7, 8, 130] {
            let line = format!("{code:>5}  ");
            assert!(EXIT_CODES_HELP.lines().any(|l| l.starts_with(&line)), "{code} is missing");
        }
    }
}
