//! The worker threads that read maps, and that return the space of shared files.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringwood_core::id::Nanos;
use ringwood_core::limits::LOAD_COUNT_MAX;
use ringwood_core::pack::Segment;
use ringwood_core::shared::{Next, SharedFiles, Spans, Usage};

use crate::clock;
use crate::disk::{Directory, DiskError};
use crate::ring::Waker;
use crate::threading::Worker;

/// The pause after an error, and while logs may still delete their spans.
const PAUSE: Nanos = Nanos::from_millis(1_000);
/// The pause while files have dead bytes. Other shards or programs may fill the disk meanwhile.
const IDLE_PAUSE: Nanos = Nanos::from_millis(3_000);
/// The pause while copies yield to the journal.
const YIELD_PAUSE: Nanos = Nanos::from_millis(4);

type Step = (Result<Next, DiskError>, Usage);

#[derive(Debug)]
pub(crate) struct SharedWorkers {
    pub(crate) files: Arc<SharedFiles>,
    loader: Worker<Segment, (Segment, Result<Spans, DiskError>)>,
    loading: BTreeSet<Segment>,
    /// Takes the bytes that a step may copy.
    maintainer: Worker<u64, Step>,
    is_due: bool,
    /// The files take half as much again as their live bytes, so copies must keep up with the journal.
    is_behind: bool,
    /// The last warning, which is not repeated.
    warning: Option<String>,
    /// When the next step is due otherwise, and whether it copies.
    next: Option<(Nanos, bool)>,
}

impl SharedWorkers {
    pub(in crate::disk) fn start(
        directory: &Arc<Directory>,
        files: &Arc<SharedFiles>,
        waker: &Waker,
    ) -> std::io::Result<Self> {
        let (own_directory, own_files) = (Arc::clone(directory), Arc::clone(files));
        let load = move |segment| (segment, own_files.load(&own_directory.shared(), segment));
        let (directory, own_files) = (Arc::clone(directory), Arc::clone(files));
        let maintain = move |copy_size| {
            let next = directory.space().and_then(|space| {
                let disk = &mut directory.shared();
                own_files.maintain(disk, clock::now(), space.free_size, copy_size)
            });
            (next, own_files.usage())
        };
        Ok(Self {
            files: Arc::clone(files),
            loader: Worker::start("maps", LOAD_COUNT_MAX, waker.clone(), load)?,
            loading: BTreeSet::new(),
            maintainer: Worker::start("shared", 1, waker.clone(), maintain)?,
            is_due: true,
            is_behind: false,
            warning: None,
            next: None,
        })
    }

    /// A segment's spans. If they must be read first, `take_loaded` tells when to ask again.
    pub(crate) fn spans(&mut self, segment: Segment) -> Option<Spans> {
        let spans = self.files.cached(segment);
        if spans.is_none() && self.loading.len() < LOAD_COUNT_MAX && self.loading.insert(segment) {
            self.loader.submit(segment);
        }
        spans
    }

    /// Whether any spans have been read since the last call.
    pub(crate) fn take_loaded(&mut self) -> Result<bool, DiskError> {
        let mut has_any = Ok(false);
        while let Some((segment, spans)) = self.loader.take() {
            self.loading.remove(&segment);
            has_any = has_any.and(spans).map(|_| true);
        }
        has_any
    }

    /// Spans were added or released, or the disk has filled up.
    pub(crate) fn on_changed(&mut self) {
        self.is_due |= self.files.has_files();
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.next.map(|(at, _)| at)
    }

    /// Starts the next step if it is due. `pace` returns the bytes that may be copied now, given whether copies are behind. After a step, it
    /// returns the totals and any new warning. An error costs only space, so the step is repeated.
    pub(crate) fn advance(
        &mut self,
        now: Nanos,
        pace: impl FnOnce(bool) -> Option<u64>,
    ) -> Option<(Option<String>, Usage)> {
        let step = self.maintainer.take();
        if let Some((next, usage)) = &step {
            self.is_behind = usage.size > usage.live_size + usage.live_size / 2;
            self.next = match next {
                Ok(Next::Now) => Some((now, false)),
                Ok(Next::Copy) => Some((now, true)),
                Ok(Next::Later) | Err(_) => Some((now.after(PAUSE), false)),
                Ok(Next::Never) => {
                    (usage.size > usage.live_size).then(|| (now.after(IDLE_PAUSE), false))
                }
            };
        }
        if self.maintainer.pending_count() == 0 {
            let copy_size = match self.next.take_if(|(at, _)| *at <= now) {
                Some((_, true)) => pace(self.is_behind).or_else(|| {
                    self.next = Some((now.after(YIELD_PAUSE), true));
                    None
                }),
                due => due.map(|_| 0),
            };
            if std::mem::take(&mut self.is_due) || copy_size.is_some() {
                self.next = None;
                self.maintainer.submit(copy_size.unwrap_or(0));
            }
        }
        let (next, usage) = step?;
        let warning = match next {
            Err(error) if error.shortage().is_some() => None,
            Err(error) => Some(format!("the space of shared files cannot be freed: {error}")),
            Ok(_) => None,
        };
        let is_new = warning.is_some() && warning != self.warning;
        self.warning = warning.clone().or(self.warning.take());
        Some((warning.filter(|_| is_new), usage))
    }
}
