//! Single packets: layout, damage, replay and size limits.

use super::super::packet::Update;
use super::*;

const NOW: Nanos = Nanos(0);

/// Seed 1 gives a cluster with a key, and seed 0 one without.
fn pair(seed: u64) -> (Sim, Gossip, Gossip) {
    let mut sim = stopped(2, seed);
    let [sender, receiver] = [0, 1].map(|member| Gossip::new(NOW, sim.config(member)));
    (sim, sender, receiver)
}

fn packet(from: &Gossip, to: &Gossip, message: Message) -> Packet {
    Packet { to: to.view.me.claim, from: from.view.me.clone(), message, updates: Vec::new() }
}

fn ping(from: &mut Gossip, to: &Gossip) -> Vec<u8> {
    let body = packet(from, to, Message::Ping(NOW)).encode();
    from.outbox.sealer.seal(&body)
}

/// Returns the number of bytes sent in response.
fn deliver(to: &mut Gossip, bytes: &[u8]) -> usize {
    let mut effects = Vec::new();
    to.step(NOW, Input::Packet(([127, 0, 0, 1], 9).into(), bytes), &mut effects);
    let size = |effect: &Effect| match effect {
        Effect::Send { packet, .. } => packet.len(),
        Effect::Changed(_) => 0,
    };
    effects.iter().map(size).sum()
}

#[test]
fn a_packet_has_the_published_layout() {
    let (_, sender, receiver) = pair(0);
    let mut packet = packet(&sender, &receiver, Message::Ping(Nanos(9)));
    (packet.to.session, packet.from.claim.session) = (3, 4);
    let bytes = Sealer::new(ClusterId(5), None, 6).seal(&packet.encode());
    let hex: String = bytes[..bytes.len() - 4].iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "52574731 00 0500000000000000 06000000000000000000000000000000 0100000000000000 \
        0200000000000000 0000000000000000 0300000000000000 00 \
        0100000000000000 0000000000000000 0400000000000000 00 \
        0100000000000000 00000000000000000000ffff7f000001 0000 \
        066e6f64652d30 067261636b2d30 05302e312e30 01 0900000000000000 00";
    assert_eq!(hex, expected.replace(' ', ""));
}

#[test]
fn every_flipped_bit_and_truncation_is_dropped_and_counted() {
    for seed in [0, 1] {
        let (_, mut sender, mut receiver) = pair(seed);
        let valid = ping(&mut sender, &receiver);
        assert_eq!(valid.windows(6).any(|it| it == b"node-0"), seed == 0);
        for bit in 0..8 * valid.len() {
            let mut damaged = valid.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                deliver(&mut receiver, &damaged) + deliver(&mut receiver, &valid[..bit / 8]),
                0
            );
        }
        let counters = receiver.counters();
        assert_eq!(
            counters.malformed + counters.foreign + counters.wrong_key,
            16 * valid.len() as u64
        );
        assert_eq!(deliver(&mut receiver, &valid), valid.len());
    }
}

#[test]
fn other_keys_clusters_and_addressees_get_no_reply() {
    let (mut sim, mut sender, mut receiver) = pair(1);
    for config in [
        Config { key: None, ..sim.config(0) },
        Config { key: Some(Key([7; 32])), ..sim.config(0) },
        Config { cluster: ClusterId(2), ..sim.config(0) },
    ] {
        let bytes = ping(&mut Gossip::new(NOW, config), &receiver);
        deliver(&mut receiver, &bytes);
    }
    deliver(&mut receiver, &ping(&mut sender, &Gossip::new(NOW, sim.config(2))));
    assert_eq!(receiver.counters(), Counters { wrong_key: 2, foreign: 2, ..Counters::default() });
}

#[test]
fn a_replay_changes_nothing_even_after_either_side_restarts() {
    let (mut sim, mut sender, mut receiver) = pair(1);
    let recorded = ping(&mut sender, &receiver);
    assert_eq!([(); 2].map(|()| deliver(&mut receiver, &recorded)), [recorded.len(), 0]);

    let mut sender = Gossip::new(NOW, Config { incarnation: 1, ..sim.config(0) });
    let fresh = ping(&mut sender, &receiver);
    assert_ne!(fresh[13..37], recorded[13..37], "the nonces differ");
    for bytes in [&fresh, &recorded, &fresh] {
        deliver(&mut receiver, bytes);
    }
    assert_eq!(receiver.member(id_of(0)), Some(&sender.view.me));
    assert_eq!(receiver.counters().replayed, 3);

    let mut receiver = Gossip::new(NOW, sim.config(1));
    deliver(&mut receiver, &fresh);
    assert_eq!((receiver.active_count(), receiver.counters().replayed), (1, 1));
}

#[test]
fn mutated_bodies_round_trip_or_are_refused_and_never_amplify() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let (_, mut sender, mut receiver) = pair(0);
        for _ in 0..50 {
            let id = NodeId(random.below(4) as u64);
            let mut messages = vec![
                Message::Ping(NOW),
                Message::Ack(NOW),
                Message::Hello(NOW),
                Message::IndirectPing(id),
                Message::IndirectAck(id),
                Message::Nack(id),
                Message::Updates,
                Message::Sync(id, Box::new([1; _])),
                Message::Page(id),
            ];
            let mut packet = packet(&sender, &receiver, random.take(&mut messages).unwrap());
            for member in 1..random.below(6) {
                let mut record = sender.view.me.clone();
                record.claim.id = id_of(member);
                record.claim.state = State::from_code(random.below(4) as u8).unwrap();
                record.claim.incarnation = u64::MAX >> random.below(64);
                packet.updates.push(Update { record, accusers: vec![id; random.below(5)] });
            }
            let mut body = packet.encode();
            assert_eq!(Packet::decode(&body[..random.below(body.len())]), None);
            assert_eq!(Packet::decode(&body).as_ref(), Some(&packet));
            for _ in 0..random.below(3) {
                let at = random.below(body.len());
                body[at] = random.next() as u8;
            }
            assert!(Packet::decode(&body).is_none_or(|it| body.starts_with(&it.encode())));
            let bytes = sender.outbox.sealer.seal(&body);
            let sent = deliver(&mut receiver, &bytes);
            // An ack also releases the replies to earlier indirect pings.
            let is_ack = Packet::decode(&body)
                .is_some_and(|it| matches!(it.message, Message::Ack(_) | Message::Hello(_)));
            assert!(sent <= bytes.len() || is_ack, "seed {seed}");
            receiver.step(NOW, Input::Tick, &mut Vec::new());
        }
    }
}

#[test]
fn the_table_is_bounded_but_always_admits_a_seed() {
    let (_, mut sender, mut receiver) = pair(0);
    for member in 2..MEMBER_COUNT_MAX + 100 {
        let mut packet = packet(&sender, &receiver, Message::Updates);
        packet.from.claim.id = id_of(member);
        deliver(&mut receiver, &sender.outbox.sealer.seal(&packet.encode()));
    }
    assert_eq!(receiver.members().count(), MEMBER_COUNT_MAX);
    assert_eq!(receiver.view.contacts.len(), MEMBER_COUNT_MAX - 1);
    receiver.step(NOW, Input::Seed(id_of(0), &[]), &mut Vec::new());
    let bytes = ping(&mut sender, &receiver);
    assert_eq!(deliver(&mut receiver, &bytes), bytes.len());
}
