//! The worker thread that turns journal files into shared files and prepares new ones, and the journal writes
//! that wait for one.

use std::sync::Arc;

use ringwood_core::id::Nanos;
use ringwood_core::limits::{
    GATHER_COUNT_MAX, JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE, SEGMENT_WRITE_COUNT_MAX,
};
use ringwood_core::log::Store;
use ringwood_core::pack::PackWrite;
use ringwood_core::shard::Share;
use ringwood_core::shared::SharedFiles;

use super::{Directory, DiskError};
use crate::ring::{File, Waker};
use crate::threading::Worker;

/// Delay before a journal file's replacement is retried after a resource shortage.
const RETRY_DELAY: Nanos = Nanos::from_millis(20);

const SLOT_COUNT: usize = JOURNAL_FILE_COUNT as usize;

#[derive(Debug)]
enum Request {
    Share(Share),
    /// Cancel the spans that this write would overlap.
    MakeFree(PackWrite),
    Replace(u32),
    /// One step of filling a slot's replacement. Steps are short, so that they delay nothing else.
    Fill {
        slot: u32,
        position: u64,
        size: u64,
    },
}

#[derive(Debug)]
pub(crate) enum Done {
    Shared {
        share: Share,
        /// False if the file cannot be shared.
        result: Result<bool, DiskError>,
        /// The journal file has a second name now.
        is_linked: bool,
    },
    MadeFree(PackWrite, Result<(), DiskError>),
    Replaced(u32, Result<File, DiskError>),
    /// The position of the next step.
    Filled(u32, Result<u64, DiskError>),
}

#[derive(Debug)]
pub(crate) struct Sharer {
    worker: Worker<Request, Done>,
    /// By slot: the file must be replaced before the journal starts it again.
    is_linked: [bool; SLOT_COUNT],
    /// By slot: the bytes of its replacement that need no more filling.
    filled_sizes: [u64; SLOT_COUNT],
    is_filling: bool,
    /// Journal writes in order. The first waits for its file.
    held: Vec<Store>,
    retry_at: Option<Nanos>,
}

impl Sharer {
    pub(super) fn start(
        directory: &Arc<Directory>,
        shared: Arc<SharedFiles>,
        waker: &Waker,
    ) -> std::io::Result<Self> {
        let is_linked = std::array::from_fn(|slot| directory.review_journal(slot as u32));
        let directory = Arc::clone(directory);
        let work = move |request| match request {
            Request::Share(share) => Done::Shared {
                result: shared.add(&mut directory.shared(), share.ring_position, &share.spans),
                is_linked: directory.review_journal(share.ring_position),
                share,
            },
            Request::MakeFree(write) => {
                let result =
                    shared.make_free(&mut directory.shared(), write.segment, write.position);
                Done::MadeFree(write, result)
            }
            Request::Replace(slot) => {
                let result = directory.replace_journal(slot);
                shared.on_journal_replaced();
                Done::Replaced(slot, result)
            }
            Request::Fill { slot, position, size } => {
                Done::Filled(slot, directory.fill_spare(slot, position, size))
            }
        };
        Ok(Self {
            // The segment writes, those that are being gathered, and one request of each other kind.
            worker: Worker::start(
                "links",
                SEGMENT_WRITE_COUNT_MAX + GATHER_COUNT_MAX + 3,
                waker.clone(),
                work,
            )?,
            is_linked,
            filled_sizes: [0; SLOT_COUNT],
            is_filling: false,
            held: Vec::new(),
            retry_at: None,
        })
    }

    pub(crate) fn share(&self, share: Share) {
        self.worker.submit(Request::Share(share));
    }

    pub(crate) fn make_free(&self, write: PackWrite) {
        self.worker.submit(Request::MakeFree(write));
    }

    /// Continues to fill a slot's replacement with zeros, if it has one. The same thread puts it in the
    /// slot, under another name, so a file that the journal uses is never filled.
    pub(crate) fn fill(&mut self, slot: u32, pace: impl FnOnce(u64) -> Option<u64>) {
        let position = self.filled_sizes[slot as usize];
        if self.is_linked[slot as usize]
            && position < JOURNAL_FILE_SIZE
            && !self.is_filling
            && let Some(size) = pace(JOURNAL_FILE_SIZE - position)
        {
            self.is_filling = true;
            self.worker.submit(Request::Fill { slot, position, size });
        }
    }

    /// Returns a journal write if it may start now. Otherwise `release` returns it later.
    pub(crate) fn admit(&mut self, store: Store) -> Option<Store> {
        if self.held.is_empty() {
            if store.position > 0 || !self.is_linked[store.slot as usize] {
                return Some(store);
            }
            self.worker.submit(Request::Replace(store.slot));
        }
        self.held.push(store);
        None
    }

    /// Whether the slot's name may already belong to its next file.
    pub(super) fn is_replacing(&self, slot: u32) -> bool {
        self.held.first().is_some_and(|store| store.slot == slot)
    }

    /// The held journal writes, once their file is there. They must be admitted again.
    pub(crate) fn release(&mut self, now: Nanos) -> Vec<Store> {
        let is_ready = |store: &Store| !self.is_linked[store.slot as usize];
        let is_due = self.retry_at.take_if(|at| *at <= now).is_some();
        match is_due || self.held.first().is_some_and(is_ready) {
            true => std::mem::take(&mut self.held),
            false => Vec::new(),
        }
    }

    pub(super) fn take_done(&mut self, now: Nanos) -> Option<Done> {
        let done = self.worker.take()?;
        match &done {
            Done::Shared { share, is_linked, .. } => {
                self.is_linked[share.ring_position as usize] = *is_linked;
                self.filled_sizes[share.ring_position as usize] = 0;
            }
            Done::MadeFree(..) => {}
            // After an error the file is used as it is.
            Done::Filled(slot, result) => {
                self.is_filling = false;
                self.filled_sizes[*slot as usize] = *result.as_ref().unwrap_or(&JOURNAL_FILE_SIZE);
            }
            Done::Replaced(slot, Ok(_)) => self.is_linked[*slot as usize] = false,
            Done::Replaced(_, Err(_)) => self.retry_at = Some(now.after(RETRY_DELAY)),
        }
        Some(done)
    }
}
