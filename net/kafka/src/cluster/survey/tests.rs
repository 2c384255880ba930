//! What a listener tells its clients while node 3 is half broken.

use ringwood_core::id::ShardId;
use ringwood_core::placement::Placement;
use ringwood_core::topology::{CATALOG, Voter};

use super::*;
use crate::api::metadata::describe_partition;

/// The fault, the node that is asked, what it finds, and the coordinator's last known node. Then what it names:
/// brokers, leader, in-sync replicas and coordinator. A minority (`!`) refuses to name a coordinator.
///
/// Each node is found as `L`eader, `F`ollower or `C`andidate, silent (`-`), or heard only by others (`h`).
const TABLE: [(&str, u64, &str, u64, &str); 11] = [
    ("dead or cut off, in the election", 1, "CF-", 3, "12 1 12 "),
    ("dead or cut off", 1, "FL-", 2, "12 2 21 2"),
    ("cut off, before its timeout", 3, "--F", 2, "123 1 3 !"),
    ("cut off", 3, "--C", 3, "123 1 3 !"),
    ("one link", 1, "LFh", 1, "123 1 12 1"),
    ("one link", 2, "LFC", 1, "123 1 12 1"),
    ("one link", 3, "hFC", 1, "123 1 23 1"),
    ("no UDP, hung, full or drained", 1, "FLF", 2, "123 2 213 2"),
    ("no UDP, hung, full or drained", 3, "FLF", 2, "123 2 213 2"),
    ("expired, with its old links", 1, "FLh", 2, "123 2 21 2"),
    ("expired, without them", 3, "---", 2, "123 1  2"),
];

#[test]
fn no_listener_sends_clients_to_a_half_broken_node() {
    let nodes = [1, 2, 3].map(NodeId);
    let voters = nodes.map(|id| {
        let (name, address) = <_>::default();
        Voter { id, name, address }
    });
    let mut topology = Topology::founding(&voters, &[], &Placement::SINGLE);
    let log = Log::new("t-0", ShardId(0), nodes.into());
    topology.logs = [CATALOG, GroupId(1)].map(|it| (it, log.clone().into())).into();
    let port = Port::new(DEFAULT, ([127, 0, 0, 1], 9092).into());
    for (fault, own, found, coordinator, expected) in TABLE {
        let (own, mut status, mut leases) = (NodeId(own), Status::default(), Leases::default());
        let state = status.logs.entry(GroupId(1)).or_default();
        for (node, found) in nodes.into_iter().zip(found.chars()) {
            let role = " LFC".find(found).and_then(|it| ReplicaState::from_code(it as u8));
            state.replicas.extend(role.map(|it| (node, it)));
            state.leader = state.leader.or((found == 'L').then_some(node));
            match role {
                Some(_) => status.health.observe(node, &[]),
                None => status.health.down.extend([node]),
            }
            let hidden = (node, (Instant::now(), BROKEN_LINK_AFTER));
            status.hidden.extend((found == 'h').then_some(hidden));
            leases.addresses.entry(DEFAULT.into()).or_default().insert(node, port.advertised());
        }
        status.is_minority = is_up(&status, own) && topology.is_minority(|it| is_up(&status, it));
        // The catalog stands for the groups, which this node leads.
        status.logs.entry(CATALOG).or_default().leader = Some(own);
        let next = status.next_coordinator(&topology, CATALOG, |_| true);
        assert_eq!(next, (found == "hFC").then_some(NodeId(2)), "{fault}");
        leases.coordinator = Some(NodeId(coordinator));
        let view = View::new(own, &port, Rc::new(status), &leases);
        let partition = describe_partition(&view, own, &topology, (GroupId(1), &log));
        let named: [String; 4] = [
            view.brokers.keys().map(|it| it.0.to_string()).collect(),
            partition.leader_id.to_string(),
            String::from_iter(partition.isr_nodes.iter().map(|it| it.to_string())),
            match view.status.is_minority {
                true => "!".into(),
                false => String::from_iter(view.coordinator().map(|it| it.0.to_string())),
            },
        ];
        assert_eq!(named.join(" "), expected, "{fault}, asking {own}");
    }
}
