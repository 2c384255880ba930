//! One real UDP socket per member, on loopback, in real time.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use ringwood_core::gossip::PACKET_SIZE_MAX;
use ringwood_core::gossip::sim::{Datagram, Network};
use ringwood_core::id::Nanos;
use ringwood_net::clock;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::process::{Resource, getrlimit, setrlimit};

/// The sockets of all members.
pub struct Loopback {
    sockets: Vec<UdpSocket>,
    epoll: OwnedFd,
    ready: Vec<Event>,
}

impl Loopback {
    /// Opens a socket for each member.
    pub fn bind(count: usize) -> io::Result<Self> {
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        // If the limit stays too low, a bind fails.
        let _ = setrlimit(Resource::Nofile, limit);
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let bind = |member| {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.set_nonblocking(true)?;
            epoll::add(&epoll, &socket, EventData::new_u64(member), EventFlags::IN)?;
            Ok(socket)
        };
        let sockets = (0..count as u64).map(bind).collect::<io::Result<_>>()?;
        Ok(Self { sockets, epoll, ready: Vec::with_capacity(count) })
    }
}

impl Network for Loopback {
    fn now(&self) -> Nanos {
        clock::now()
    }

    fn address(&self, member: usize) -> SocketAddr {
        self.sockets[member].local_addr().expect("the socket is bound")
    }

    fn send(&mut self, datagram: Datagram) {
        let _ = self.sockets[datagram.member].send_to(&datagram.bytes, datagram.remote);
    }

    fn receive(&mut self, deadline: Nanos) -> Option<Datagram> {
        let mut buffer = [0; PACKET_SIZE_MAX];
        loop {
            while let Some(event) = self.ready.pop() {
                let member = event.data.u64() as usize;
                if let Ok((size, remote)) = self.sockets[member].recv_from(&mut buffer) {
                    return Some(Datagram { member, remote, bytes: buffer[..size].to_vec() });
                }
            }
            let timeout = Duration::from_nanos(deadline.since(clock::now()).0).try_into().ok();
            if epoll::wait(&self.epoll, spare_capacity(&mut self.ready), timeout.as_ref()) == Ok(0)
            {
                return None;
            }
        }
    }
}

impl std::fmt::Debug for Loopback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.sockets).finish()
    }
}
