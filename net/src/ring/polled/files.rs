//! Registered files: the kernel looks up a file once, instead of for each write.
//!
//! A file is registered at its first write, and unregistered after its last handle is dropped, since
//! the table would keep its lock and its disk space. Both are queued operations. Sockets are not
//! registered: those of a killed process would stay open until the kernel has torn down its ring.

use std::os::fd::RawFd;

use io_uring::opcode;
use io_uring::squeue::Entry;

use super::REGISTERED_FILES;
use crate::ring::handle::{File, WeakFile};
use crate::ring::op::Operation;
use crate::ring::{Ring, Token};

/// Room for a shard's journal and its small state files. Further files use their descriptors.
pub(super) const SLOT_COUNT: u16 = 16;

/// The copy of the kernel's table. Empty if files are not registered.
#[derive(Debug, Default)]
pub(super) struct FileTable(Vec<Slot>);

#[derive(Clone, Debug, Default)]
struct Slot {
    file: Option<WeakFile>,
    /// A `FileUpdate` is in flight, so the kernel's slot may differ.
    is_updating: bool,
}

/// An operation that fills or clears one slot.
pub(in crate::ring) struct FileUpdate {
    pub(in crate::ring) slot: u16,
    /// The descriptor, or -1 to clear the slot. The kernel reads it when it runs the operation.
    fd: Box<RawFd>,
    _file: Option<File>,
}

impl FileTable {
    pub(super) fn new(is_used: bool) -> Self {
        let count = if is_used { SLOT_COUNT } else { 0 };
        Self(vec![Slot::default(); count.into()])
    }

    fn find(&self, matches: impl Fn(&Slot) -> bool) -> Option<u16> {
        (0..).zip(&self.0).find(|(_, slot)| matches(slot)).map(|it| it.0)
    }
}

impl FileUpdate {
    pub(in crate::ring) fn entry(&self) -> Entry {
        opcode::FilesUpdate::new(&raw const *self.fd, 1).offset(self.slot.into()).build()
    }
}

impl Ring {
    /// The slot of `file`, once it is registered. Otherwise starts to register it, if there is room.
    pub(in crate::ring) fn slot_of(&mut self, file: &File) -> Option<u16> {
        let table = &self.polled.files;
        if let Some(at) = table.find(|slot| slot.file.as_ref().is_some_and(|it| it.is(file))) {
            return (!table.0[usize::from(at)].is_updating).then_some(at);
        }
        if !self.polled.refused.contains(&REGISTERED_FILES) {
            let free = table.find(|slot| slot.file.is_none() && !slot.is_updating)?;
            self.update_slot(free, Some(file));
        }
        None
    }

    /// No write uses the slot of a closed file, because each holds a handle.
    pub(super) fn unregister_closed_files(&mut self) {
        let is_closed =
            |slot: &Slot| !slot.is_updating && slot.file.as_ref().is_some_and(WeakFile::is_closed);
        while let Some(at) = self.polled.files.find(is_closed) {
            self.update_slot(at, None);
        }
    }

    fn update_slot(&mut self, slot: u16, file: Option<&File>) {
        self.polled.files.0[usize::from(slot)] =
            Slot { file: file.map(File::downgrade), is_updating: true };
        let update =
            FileUpdate { slot, fd: Box::new(file.map_or(-1, File::raw)), _file: file.cloned() };
        self.launch(Token::default(), Operation::FileUpdate(update));
    }

    pub(in crate::ring) fn on_slot_updated(&mut self, slot: u16, result: i32) {
        let slot = &mut self.polled.files.0[usize::from(slot)];
        slot.is_updating = false;
        if result < 0 {
            slot.file = None;
            self.polled.note_refusal(REGISTERED_FILES, result, "writes use descriptors");
        }
    }
}
