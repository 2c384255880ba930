//! The addresses at which gossip has found nodes that are not at their configured ones. They are stored, so
//! that the nodes find each other after all have restarted. They stay hints: a handshake checks who answers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crossbeam::channel::{Sender, bounded};
use ringwood_core::id::NodeId;

use super::board::Moved;
use crate::config::{ADDRESSES_FILE, replace_durably};
use crate::notices::Notices;

/// Each address, after the configured one for which it stands in.
type Entries = BTreeMap<NodeId, (String, SocketAddr)>;

pub(super) struct Learned {
    entries: Entries,
    stored: Entries,
    /// To a thread of its own, because a slow disk would otherwise make this node miss probes.
    writes: Sender<String>,
}

impl Learned {
    pub(super) fn load(dir: PathBuf, notices: Notices) -> io::Result<Self> {
        let text = crate::text::read(&dir.join(ADDRESSES_FILE)).unwrap_or_default();
        let (writes, requested) = bounded::<String>(1);
        std::thread::Builder::new().name("gossip file".into()).spawn(move || {
            for text in requested {
                if let Err(error) = replace_durably(&dir, ADDRESSES_FILE, text.as_bytes()) {
                    notices.report(format!("gossip: cannot store the learned addresses: {error}"));
                }
            }
        })?;
        let entries: Entries = text.lines().filter_map(parse).collect();
        Ok(Self { stored: entries.clone(), entries, writes })
    }

    /// Forgets the nodes that were removed, or whose configured address has changed.
    pub(super) fn follow(&mut self, configured: &BTreeMap<NodeId, String>) {
        self.entries.retain(|id, (old, _)| configured.get(id) == Some(old));
    }

    /// `None` means that the node is at its configured address.
    pub(super) fn set(&mut self, id: NodeId, configured: &str, address: Option<SocketAddr>) {
        match address {
            Some(address) => self.entries.insert(id, (configured.into(), address)),
            None => self.entries.remove(&id),
        };
    }

    pub(super) fn moved(&self) -> Moved {
        self.entries.iter().map(|(id, it)| (*id, it.1)).collect()
    }

    /// Starts a write if there is a change. While the disk is busy, a later call does that.
    pub(super) fn store(&mut self) {
        let line = |(id, (configured, address)): (&NodeId, &(String, _))| {
            format!("{} {configured} {address}\n", id.0)
        };
        if self.entries != self.stored
            && self.writes.try_send(self.entries.iter().map(line).collect()).is_ok()
        {
            self.stored.clone_from(&self.entries);
        }
    }
}

/// A damaged line is skipped.
fn parse(line: &str) -> Option<(NodeId, (String, SocketAddr))> {
    let mut words = line.split(' ');
    let id = NodeId(words.next()?.parse().ok()?);
    Some((id, (words.next()?.into(), words.next()?.parse().ok()?)))
}
