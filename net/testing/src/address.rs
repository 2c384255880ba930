//! Loopback addresses that no other test uses.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// A loopback address unique to this process, so that nobody takes the port while a node restarts.
pub fn unused_address() -> String {
    static PORT: AtomicU16 = AtomicU16::new(19_500);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let port = PORT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{middle}.{low}:{port}", high + 1)
}

/// The first of seven consecutive ports on 127.0.0.1, for `--port`.
///
/// They are below the ephemeral range, so that no outgoing connection takes one while its node is
/// down. A listener on the preceding port keeps other tests out of the block until this process exits.
pub fn reserve_ports() -> String {
    let listen = |port| TcpListener::bind(("127.0.0.1", port)).ok();
    // Gossip uses the UDP port of the same number.
    let is_free = |port| listen(port).is_some() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
    let (port, guard) = (21_000..27_000u16)
        .step_by(8)
        .filter_map(|port| Some((port, listen(port)?)))
        .find(|(port, _)| (port + 1..port + 8).all(is_free))
        .expect("a free block of ports");
    std::mem::forget(guard);
    (port + 1).to_string()
}

/// Several of [`unused_address`].
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    Vec::from_iter((0..count).map(|_| unused_address().parse().unwrap()))
}
