//! The methods that start and cancel operations. Each result arrives as a `Completion` with the
//! caller's token.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};

use super::buffer::{Pool, ReadMemory};
use super::flight::OperationId;
use super::flight::SendCopy;
use super::handle::{File, Socket};
use super::op::{Cancelled, Operation, Read, ReceiveMode, Write, WriteMode};
use super::vectored::{self, Vectored};
use super::{INLINE_SEND_SIZE_MAX, Lever, Ring, Token};

/// Maximum size of one read, in bytes.
pub const READ_SIZE_MAX: usize = 1 << 30;

impl Ring {
    /// Accepts connections until an error or cancellation. Each yields `Accepted`.
    pub fn accept(&mut self, token: Token, listener: &Socket) -> OperationId {
        self.launch(token, Operation::Accept { listener: listener.clone() })
    }

    /// Connects a socket from `Socket::stream` to `address`. Completes with `Connected`.
    pub fn connect(&mut self, token: Token, socket: &Socket, address: SocketAddr) -> OperationId {
        let address = Box::new(address.into());
        self.launch(token, Operation::Connect { socket: socket.clone(), address })
    }

    /// Receives until the end of the stream (`Ended`), an error or a cancellation, yielding
    /// `Received` for each buffer. Without `Lever::MultishotReceive`, it receives only once.
    ///
    /// `IoError::NoBuffers` loses no data: receive again after dropping some leases.
    pub fn receive(&mut self, token: Token, socket: &Socket) -> OperationId {
        if !self.probe().uses(Lever::MultishotReceive) {
            return self.receive_once(token, socket);
        }
        let (socket, mode) = (socket.clone(), ReceiveMode::Multishot);
        self.launch(token, Operation::Receive { socket, mode })
    }

    /// Like `receive`, but ends after one buffer.
    pub(crate) fn receive_once(&mut self, token: Token, socket: &Socket) -> OperationId {
        let mode = if self.probe().uses(Lever::SharedReceiveBuffers) {
            ReceiveMode::Once
        } else {
            ReceiveMode::OnceIntoOwn(self.own_buffer())
        };
        self.launch(token, Operation::Receive { socket: socket.clone(), mode })
    }

    /// Returns an unused private receive buffer, allocating one if necessary.
    fn own_buffer(&mut self) -> Rc<Pool> {
        let mut buffers = self.own_buffers.iter();
        if let Some(free) = buffers.find(|buffer| Rc::strong_count(buffer) == 1) {
            return Rc::clone(free);
        }
        let buffer = Pool::new(1, self.pool.size());
        self.own_buffers.push(Rc::clone(&buffer));
        buffer
    }

    /// Sends all of `buffers` in order, and completes with `Sent`. Concurrent sends on one socket
    /// may interleave, so start the next only after this one has completed.
    ///
    /// # Panics
    /// If there is nothing to send, or more than `VECTORED_SIZE_MAX`.
    pub fn send(
        &mut self,
        token: Token,
        socket: &Socket,
        buffers: impl IntoIterator<Item = Bytes>,
    ) -> OperationId {
        let data = self.load(buffers);
        let zero_copy = self.zero_copy(socket, data.size());
        if let Some(count) = &mut self.inline_send_count {
            *count += usize::from(zero_copy.is_none() && data.size() <= INLINE_SEND_SIZE_MAX);
        }
        self.launch(token, Operation::Send { socket: socket.clone(), zero_copy, data })
    }

    /// Writes all of `buffers` contiguously at `position`, and completes with `Written`. For direct
    /// I/O, the position and each buffer's address and size must be multiples of `SECTOR_SIZE`.
    ///
    /// # Panics
    /// If there is nothing to write, or more than `VECTORED_SIZE_MAX`, or a direct write is not
    /// aligned.
    pub fn write(
        &mut self,
        token: Token,
        file: &File,
        position: u64,
        buffers: impl IntoIterator<Item = Bytes>,
        mode: WriteMode,
    ) -> OperationId {
        let data = self.load(buffers);
        assert!(!file.is_direct() || data.is_aligned(position), "a direct write is aligned");
        self.note_load();
        // Segments are not registered: one may be closed and locked again within a turn, before the
        // table could release it.
        let is_journal = mode != WriteMode::DurableInPieces;
        let write = Write {
            slot: is_journal.then(|| self.slot_of(file)).flatten(),
            file: file.clone(),
            position,
            mode,
            region: self.regions.find(&data),
            data,
            syncing: false,
        };
        self.launch(token, Operation::Write(write))
    }

    /// Syncs `file`, and completes with `Synced`. This covers every write whose `Written` was
    /// delivered before this call. Writes still in flight may or may not be covered.
    pub fn sync(&mut self, token: Token, file: &File) -> OperationId {
        self.launch(token, Operation::Sync { file: file.clone() })
    }

    /// Reads `size` bytes at `position`, or up to the end of the file, and completes with `Read`.
    /// For direct I/O, the position must be a multiple of `SECTOR_SIZE`; the size need not be.
    ///
    /// # Panics
    /// If `size` is 0 or above `READ_SIZE_MAX`, or a direct read is not aligned.
    pub fn read(&mut self, token: Token, file: &File, position: u64, size: usize) -> OperationId {
        self.read_into(token, file, (position, size), None)
    }

    /// The same, into the capacity of an empty, aligned buffer if there is one.
    pub(crate) fn read_into(
        &mut self,
        token: Token,
        file: &File,
        (position, size): (u64, usize),
        buffer: Option<BytesMut>,
    ) -> OperationId {
        assert!(size > 0 && size <= READ_SIZE_MAX, "a read of {size} bytes");
        assert!(!file.is_direct() || vectored::is_aligned(position), "a direct read is aligned");
        let buffer = Some(ReadMemory::new(size, buffer));
        let file = file.clone();
        self.launch(token, Operation::Read(Read { file, position, buffer, size, done: 0 }))
    }

    /// Requests cancellation of an operation. Its last completion still arrives, with `Cancelled`
    /// or with its result if it finished first. Returns false if that completion was already
    /// delivered.
    pub fn cancel(&mut self, id: OperationId) -> bool {
        let Some(flight) = self.flights.find(id).filter(|flight| !flight.is_delivered) else {
            return false;
        };
        if !flight.cancelled {
            flight.cancelled = true;
            let what = Cancelled::One(id.user_data());
            self.launch(Token::default(), Operation::Cancel { what });
        }
        true
    }

    /// Interrupts a send, and continues it with a copy of its unsent bytes. That releases the caller's buffers.
    pub(crate) fn copy_unsent(&mut self, id: OperationId) {
        if let Some(flight) = self.flights.find(id)
            // The kernel reads the buffers of a zero-copy send until its notification.
            && matches!(flight.operation, Operation::Send { zero_copy: None, .. })
            && flight.copy == SendCopy::Unwanted
        {
            flight.copy = SendCopy::Wanted;
            let what = Cancelled::One(id.user_data());
            self.launch(Token::default(), Operation::Cancel { what });
        }
    }

    /// Cancels all operations with `token` and returns their number. It scans every in-flight
    /// operation, so avoid it on hot paths.
    pub fn cancel_all(&mut self, token: Token) -> usize {
        let ids: Vec<OperationId> = self
            .flights
            .ids()
            .filter(|(_, flight)| flight.token == token && flight.operation.is_callers())
            .map(|(id, _)| id)
            .collect();
        ids.into_iter().filter(|id| self.cancel(*id)).count()
    }

    /// Shuts down a connection or listener and cancels its operations, whose last completions still
    /// arrive. The descriptor closes with the last handle. For a graceful close, first call
    /// `Socket::finish` and wait for `Ended`.
    pub fn close(&mut self, socket: &Socket) {
        socket.close();
        let what = Cancelled::Socket(socket.clone());
        self.launch(Token::default(), Operation::Cancel { what });
    }

    fn load(&mut self, buffers: impl IntoIterator<Item = Bytes>) -> Box<Vectored> {
        let mut data = self.spare.pop().unwrap_or_else(Vectored::new);
        data.load(buffers);
        data
    }
}
