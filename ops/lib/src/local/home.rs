//! Directories and addresses for a local cluster.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use ringwood_net::config::is_unused;

pub use super::scratch::Scratch;
use crate::cli::exit::{Exit, Failure};

/// A local cluster's directory, which holds `node-1`, `node-2`, ...
#[derive(Debug)]
pub struct Home {
    pub path: PathBuf,
    pub node_count: usize,
    /// Deletes the directory, unless the user has named it.
    pub scratch: Option<Scratch>,
}

impl Home {
    /// Opens `path` or a new temporary directory. The node count defaults to the existing one, or
    /// 3.
    pub fn open_or_create(path: Option<&Path>, requested: Option<usize>) -> Result<Self, Failure> {
        let Some(path) = path else {
            let scratch = Scratch::make(None)?;
            return Ok(Self {
                path: scratch.path().to_owned(),
                scratch: Some(scratch),
                node_count: requested.unwrap_or(3),
            });
        };
        let shown = path.display();
        let io = |error| {
            Failure::new(Exit::Refused, format!("{shown}: {error}")).fix("use a writable --dir")
        };
        std::fs::create_dir_all(path).map_err(io)?;
        let path = path.canonicalize().map_err(io)?;
        super::scratch::keep(&path);
        let existing =
            (1..).take_while(|number| path.join(format!("node-{number}")).is_dir()).count();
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
            return Ok(Self { path, scratch: None, node_count: requested.unwrap_or(3) });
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
        Ok(Self { path, scratch: None, node_count: existing })
    }
}

/// Loopback addresses with consecutive ports, or with free ones if `first_port` is 0.
pub fn addresses(first_port: u16, count: usize) -> Result<Vec<String>, Failure> {
    if first_port > 0 {
        return Ok((first_port..).take(count).map(|port| format!("127.0.0.1:{port}")).collect());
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
        assert_eq!(super::addresses(7401, 2).expect("given"), ["127.0.0.1:7401", "127.0.0.1:7402"]);
    }
}
