//! The gossip thread: moves packets between a UDP socket and the protocol, and publishes the view.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_core::frame::extension::{MemberStatus, Members};
use ringwood_core::gossip::{Config, Effect, Gossip, Input, Key, PACKET_SIZE_MAX, Profile, State};
use ringwood_core::id::Nanos;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};

use super::Member;
use super::board::Board;
use super::learned::Learned;
use super::seeds::Seeds;
use crate::clock;
use crate::config::Identity;
use crate::notices::Notices;

/// How often a failed bind and the lookups of absent voters are repeated.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(1_000);

/// The view is published at most this often.
const PUBLISH_INTERVAL: Nanos = Nanos::from_millis(50);

/// How long a packet with the wrong key is reported. A running sender retries every second.
const WRONG_KEY_TTL: Nanos = Nanos::from_millis(5_000);

/// Packets read before the timers get a turn.
const BATCH_LENGTH_MAX: usize = 256;

/// Everything that the thread starts from.
pub(crate) struct Plan {
    pub(crate) identity: Identity,
    pub(crate) dir: PathBuf,
    /// The address of the node's TCP listener.
    pub(crate) address: SocketAddr,
    pub(crate) rack: String,
    pub(crate) key: Option<Key>,
    pub(crate) board: Arc<Board>,
    pub(crate) notices: Notices,
    /// Set when the shards stop. A failed node goes silent, and so is reported dead.
    pub(crate) shards_stopping: Arc<AtomicBool>,
}

/// The running thread. Dropping it announces that the node leaves, and closes the socket.
#[derive(Debug)]
pub(crate) struct Service {
    thread: Option<(JoinHandle<()>, Arc<OwnedFd>)>,
}

impl Service {
    /// Reports a failure as a notice and in the status, since the node works without gossip.
    pub(crate) fn start(plan: Plan) -> Self {
        let (board, notices) = (plan.board.clone(), plan.notices.clone());
        let fail = move |problem: String| {
            notices.report(format!("gossip: {problem}"));
            board.publish(Vec::new(), Members { problem: problem.into(), ..Members::default() });
            board.close();
        };
        let spawn = || -> io::Result<_> {
            let leave = Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?);
            let (driver, fail) = (Driver::new(plan, leave.clone())?, fail.clone());
            let handle =
                std::thread::Builder::new().name(super::THREAD_NAME.into()).spawn(move || {
                    if catch_unwind(AssertUnwindSafe(|| driver.run())).is_err() {
                        fail("stopped by an internal error; restart the node to resume it".into());
                    }
                })?;
            Ok((handle, leave))
        };
        Self { thread: spawn().map_err(|error| fail(format!("cannot start: {error}"))).ok() }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if let Some((handle, leave)) = self.thread.take()
            && rustix::io::write(&leave, &1_u64.to_ne_bytes()).is_ok()
        {
            let _ = handle.join();
        }
    }
}

struct Driver {
    plan: Plan,
    gossip: Gossip,
    socket: io::Result<UdpSocket>,
    seeds: Seeds,
    learned: Learned,
    leave: Arc<OwnedFd>,
    /// When and from where the latest packet with another key came.
    wrong_key: Option<(Nanos, SocketAddr)>,
    had_problem: bool,
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

impl Driver {
    fn new(plan: Plan, leave: Arc<OwnedFd>) -> io::Result<Self> {
        let mut entropy = [0; 16];
        clock::fill_random(&mut entropy);
        let config = Config {
            cluster: plan.identity.cluster,
            id: plan.identity.node,
            profile: Profile {
                name: plan.identity.node_name.clone(),
                address: plan.address,
                rack: plan.rack.clone(),
                version: env!("CARGO_PKG_VERSION").into(),
                directory: plan.identity.incarnation,
            },
            key: plan.key.clone(),
            entropy: u128::from_ne_bytes(entropy),
            incarnation: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            has_lifeguard: true,
        };
        let mut driver = Self {
            gossip: Gossip::new(clock::now(), config),
            socket: bind(plan.address),
            seeds: Seeds::start()?,
            learned: Learned::load(plan.dir.clone(), plan.notices.clone())?,
            plan,
            leave,
            wrong_key: None,
            had_problem: false,
        };
        driver.publish();
        Ok(driver)
    }

    fn run(mut self) {
        let (mut retry_at, mut publish_at) = (Nanos(0), Nanos(0));
        while !self.plan.shards_stopping.load(Ordering::Acquire) {
            let now = clock::now();
            if let Some(topology) = self.plan.board.take_topology() {
                let nodes = self.seeds.follow(&topology);
                self.step(Input::Nodes(&nodes));
                self.learned.follow(&self.seeds.configured);
            }
            if retry_at <= now {
                retry_at = now.after(RETRY_INTERVAL);
                self.socket = self.socket.or_else(|_| bind(self.plan.address));
                self.seeds.refresh(|id| {
                    self.gossip.member(id).is_none_or(|it| it.claim.state != State::Alive)
                });
            }
            // Packets first: an ack that has arrived must not count as missing.
            self.receive();
            if self.gossip.deadline() <= now {
                self.seeds.collect();
                let mut seeds = self.seeds.addresses.clone();
                for (id, address) in self.learned.moved() {
                    seeds.entry(id).or_default().push(address);
                }
                for (id, addresses) in seeds {
                    self.step(Input::Seed(id, &addresses));
                }
                self.step(Input::Tick);
            }
            let mut wake_at = self.gossip.deadline();
            if publish_at <= now {
                self.publish();
                publish_at = clock::now().after(PUBLISH_INTERVAL);
            } else {
                wake_at = wake_at.min(publish_at);
            }
            if self.sleep_until(wake_at) {
                self.step(Input::Leave);
                self.publish();
                break;
            }
        }
        self.plan.board.close();
    }

    /// Wakes early for a packet. Returns whether the node is leaving on request.
    fn sleep_until(&self, deadline: Nanos) -> bool {
        let descriptors =
            std::iter::once(self.leave.as_fd()).chain(self.socket.iter().map(AsFd::as_fd));
        let mut polled: Vec<_> =
            descriptors.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let timeout = Duration::from_nanos(deadline.since(clock::now()).0);
        if poll(&mut polled, timeout.try_into().ok().as_ref()).is_err() {
            // Avoids a busy loop if the error persists.
            std::thread::sleep(Duration::from_millis(1));
        }
        !polled[0].revents().is_empty() && !self.plan.shards_stopping.load(Ordering::Acquire)
    }

    fn receive(&mut self) {
        // The extra byte makes an oversized packet recognisable.
        let mut buffer = [0; PACKET_SIZE_MAX + 1];
        for _ in 0..BATCH_LENGTH_MAX {
            let Ok(Ok((size, source))) = self.socket.as_ref().map(|it| it.recv_from(&mut buffer))
            else {
                return;
            };
            let before = self.gossip.counters().wrong_key;
            self.step(Input::Packet(source, &buffer[..size]));
            if self.gossip.counters().wrong_key > before {
                self.wrong_key = Some((clock::now(), source));
            }
        }
    }

    fn step(&mut self, input: Input<'_>) {
        let mut effects = Vec::new();
        self.gossip.step(clock::now(), input, &mut effects);
        for effect in effects {
            if let (Effect::Send { to, packet }, Ok(socket)) = (effect, &self.socket) {
                // To the protocol, a failed send is a lost packet.
                let _ = socket.send_to(&packet, to);
            }
        }
    }

    fn problem(&self, now: Nanos) -> Option<String> {
        if let Err(error) = &self.socket {
            return Some(format!("cannot bind UDP {}: {error}; retrying", self.plan.address));
        }
        if self.gossip.has_name_conflict(now) {
            return Some(format!(
                "another process is running as {}; stop one of them",
                self.plan.identity.node_name
            ));
        }
        let (_, source) = self.wrong_key.filter(|(at, _)| now.since(*at) < WRONG_KEY_TTL)?;
        let cause = match self.plan.key {
            Some(_) => "has a different key or none",
            None => "has a key, and this node has none",
        };
        Some(format!("{source} {cause}; give every node the same gossip key"))
    }

    fn publish(&mut self) {
        let now = clock::now();
        let problem = self.problem(now);
        if !std::mem::replace(&mut self.had_problem, problem.is_some())
            && let Some(problem) = &problem
        {
            self.plan.notices.report(format!("gossip: {problem}"));
        }
        for (id, configured) in &self.seeds.addresses {
            if let Some(member) = self.gossip.member(*id) {
                let address = Some(member.profile.address);
                let moved =
                    address.filter(|it| !it.ip().is_unspecified() && !configured.contains(it));
                self.learned.set(*id, &self.seeds.configured[id], moved);
            }
        }
        self.learned.store();
        self.plan.board.publish_moved(self.learned.moved());
        let mut members: Vec<_> = self.gossip.members().map(Member::new).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let counters = self.gossip.counters();
        let report = Members {
            sent: counters.sent,
            received: counters.received,
            malformed: counters.malformed,
            foreign: counters.foreign,
            wrong_key: counters.wrong_key,
            replayed: counters.replayed,
            members: members
                .iter()
                .map(|it| member_status(it, self.gossip.phi(now, it.id)))
                .collect(),
            problem: problem.unwrap_or_default().into(),
            health_score: self.gossip.health_score(),
            encrypted: self.plan.key.is_some().into(),
        };
        self.plan.board.publish(members, report);
    }
}

fn member_status(member: &Member, phi: Option<f64>) -> MemberStatus {
    MemberStatus {
        node: member.id.0,
        directory: member.directory.0,
        name: member.name.clone().into(),
        address: member.address.to_string().into(),
        rack: member.rack.clone().into(),
        version: member.version.clone().into(),
        phi: phi.map_or(u32::MAX, |phi| ((phi * 100.0) as u32).min(u32::MAX - 1)),
        state: member.state as u8,
    }
}
