//! Directories and addresses for a local cluster.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use ringwood_net::config::is_unused;

use crate::cli::exit::{Exit, Failure};

/// A local cluster's directory, which holds `node-1`, `node-2`, ...
#[derive(Debug)]
pub(crate) struct Home {
    pub(crate) path: PathBuf,
    pub(crate) node_count: usize,
}

impl Home {
    /// Opens `path` or a new temporary directory. The node count defaults to the existing one, or
    /// 3.
    pub(crate) fn open_or_create(
        path: Option<&Path>,
        requested: Option<usize>,
    ) -> Result<Self, Failure> {
        let Some(path) = path else {
            let path = make_temporary(None)?;
            return Ok(Self {
                path,
                node_count: requested.unwrap_or(3),
            });
        };
        let shown = path.display();
        let io = |error| {
            Failure::new(Exit::Refused, format!("{shown}: {error}")).fix("use a writable --dir")
        };
        std::fs::create_dir_all(path).map_err(io)?;
        let path = path.canonicalize().map_err(io)?;
        let existing = (1..)
            .take_while(|number| path.join(format!("node-{number}")).is_dir())
            .count();
        if existing == 0 {
            // A start with `--secure` that failed leaves only its certificates.
            let entries = std::fs::read_dir(&path).map_err(io)?;
            let names = entries.flatten().map(|entry| entry.file_name());
            if !is_unused(&path).map_err(io)? && !names.eq([super::secure::DIRECTORY]) {
                return Err(Failure::new(
                    Exit::Refused,
                    format!("{shown} is not empty and holds no cluster"),
                )
                .fix("use a new or empty --dir"));
            }
            return Ok(Self {
                path,
                node_count: requested.unwrap_or(3),
            });
        }
        if let Some(requested) = requested
            && requested != existing
        {
            return Err(Failure::new(
                Exit::Refused,
                format!("{shown} holds {existing} nodes, not {requested}"),
            )
            .fix(format!("use --nodes {existing}, or another --dir")));
        }
        Ok(Self {
            path,
            node_count: existing,
        })
    }
}

/// A temporary directory, deleted on drop.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn make(base: Option<&Path>) -> Result<Self, Failure> {
        make_temporary(base).map(Self)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Best effort: a destructor cannot report failure.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Whether a directory is on tmpfs or ramfs, where a node refuses to run.
fn is_in_memory(path: &Path) -> bool {
    const TMPFS_AND_RAMFS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    rustix::fs::statfs(path).is_ok_and(|found| {
        TMPFS_AND_RAMFS
            .map(i128::from)
            .contains(&found.f_type.into())
    })
}

/// Makes a new directory in `base`, or else in the first of TMPDIR, /var/tmp, /tmp and the working
/// directory that is on a disk.
fn make_temporary(base: Option<&Path>) -> Result<PathBuf, Failure> {
    let usual = ["/var/tmp", "/tmp"]
        .map(PathBuf::from)
        .into_iter()
        .filter(|path| path.is_dir());
    let chosen = std::env::var_os("TMPDIR").map(PathBuf::from);
    let mut candidates = chosen
        .into_iter()
        .chain(usual)
        .chain(std::env::current_dir());
    let base = base
        .map(Path::to_path_buf)
        .or_else(|| candidates.find(|path| !is_in_memory(path)));
    let base = base.unwrap_or_else(std::env::temp_dir);
    let process = std::process::id();
    for number in 0..1000 {
        let path = base.join(format!("ringwood-dev-{process}-{number}"));
        match std::fs::create_dir(&path) {
            Ok(()) => return Ok(path),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => {
                return Err(
                    Failure::new(Exit::Refused, format!("{}: {error}", path.display()))
                        .fix("set --dir or TMPDIR to a writable directory"),
                );
            }
        }
    }
    Err(Failure::new(
        Exit::Internal,
        format!("{} has too many ringwood-dev-* directories", base.display()),
    )
    .fix("delete them, or use --dir"))
}

/// Loopback addresses with consecutive ports, or with free ones if `first_port` is 0.
pub(crate) fn addresses(first_port: u16, count: usize) -> Result<Vec<String>, Failure> {
    if first_port > 0 {
        return Ok((first_port..)
            .take(count)
            .map(|port| format!("127.0.0.1:{port}"))
            .collect());
    }
    // Bind all before releasing any, so that the ports differ. If another process then takes one,
    // its node reports the error.
    let bind = || {
        TcpListener::bind("127.0.0.1:0").and_then(|listener| {
            let address = listener.local_addr()?;
            Ok((listener, address.to_string()))
        })
    };
    let bound: Result<Vec<_>, _> = (0..count).map(|_| bind()).collect();
    let bound =
        bound.map_err(|error| Failure::new(Exit::Refused, format!("no free port: {error}")))?;
    Ok(bound.into_iter().map(|(_, address)| address).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_all_different() {
        let mut addresses = addresses(0, 7).expect("seven free ports");
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 7);
        assert_eq!(
            super::addresses(7401, 2).expect("given"),
            ["127.0.0.1:7401", "127.0.0.1:7402"]
        );
    }
}
