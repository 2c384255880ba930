//! TCP proxies that inject delay and partitions between nodes on one machine.
//!
//! Each ordered pair of nodes has its own relay, so one node can be partitioned without affecting
//! the links between the others. All relays share one thread.
//!
//! A relay delays data by half the round trip in each direction. During a partition it holds back
//! data and connection closes, and delivers them afterwards, as TCP retransmission would.

use std::io;
use std::net::{SocketAddr, TcpListener as Reservation};
use std::thread;
use std::time::Duration;

use bytes::BytesMut;
use ringwood_net::clock;
use ringwood_net::ring::SpinMode;
use rustix::process::nice;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::schedule::after;
use crate::wait::Timer;

/// Maximum bytes per socket read.
const CHUNK_SIZE_MAX: usize = 16 << 10;

/// Maximum chunks queued per direction of a connection (up to 64 MiB). A full queue applies
/// backpressure.
const CHUNK_COUNT_MAX: usize = 4_096;

/// Delay between attempts to connect to a node that is not listening.
const CONNECT_PAUSE: Duration = Duration::from_millis(5);

/// The nice value with the highest priority.
const PRIORITY: i32 = -20;

/// The relays between all nodes. Dropping them ends every connection.
#[derive(Debug)]
pub struct Relays {
    relays: Vec<Relay>,
    cut_off: watch::Sender<Option<usize>>,
}

impl Relays {
    /// Starts relays that add `round_trip` between the given node addresses. The nodes may start
    /// listening later.
    ///
    /// # Errors
    /// If ports, descriptors or threads are exhausted.
    pub fn start(nodes: &[String], round_trip: Duration) -> io::Result<Self> {
        let (cut_off, is_cut_off) = watch::channel(None);
        // Reserve all ports before releasing any, or two relays could get the same one.
        let (mut relays, mut reservations) = (Vec::new(), Vec::new());
        for (to, target) in nodes.iter().enumerate() {
            for from in (0..nodes.len()).filter(|from| *from != to) {
                let reservation = Reservation::bind("127.0.0.1:0")?;
                relays.push(Relay {
                    from,
                    to,
                    address: reservation.local_addr()?,
                    target: target.clone(),
                    delay: round_trip / 2,
                    cut_off: is_cut_off.clone(),
                });
                reservations.push(reservation);
            }
        }
        drop(reservations);
        let runtime = Builder::new_current_thread().enable_all().build()?;
        for relay in &relays {
            runtime.spawn(relay.clone().run());
        }
        let mut handle = is_cut_off;
        let until_dropped = async move { while handle.changed().await.is_ok() {} };
        let builder = thread::Builder::new().name("relays".into());
        builder.spawn(move || {
            // A real network does not wait for a CPU, so take the highest priority if permitted.
            let _ = nice(PRIORITY);
            runtime.block_on(until_dropped);
        })?;
        Ok(Self { relays, cut_off })
    }

    /// The address that node `from` must connect to in order to reach node `to`.
    ///
    /// # Panics
    /// If the indexes are equal or out of range.
    #[must_use]
    pub fn address(&self, from: usize, to: usize) -> SocketAddr {
        let mut relays = self.relays.iter();
        let relay = relays.find(|relay| (relay.from, relay.to) == (from, to));
        relay.expect("two distinct, valid node indexes").address
    }

    /// Silently partitions `node` from the others, replacing any earlier partition.
    pub fn cut_off(&self, node: usize) {
        self.cut_off.send_replace(Some(node));
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.cut_off.send_replace(None);
    }
}

/// The proxy for connections that node `from` opens to node `to`.
#[derive(Clone, Debug)]
struct Relay {
    from: usize,
    to: usize,
    /// The relay's listening address.
    address: SocketAddr,
    /// The address of node `to`.
    target: String,
    /// Half a round trip.
    delay: Duration,
    /// The node that is cut off, if one is.
    cut_off: watch::Receiver<Option<usize>>,
}

impl Relay {
    /// Listens only while the target node does, because nodes take a refused connection as a sign
    /// that the peer's process has died.
    async fn run(mut self) {
        loop {
            if let Ok(listener) = self.listen().await {
                // After any error, `listen` checks the target again.
                let _ = self.accept(listener).await;
            }
            sleep(CONNECT_PAUSE).await;
        }
    }

    async fn listen(&self) -> io::Result<TcpListener> {
        TcpStream::connect(&self.target).await?;
        TcpListener::bind(self.address).await
    }

    /// Accepts connections until the dialled node refuses one.
    async fn accept(&mut self, listener: TcpListener) -> io::Result<()> {
        loop {
            let (near, _) = listener.accept().await?;
            self.wait_until_healed().await;
            match TcpStream::connect(&self.target).await {
                Ok(far) => tokio::spawn(self.clone().forward_both(near, far)),
                Err(error) => {
                    sleep(2 * self.delay).await;
                    return Err(error);
                }
            };
        }
    }

    /// Forwards both directions until either one closes.
    async fn forward_both(self, near: TcpStream, far: TcpStream) -> io::Result<()> {
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        // Simulate the round trip of the TCP handshake.
        sleep(2 * self.delay).await;
        let (near_in, near_out) = near.into_split();
        let (far_in, far_out) = far.into_split();
        tokio::select! {
            ended = self.clone().forward(near_in, far_out) => ended,
            ended = self.clone().forward(far_in, near_out) => ended,
        }
    }

    /// Forwards one direction with the delay, until the delayed end of the stream.
    async fn forward(mut self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
        let timer = Timer::new(SpinMode::Never)?;
        let (sender, mut queued) = mpsc::channel(CHUNK_COUNT_MAX);
        let delay = self.delay;
        let read = async move {
            loop {
                let mut chunk = BytesMut::with_capacity(CHUNK_SIZE_MAX);
                // Treat a reset as the end of the stream, which is delayed like data.
                let size = from.read_buf(&mut chunk).await.unwrap_or(0);
                let due = after(clock::now(), delay);
                if sender.send((due, chunk)).await.is_err() || size == 0 {
                    break;
                }
            }
        };
        let write = async move {
            while let Some((due, chunk)) = queued.recv().await {
                timer.wait_until(due).await?;
                self.wait_until_healed().await;
                // Ignore write errors: the other direction reports the close, after its delay.
                let _ = to.write_all(&chunk).await;
            }
            Ok(())
        };
        tokio::join!(read, write).1
    }

    /// Waits while one of the two nodes is cut off.
    async fn wait_until_healed(&mut self) {
        let ends = [self.from, self.to];
        let is_connected = |node: &Option<usize>| node.is_none_or(|node| !ends.contains(&node));
        // An error means that `Relays` was dropped, so this task is about to end.
        let _ = self.cut_off.wait_for(is_connected).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;

    use super::*;

    /// A generous timeout, even for a loaded machine.
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// How long to wait when checking that nothing arrives.
    const SILENCE: Duration = Duration::from_millis(100);

    /// Three listeners that stand in for nodes, and their relays.
    fn three_nodes(round_trip: Duration) -> (Vec<TcpListener>, Relays) {
        let bind = |_| TcpListener::bind("127.0.0.1:0").unwrap();
        let nodes: Vec<TcpListener> = (0..3).map(bind).collect();
        let address = |node: &TcpListener| node.local_addr().unwrap().to_string();
        let addresses: Vec<String> = nodes.iter().map(address).collect();
        let relays = Relays::start(&addresses, round_trip).unwrap();
        (nodes, relays)
    }

    /// Connects with retries, because a relay starts listening shortly after its node.
    fn dial(address: SocketAddr) -> TcpStream {
        let started = Instant::now();
        loop {
            match TcpStream::connect(address) {
                Ok(stream) => {
                    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                    return stream;
                }
                Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
            }
            thread::sleep(CONNECT_PAUSE);
        }
    }

    /// Accepts until a connection sends `greeting`, which skips the relays' empty probe connections.
    fn accept(node: &TcpListener, greeting: &[u8]) -> TcpStream {
        loop {
            let (mut stream, _) = node.accept().unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let mut received = vec![0; greeting.len()];
            if stream.read_exact(&mut received).is_ok() {
                assert_eq!(received, greeting);
                return stream;
            }
        }
    }

    /// Connects `from` to `to` through their relay, and returns both ends.
    fn connect(nodes: &[TcpListener], relays: &Relays, from: usize, to: usize) -> [TcpStream; 2] {
        let mut near = dial(relays.address(from, to));
        near.write_all(b"hello").unwrap();
        let far = accept(&nodes[to], b"hello");
        [near, far]
    }

    fn receive(stream: &mut TcpStream, size: usize) -> Vec<u8> {
        let mut received = vec![0; size];
        stream.read_exact(&mut received).unwrap();
        received
    }

    fn assert_silent(stream: &mut TcpStream) {
        stream.set_read_timeout(Some(SILENCE)).unwrap();
        let received = stream.read(&mut [0]);
        assert_eq!(received.unwrap_err().kind(), ErrorKind::WouldBlock);
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    }

    #[test]
    fn data_arrives_in_order_after_half_a_round_trip() {
        let delay = Duration::from_millis(20);
        let (nodes, relays) = three_nodes(2 * delay);
        let [mut near, mut far] = connect(&nodes, &relays, 0, 1);
        let sent: Vec<u8> = (0..1_000_000_u32).map(|number| (number % 251) as u8).collect();
        let started = Instant::now();
        let (mut sender, expected) = (near.try_clone().unwrap(), sent.clone());
        let sending = thread::spawn(move || sender.write_all(&sent).unwrap());
        assert!(receive(&mut far, expected.len()) == expected, "the received data differs");
        assert!(started.elapsed() >= delay);
        sending.join().unwrap();

        let started = Instant::now();
        far.write_all(b"answer").unwrap();
        drop(far);
        assert_eq!(receive(&mut near, 6), b"answer");
        assert_eq!(near.read(&mut [0]).unwrap(), 0);
        assert!(started.elapsed() >= delay);
    }

    #[test]
    fn partition_holds_back_both_directions_until_healed() {
        let (nodes, relays) = three_nodes(Duration::ZERO);
        let [mut near, mut far] = connect(&nodes, &relays, 0, 1);
        let [mut back, mut ahead] = connect(&nodes, &relays, 2, 0);
        let [mut other, mut another] = connect(&nodes, &relays, 1, 2);
        relays.cut_off(0);
        near.write_all(b"one").unwrap();
        far.write_all(b"two").unwrap();
        back.write_all(b"three").unwrap();
        // The partition also holds back the close.
        drop(back);
        let mut late = dial(relays.address(0, 2));
        late.write_all(b"four").unwrap();
        for stream in [&mut near, &mut far, &mut ahead, &mut late] {
            assert_silent(stream);
        }
        other.write_all(b"five").unwrap();
        assert_eq!(receive(&mut another, 4), b"five");

        relays.heal();
        assert_eq!(receive(&mut far, 3), b"one");
        assert_eq!(receive(&mut near, 3), b"two");
        assert_eq!(receive(&mut ahead, 5), b"three");
        assert_eq!(ahead.read(&mut [0]).unwrap(), 0);
        accept(&nodes[2], b"four");
    }

    #[test]
    fn connections_are_refused_while_the_target_is_down() {
        let (mut nodes, relays) = three_nodes(Duration::ZERO);
        let [mut near, far] = connect(&nodes, &relays, 0, 2);
        let gone = nodes.pop().unwrap();
        let address = gone.local_addr().unwrap();
        drop((gone, far));
        assert_eq!(near.read(&mut [0]).unwrap(), 0);
        let started = Instant::now();
        while TcpStream::connect(relays.address(0, 2)).is_ok() {
            assert!(started.elapsed() < TIMEOUT, "the relay still accepts connections");
        }
        nodes.push(TcpListener::bind(address).unwrap());
        connect(&nodes, &relays, 0, 2);
    }
}
