//! Keeps a node from serving plaintext by accident. A plaintext client has all rights.
//!
//! The directory records two facts, each as an empty file. Releases up to 0.1.7 ignore both.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;

use crate::config::{ConfigError, replace_durably};
use crate::disk::PINS_FILE;
use crate::security::TlsMode;

/// It exists if the node has last run with TLS required.
pub const TLS_REQUIRED_FILE: &str = "tls-required";
/// It exists unless the node first ran under a release that served plaintext on any address.
pub const PLAINTEXT_OPT_IN_FILE: &str = "plaintext-opt-in";

/// What the directory records of earlier starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct History {
    has_required_tls: bool,
    needs_opt_in: bool,
}

/// The addresses on which a node's ports may listen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Loopback,
    Anywhere,
}

impl History {
    pub(super) fn read(dir: &Path) -> Result<Self, ConfigError> {
        let has = |name| {
            let path = dir.join(name);
            path.try_exists().map_err(|error| ConfigError::Io { path, error })
        };
        let has_run = has(PINS_FILE)?;
        Ok(Self {
            has_required_tls: has(TLS_REQUIRED_FILE)?,
            needs_opt_in: !has_run || has(PLAINTEXT_OPT_IN_FILE)?,
        })
    }

    /// `mode` is `None` without a certificate. A mode that accepts plaintext is itself a choice of plaintext.
    pub(super) fn reach(
        self,
        mode: Option<TlsMode>,
        allows_plaintext: bool,
    ) -> Result<Reach, String> {
        if mode.is_some() {
            return Ok(Reach::Anywhere);
        }
        if self.has_required_tls {
            return Err(
                "this node has required TLS, and now has no certificate; give it --tls-cert, or \
                 RINGWOOD_SERVE_TLS_CERT. To turn TLS off, first restart all nodes with --tls-mode prefer, \
                 and then with allow"
                    .into(),
            );
        }
        if self.needs_opt_in && !allows_plaintext {
            return Ok(Reach::Loopback);
        }
        Ok(Reach::Anywhere)
    }

    /// Call it before the shards start, which makes the directory one that has run.
    pub(super) fn record(self, dir: &Path, mode: Option<TlsMode>) -> io::Result<()> {
        set_marker(dir, TLS_REQUIRED_FILE, mode == Some(TlsMode::Require))?;
        set_marker(dir, PLAINTEXT_OPT_IN_FILE, self.needs_opt_in)
    }
}

impl Reach {
    pub(super) fn check(self, address: SocketAddr) -> Result<(), String> {
        if self == Self::Anywhere || address.ip().to_canonical().is_loopback() {
            return Ok(());
        }
        Err(format!(
            "without TLS, anyone who reaches {address} could read, change and delete all data; give the node \
             --tls-cert (see 'ringwood cert --help'), or --allow-plaintext if its network is trusted"
        ))
    }
}

fn set_marker(dir: &Path, name: &str, is_set: bool) -> io::Result<()> {
    let path = dir.join(name);
    if path.try_exists()? == is_set {
        return Ok(());
    }
    if is_set {
        return replace_durably(dir, name, b"");
    }
    fs::remove_file(path)?;
    File::open(dir)?.sync_all()
}

/// A node must start on a full disk, because the commands that free space need it.
pub(super) fn is_disk_full(error: &io::Error) -> bool {
    [ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificate_starts_a_node_that_has_required_tls() {
        let history = History { has_required_tls: true, needs_opt_in: false };
        assert!(history.reach(None, false).is_err());
        assert!(history.reach(None, true).is_err());
        for mode in [TlsMode::Allow, TlsMode::Prefer, TlsMode::Require] {
            assert_eq!(history.reach(Some(mode), false), Ok(Reach::Anywhere));
        }
    }

    #[test]
    fn a_new_node_keeps_plaintext_on_loopback_unless_it_is_allowed() {
        let new = History { has_required_tls: false, needs_opt_in: true };
        let old = History { needs_opt_in: false, ..new };
        assert_eq!(new.reach(None, false), Ok(Reach::Loopback));
        assert_eq!(new.reach(None, true), Ok(Reach::Anywhere));
        assert_eq!(old.reach(None, false), Ok(Reach::Anywhere));
        for (address, is_loopback) in [
            ("127.0.0.2:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("0.0.0.0:1", false),
            ("[::]:1", false),
            ("192.0.2.1:1", false),
        ] {
            let address = address.parse().unwrap();
            assert_eq!(Reach::Loopback.check(address).is_ok(), is_loopback, "{address}");
            assert_eq!(Reach::Anywhere.check(address), Ok(()));
        }
    }
}
