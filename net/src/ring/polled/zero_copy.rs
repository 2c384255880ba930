//! Zero-copy sends. The kernel reads the buffers until the peer has acknowledged their bytes, and
//! then posts a notification. The caller's completion comes before that, so the operation stays in
//! flight, hidden, until the notification.
//!
//! Only a send's first submission is zero-copy. After a short or refused one, the rest is copied.
//!
//! A peer that does not read holds buffers until TCP gives up, or until the connection is reset here.

use io_uring::squeue::Entry;
use io_uring::{opcode, types::Fd};

use super::ZERO_COPY;
use crate::ring::backend::RawCompletion;
use crate::ring::op::{Operation, SEND_FLAGS};
use crate::ring::vectored::Vectored;
use crate::ring::{OperationId, Ring, Socket};

/// Below this size, pinning the pages and the notification cost more than a copy.
const SIZE_MIN: u64 = 16 << 10;

/// Zero-copy sends in flight per socket; further sends are copied. Each may keep one of the shard's
/// few write buffers in use, so a silent peer must not collect many.
const SEND_COUNT_MAX: u8 = 2;

/// `IORING_SEND_ZC_REPORT_USAGE`: the notification tells whether the kernel copied after all.
const REPORT_USAGE: u16 = 1 << 3;

/// `IORING_NOTIF_USAGE_ZC_COPIED`, in a notification's result.
const COPIED: i32 = i32::MIN;

/// The state of a send that began as zero-copy.
#[derive(Debug, Default)]
pub(in crate::ring) struct ZeroCopy {
    /// The first submission has its result.
    is_tried: bool,
    /// Notifications announced, less those received.
    owed_count: i8,
}

impl ZeroCopy {
    /// The entry of the first submission.
    pub(in crate::ring) fn entry(&self, fd: Fd, data: &mut Vectored) -> Option<Entry> {
        (!self.is_tried).then(|| {
            data.fill_window(usize::MAX);
            opcode::SendMsgZc::new(fd, data.header())
                .ioprio(REPORT_USAGE)
                .flags(SEND_FLAGS.unsigned_abs())
                .build()
        })
    }
}

impl Ring {
    /// Decides whether a send is zero-copy.
    pub(in crate::ring) fn zero_copy(&self, socket: &Socket, size: u64) -> Option<ZeroCopy> {
        let is_wanted = self.polled.is_zero_copy && size >= SIZE_MIN;
        (is_wanted && socket.begin_zero_copy(SEND_COUNT_MAX)).then(ZeroCopy::default)
    }

    /// Looks at a completion of a zero-copy send. Returns true if that has dealt with it: it was a
    /// notification, or a refusal after which the send is repeated.
    pub(in crate::ring) fn on_zero_copy(
        &mut self,
        id: OperationId,
        raw: &mut RawCompletion,
    ) -> bool {
        let flight = self.flights.find(id).expect("the send is in flight");
        let Operation::Send { socket, zero_copy: Some(state), .. } = &mut flight.operation else {
            return false;
        };
        if raw.is_notification {
            state.owed_count -= 1;
            // Loopback always copies, and so does a device without scatter-gather.
            if raw.result & COPIED != 0 {
                socket.stop_zero_copy();
            }
            if flight.is_delivered {
                self.finish(id);
            }
            return true;
        }
        state.owed_count += i8::from(raw.more);
        let is_first = !std::mem::replace(&mut state.is_tried, true);
        let is_refused = matches!(
            raw.result.saturating_neg(),
            libc::ENOMEM | libc::ENOBUFS | libc::EOPNOTSUPP | libc::EINVAL | libc::EFAULT
        );
        if !is_first || !is_refused {
            return false;
        }
        if flight.cancelled {
            raw.result = -libc::ECANCELED;
            return false;
        }
        socket.stop_zero_copy();
        self.polled.note_refusal(ZERO_COPY, raw.result, "a connection's sends are copied");
        self.push(id);
        true
    }

    /// Called when an operation has ended. Returns true if it must stay until its notification.
    pub(in crate::ring) fn awaits_notification(&mut self, id: OperationId) -> bool {
        let flight = self.flights.find(id).expect("the operation is in flight");
        let Operation::Send { socket, data, zero_copy } = &flight.operation else {
            return false;
        };
        let is_owed = zero_copy.as_ref().is_some_and(|state| state.owed_count > 0);
        if zero_copy.is_some() && !is_owed {
            socket.end_zero_copy();
        }
        // The stream is cut off, so its queued bytes are not worth their buffers.
        if !data.is_done() && (data.done() > 0 || socket.is_closing()) {
            socket.reset_if_zero_copy();
        }
        is_owed
    }

    /// Resets the connections that still hold buffers.
    pub(in crate::ring) fn abandon_zero_copy(&self) {
        let operations = self.flights.ids().map(|(_, flight)| &flight.operation);
        operations.filter_map(Operation::socket).for_each(Socket::reset_if_zero_copy);
    }
}
