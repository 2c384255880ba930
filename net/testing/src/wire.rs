//! A minimal client on one blocking socket, which lets a test control every frame.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::{Append, AppendReply, Fetch, FetchReply, Status, StatusRequest};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::frame::extension;
use ringwood_core::frame::greeting::{Hello, Refused, Welcome};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::id::ClusterId;
use ringwood_core::log::block::{blocks, write_record};

/// An owned reply from the node, or the end of the connection.
#[derive(Debug)]
pub enum Answer {
    Welcome(Welcome),
    Append(AppendReply),
    Fetch(FetchReply, Found),
    Status(Status),
    Refused(Refused),
    Closed,
}

/// The data of a fetch reply.
#[derive(Debug, Default)]
pub struct Found {
    /// The blocks that hold records, verbatim.
    pub bytes: Vec<u8>,
    /// Their records, each with its offset.
    pub records: Vec<(u64, Vec<u8>)>,
}

/// The hello of "Writing a client" in the manual.
pub fn hello() -> Hello {
    Hello { lane: Lane::Client.code(), version_min: 1, version_max: 2, ..Hello::default() }
}

/// A blocking connection to a node.
pub struct Wire {
    socket: TcpStream,
    assembler: Assembler<Vec<u8>>,
    writer: FrameWriter,
    cluster: [u8; 16],
    /// Output buffered between `hold` and `release`.
    held: Option<Vec<u8>>,
}

impl Wire {
    /// Connects without a handshake.
    pub fn connect(address: &str) -> Self {
        Self::over(TcpStream::connect(address).unwrap())
    }

    fn over(socket: TcpStream) -> Self {
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        socket.set_nodelay(true).unwrap();
        Self {
            socket,
            assembler: Assembler::new(TagPolicy::Learn),
            writer: FrameWriter::new(ClusterTag::UNKNOWN),
            cluster: [0; 16],
            held: None,
        }
    }

    /// Connects and completes the client handshake.
    pub fn greet(address: &str) -> Self {
        Self::connect(address).handshake().expect("the node accepts the handshake")
    }

    /// Like `greet`, but returns `None` if the node is down or closes the connection. Waits up to
    /// 60 s for a node that is still recovering.
    pub fn try_greet(address: &str) -> Option<Self> {
        Self::over(TcpStream::connect(address).ok()?).handshake()
    }

    /// Performs the handshake. Returns `None` unless the node replies with `Welcome`.
    fn handshake(mut self) -> Option<Self> {
        matches!(self.hello(), Answer::Welcome(_)).then_some(self)
    }

    /// Sends a client's hello, and returns the node's answer.
    pub fn hello(&mut self) -> Answer {
        self.send(&hello());
        let answer = self.receive();
        if let Answer::Welcome(welcome) = &answer {
            self.belong_to(ClusterId(u128::from_le_bytes(welcome.cluster)));
        }
        answer
    }

    /// Tags all further frames with `cluster`.
    pub fn belong_to(&mut self, cluster: ClusterId) {
        self.cluster = cluster.0.to_le_bytes();
        self.writer = FrameWriter::new(ClusterTag::of(cluster));
    }

    /// The cluster id from the handshake, in wire encoding.
    pub fn cluster(&self) -> [u8; 16] {
        self.cluster
    }

    /// Buffers all output until `release`.
    pub fn hold(&mut self) {
        self.held = Some(Vec::new());
    }

    /// Sends the buffered output in one write.
    pub fn release(&mut self) {
        let held = self.held.take().unwrap();
        self.send_bytes(&held);
    }

    pub fn set_timeout(&mut self, timeout: Duration) {
        self.socket.set_read_timeout(Some(timeout)).unwrap();
    }

    /// Whether the node neither sends anything nor closes the connection for `duration`.
    pub fn is_silent_for(&mut self, duration: Duration) -> bool {
        self.set_timeout(duration);
        let silent = read(&mut self.socket, &mut [0; 1]);
        silent.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    }

    /// Reads a frame that `receive` does not decode.
    pub fn expect_bytes(&mut self, expected: &[u8]) {
        let mut found = vec![0; expected.len()];
        self.socket.read_exact(&mut found).unwrap();
        assert_eq!(found, expected);
    }

    /// Reads the next frame on a peer's connection, which must be a receipt.
    pub fn receipt(&mut self) -> extension::Receipt {
        let sample = extension::Message::Receipt(extension::Receipt { size: 0, step: 0 });
        let mut frame = vec![0; sample.frame(ClusterTag::UNKNOWN).len()];
        self.socket.read_exact(&mut frame).unwrap();
        self.assembler.push(frame);
        match self.assembler.next().unwrap() {
            Some(extension::Received::Extension(extension::Message::Receipt(receipt))) => receipt,
            other => panic!("expected a receipt: {other:?}"),
        }
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        if let Some(held) = &mut self.held {
            held.extend_from_slice(bytes);
            return;
        }
        // Ignore errors: some tests expect the node to have closed the connection already.
        let _ = self.socket.write_all(bytes);
    }

    pub fn send<B: Body>(&mut self, body: &B) {
        self.send_with_payload(body, &[]);
    }

    pub fn send_with_payload<B: Body>(&mut self, body: &B, payload: &[u8]) {
        let mut bytes = BytesMut::new();
        let checksum = if payload.is_empty() { 0 } else { crc32c(payload) };
        let claim = PayloadClaim { size: payload.len() as u32, sum: checksum };
        self.writer.write_with_payload(body, claim, &mut bytes);
        bytes.put_slice(payload);
        bytes.put_slice(padding(payload.len()));
        self.send_bytes(&bytes);
    }

    /// Sends only the first `size` bytes of a frame.
    pub fn send_part<B: Body>(&mut self, body: &B, size: usize) {
        let whole = self.frame(body, &[]);
        self.send_bytes(&whole[..size]);
    }

    /// Encodes a frame without sending it.
    pub fn frame<B: Body>(&mut self, body: &B, payload: &[u8]) -> Vec<u8> {
        self.hold();
        self.send_with_payload(body, payload);
        self.held.take().unwrap()
    }

    pub fn receive(&mut self) -> Answer {
        loop {
            while let Some(received) = self.assembler.next().unwrap() {
                let frame = match received {
                    extension::Received::Frame(frame) => frame,
                    // A peer's connection can get a receipt at any time.
                    extension::Received::Extension(extension::Message::Receipt(_)) => continue,
                    // A client may ignore these.
                    extension::Received::Extension(
                        extension::Message::Settings(_)
                        | extension::Message::Addresses(_)
                        | extension::Message::Changed(_)
                        | extension::Message::ClusterState(_),
                    ) => continue,
                    extension::Received::Extension(other) => {
                        panic!("unexpected message: {other:?}")
                    }
                };
                return match frame.message().expect("a node's frames are well-formed") {
                    Message::Welcome(body) => Answer::Welcome(Body::owned(body).unwrap()),
                    Message::AppendReply(body) => Answer::Append(Body::owned(body).unwrap()),
                    Message::Status(body) => Answer::Status(Body::owned(body).unwrap()),
                    Message::Refused(body) => Answer::Refused(Body::owned(body).unwrap()),
                    Message::FetchReply(body) => {
                        let payload = frame.payload().contiguous();
                        let mut found = Found::default();
                        for block in blocks(&payload) {
                            let block = block.expect("the blocks are valid");
                            let records = block.records();
                            found.records.extend(records.map(|(at, record)| (at.0, record.into())));
                            // Skip blocks without records: whether a reply includes them depends on
                            // where the read ends.
                            if block.header().record_count > 0 {
                                found.bytes.extend_from_slice(block.bytes());
                            }
                        }
                        Answer::Fetch(Body::owned(body).unwrap(), found)
                    }
                    other => panic!("unexpected message for a client: {other:?}"),
                };
            }
            self.assembler.take_released().for_each(drop);
            let mut chunk = vec![0; 64 << 10];
            match read(&mut self.socket, &mut chunk) {
                Ok(0) => return Answer::Closed,
                Ok(size) => {
                    chunk.truncate(size);
                    self.assembler.push(chunk);
                }
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {
                    return Answer::Closed;
                }
                Err(error) => panic!("no reply: {error}"),
            }
        }
    }

    pub fn append(&mut self, group: u32, producer: u64, sequence: u64, records: &[&[u8]]) {
        let mut payload = BytesMut::new();
        for record in records {
            write_record(&mut payload, record);
        }
        let append = Append {
            request: sequence,
            offset_min: 0,
            producer,
            sequence,
            group,
            record_count: records.len() as u32,
            epoch: 1,
        };
        self.send_with_payload(&append, &payload);
    }

    pub fn fetch(&mut self, group: u32, from: u64, mode: ReadMode) {
        self.send(&Fetch {
            request: 7,
            from,
            group,
            size_max: 1 << 20,
            wait_us: 0,
            mode: mode.code(),
        });
    }

    /// Receives the reply to an append.
    #[track_caller]
    pub fn appended(&mut self) -> AppendReply {
        match self.receive() {
            Answer::Append(reply) => reply,
            other => panic!("expected an append reply: {other:?}"),
        }
    }

    /// Receives the reply to a fetch.
    #[track_caller]
    pub fn fetched(&mut self) -> (FetchReply, Found) {
        match self.receive() {
            Answer::Fetch(reply, found) => (reply, found),
            other => panic!("expected a fetch reply: {other:?}"),
        }
    }

    pub fn status(&mut self) -> Status {
        self.try_status().expect("the node replies")
    }

    /// Like `status`, but returns `None` if the node refuses or closes the connection.
    pub fn try_status(&mut self) -> Option<Status> {
        self.send(&StatusRequest { request: 1 });
        match self.receive() {
            Answer::Status(status) => Some(status),
            _ => None,
        }
    }

    /// Reads until the node closes the connection, and returns the bytes as text.
    pub fn receive_text(&mut self) -> String {
        let mut bytes = Vec::new();
        // A connection reset after the reply also ends the read.
        let _ = self.socket.read_to_end(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// The kernel interrupts a thread that has closed a ring, and does not restart a read that has a timeout.
fn read(socket: &mut impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match socket.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
