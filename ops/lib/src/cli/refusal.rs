//! Adds command-line advice to the startup errors and denials of `ringwood-net`.

use std::fmt::Display;
use std::io::ErrorKind;

use ringwood_core::frame::code::RefusedReason;
use ringwood_core::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE};
use ringwood_net::StartError;
use ringwood_net::client::{Client, LinkFault};
use ringwood_net::config::ConfigError;
use ringwood_net::config::holds_node_data;
use ringwood_net::disk::DiskError;
use ringwood_net::ring::{IoError, RingError};
use rustix::io::Errno;

use crate::cli::exit::{Exit, Failure};
use crate::cli::units::show_size;

const THREAD_LIMIT_FIX: &str = "raise the limit on processes and threads: ulimit -u, TasksMax, or the container's --pids-limit";

/// A failed start leaves the node's logs unchanged.
pub fn of_start(error: StartError) -> Failure {
    match &error {
        StartError::Config(error) => of_config(error),
        StartError::Disk(error) => of_disk(error),
        StartError::Ring(error) => of_ring(error),
        StartError::Recovery(_) => refused(error).fix(
            "do not edit the directory; run 'ringwood verify' on it, and replace the node with \
             'ringwood member replace'",
        ),
        StartError::PortInUse { .. } => {
            refused(&error).fix("use another port, or stop the process that listens on it")
        }
        StartError::Listen { error: io, .. } => match io {
            IoError::AddressUnknown => refused(&error).fix("listen on an address of this machine"),
            IoError::Denied => refused(&error).fix("use a port above 1023"),
            _ => refused(&error),
        },
        StartError::Resolve { .. } => refused(&error).fix(
            "pass --listen with an address of this machine, or --voters with the node's current \
             address",
        ),
        StartError::WrongNode { .. } => refused(&error).fix("check the directory and --node"),
        StartError::UnknownVoter { .. } | StartError::UnknownLog { .. } => refused(&error),
        StartError::Thread(_) => refused(&error).fix(THREAD_LIMIT_FIX),
    }
}

/// Every part of a node starts threads, and reports the kernel's refusal of one in its own words.
pub fn name_thread_limit(failure: Failure) -> Failure {
    if failure.cause().ends_with(&Errno::AGAIN.to_string()) {
        return Failure::new(Exit::Refused, failure.cause()).fix(THREAD_LIMIT_FIX);
    }
    failure
}

fn permission_fix() -> String {
    let user = rustix::process::geteuid().as_raw();
    format!("run as the directory's owner, or give the directory and its files to user {user}")
}

pub fn of_ring(error: &RingError) -> Failure {
    refused(error)
}

pub fn of_config(error: &ConfigError) -> Failure {
    match error {
        ConfigError::NotInitialised { path } if holds_node_data(path) => {
            let cause = format!(
                "{} holds a node's data, but node.toml is missing, and there is no valid node.toml.copy",
                path.display()
            );
            Failure::new(Exit::Refused, cause).fix(
                "check the path, or put this node's own node.toml back; if it is lost, keep the directory, \
                 whose records 'ringwood dump' prints, and see 'ringwood member replace --help'",
            )
        }
        ConfigError::NotInitialised { path } => {
            let path = path.display();
            Failure::new(Exit::Refused, format!("{path} is not a Ringwood data directory"))
                .fix(format!("create it with 'ringwood init {path} ..', or try 'ringwood dev'"))
        }
        ConfigError::NotEmpty { .. } => refused(error).fix("use a new or empty directory"),
        ConfigError::Damaged { .. } => refused(error)
            .fix("correct the file; only addresses may be edited, and --voters can override them"),
        // These messages include their own fix.
        ConfigError::Unusable { .. } => refused(error),
        ConfigError::Io { error: io, .. } if io.kind() == ErrorKind::PermissionDenied => {
            refused(error).fix(permission_fix())
        }
        ConfigError::Io { error: io, .. } => refused(error).fix(match io.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some disk space",
            ErrorKind::AlreadyExists => "use a new or empty directory",
            ErrorKind::NotADirectory | ErrorKind::IsADirectory => {
                "give a data directory created by 'ringwood init'"
            }
            _ => "use a writable directory",
        }),
        // The layout is invalid.
        _ => refused(error),
    }
}

pub fn of_disk(error: &DiskError) -> Failure {
    match error {
        DiskError::Missing { .. } => refused(error).fix(
            "put the original file back; if it is lost, replace the node with \
             'ringwood member replace'",
        ),
        DiskError::Locked { .. } => {
            refused(error).fix("stop that process first, or use another directory")
        }
        DiskError::Volatile { .. } | DiskError::NotDirect { .. } => {
            refused(error).fix("use a directory on ext4 or xfs, or --buffered-io for development")
        }
        DiskError::Coarse { .. } => refused(error).fix("use a directory on another disk"),
        DiskError::Size { .. } => {
            refused(error).fix("put the original file back; its size must not change")
        }
        DiskError::Io { error: io, .. } => match io {
            IoError::DiskFull => {
                let journal = show_size(JOURNAL_FILE_SIZE * u64::from(JOURNAL_FILE_COUNT));
                refused(error)
                    .fix(format!("free some disk space; a new node needs more than {journal}"))
            }
            IoError::Denied => refused(error).fix(permission_fix()),
            IoError::ReadOnly => refused(error).fix("use a writable directory"),
            IoError::Other(errno) if is_wrong_file_type(*errno) => refused(error).fix(
                "a file has been replaced by a directory, or the reverse; put the original \
                     back",
            ),
            // The message includes its own fix.
            IoError::NoDescriptors => refused(error),
            _ => refused(error).fix("check the kernel log (dmesg)"),
        },
        DiskError::Ring(error) => of_ring(error),
    }
}

/// Whether a file was found in place of a directory, or the reverse.
fn is_wrong_file_type(errno: i32) -> bool {
    [Errno::NOTDIR, Errno::ISDIR].map(Errno::raw_os_error).contains(&errno)
}

/// Fails if no node answers and one refuses the connection, as after a user is deleted, a certificate
/// expires or the limit on clients is reached. To a request, such a node only looks unreachable.
pub async fn require_admitted(client: &Client) -> Result<(), Failure> {
    let mut result = Ok(());
    for report in client.status().await {
        match report.result {
            Ok(_) => return Ok(()),
            Err(fault) if fault.is_denied() => {
                result = Err(with_exit(Exit::Auth, format!("{}: {fault}", report.address)));
            }
            Err(fault) => result = result.and(require_capacity(&report.address, &fault)),
        }
    }
    result
}

/// Fails if the node has refused the connection because it has too many.
pub(crate) fn require_capacity(address: &str, fault: &LinkFault) -> Result<(), Failure> {
    match fault {
        LinkFault::Refused { reason: Some(RefusedReason::Overloaded), .. } => {
            Err(Failure::new(Exit::Unreachable, format!("{address}: {fault}"))
                .fix("the node is running; close other clients, or raise the limit that it names"))
        }
        _ => Ok(()),
    }
}

/// Splits an error message at its first semicolon into cause and default fix.
pub fn refused(error: impl Display) -> Failure {
    with_exit(Exit::Refused, error)
}

/// Like [`refused`], with the given exit code.
pub fn with_exit(exit: Exit, error: impl Display) -> Failure {
    let message = error.to_string();
    match message.split_once("; ") {
        Some((cause, fix)) => {
            Failure::new(exit, cause).fix(fix.strip_prefix("fix: ").unwrap_or(fix))
        }
        None => Failure::new(exit, message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_permission_names_the_user() {
        for (kind, names_user) in
            [(ErrorKind::PermissionDenied, true), (ErrorKind::StorageFull, false)]
        {
            let failure = of_config(&ConfigError::Io { path: "data".into(), error: kind.into() });
            assert_eq!(failure.to_string().contains(&permission_fix()), names_user, "{failure}");
        }
    }

    #[test]
    fn messages_split_into_cause_and_fix_unless_a_specific_fix_exists() {
        let plain = refused("io_uring is forbidden here; fix: set the sysctl; then retry");
        let expected = "error: io_uring is forbidden here\n  fix: set the sysctl; then retry";
        assert_eq!(plain.to_string(), expected);
        let address = "127.0.0.1:7401".parse().expect("an address");
        let known = of_start(StartError::PortInUse { address }).to_string();
        assert_eq!(
            known,
            "error: 127.0.0.1:7401 is in use by another process\n  \
             fix: use another port, or stop the process that listens on it"
        );
    }
}
