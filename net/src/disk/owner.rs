//! Keeps a data directory usable by its service account after root has worked in it.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{AtFlags, FileType, Gid, Uid};

use super::journal_name;

/// Name of the identity file.
pub const IDENTITY_FILE: &str = "node.toml";

/// The account that receives files created by root. Empty if this process is not root, or root owns
/// the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner(Option<(Uid, Gid)>);

impl Owner {
    /// The owner of the node's files. The directory itself may be a mount point that belongs to root.
    pub(crate) fn of(directory: &OwnedFd) -> Self {
        let stat = |name: &str| rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW);
        let file = stat(&journal_name(0)).or_else(|_| stat(IDENTITY_FILE)).ok();
        let file = file.filter(|file| file.st_uid != 0 && rustix::process::geteuid().is_root());
        Self(file.map(|file| (Uid::from_raw(file.st_uid), Gid::from_raw(file.st_gid))))
    }

    /// Hands over a newly created file or directory.
    pub(crate) fn assign(self, file: impl AsFd) -> rustix::io::Result<()> {
        let Some((user, group)) = self.0 else {
            return Ok(());
        };
        let stat = rustix::fs::fstat(&file)?;
        // A file with content or a second name was not created just now.
        let is_new = stat.st_nlink == 1 && stat.st_size == 0;
        if !is_new && FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            return Ok(());
        }
        match rustix::fs::fchown(&file, Some(user), Some(group)) {
            // In a container, root may lack CAP_CHOWN or a mapping for the account.
            Err(rustix::io::Errno::PERM | rustix::io::Errno::INVAL) => Ok(()),
            result => result,
        }
    }
}
