//! The rules of membership changes, on one replica with scripted messages.

use ringwood_core::id::{Index, Lsn, Nanos, NodeId, Term};
use ringwood_core::log::{Base, PossibleLoss};
use ringwood_core::raft::{
    BlockId, ChangeRefusal, Configuration, ConfigurationEntry, ConfigurationReport,
    InvalidConfiguration, Message, Output, Raft, Report, Role, StoredReplica, TransferRefusal,
};

use super::host::node;
use super::payload::founding;
use super::single_replica::*;

const LSN: u64 = 1 << 20;
const GAP: PossibleLoss = PossibleLoss { holes: true, log: false, vote: false };

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(node).collect()
}

/// A configuration block of term 1.
fn block(index: u64, voters: &[u64], outgoing: &[u64], learners: &[u64]) -> ConfigurationEntry {
    ConfigurationEntry {
        block: BlockId { index: Index(index), term: Term(1) },
        configuration: Configuration::new(&nodes(voters), &nodes(outgoing), &nodes(learners))
            .unwrap(),
    }
}

/// A replica of a group founded by nodes 1, 2 and 3.
fn open(me: u64, terms: &[u64], edit: impl FnOnce(&mut StoredReplica)) -> Raft {
    let (config, hard, tail) = beginning(0, me, 3, terms);
    let mut stored = StoredReplica {
        hard,
        tail,
        commit: Index(0),
        configurations: vec![founding(&config.voters)],
        removed_at: None,
        possible_loss: PossibleLoss::default(),
        recovery_number: 1,
    };
    edit(&mut stored);
    Raft::open(Nanos(0), &config, stored)
}

fn change(raft: &mut Raft, voters: &[u64], learners: &[u64]) -> Result<(), ChangeRefusal> {
    let configuration = raft.plan_change(&nodes(voters), &nodes(learners))?;
    raft.propose_configuration(entry(1, 8192, 64), configuration, &mut outbox(LSN));
    Ok(())
}

/// Makes the whole log durable on the leader and on `peers`.
fn store_on(raft: &mut Raft, peers: &[u64]) {
    raft.stored(Nanos(0), Lsn(LSN), &mut outbox(LSN));
    for peer in peers {
        step(raft, 0, *peer, matched(1, raft.last().0), LSN);
    }
}

#[test]
fn invalid_configurations_are_rejected() {
    use InvalidConfiguration::{Duplicate, NoVoters, TooLarge};
    let error = |a: &[u64], b: &[u64], c: &[u64]| {
        Configuration::new(&nodes(a), &nodes(b), &nodes(c)).unwrap_err()
    };
    let many: Vec<_> = (2..16).collect();
    assert_eq!(error(&[], &[1], &[2]), NoVoters);
    assert_eq!(error(&many[..8], &[], &[]), TooLarge);
    assert_eq!(error(&[1], &many[..8], &[]), TooLarge);
    assert_eq!(error(&[1], &[], &many), TooLarge);
    assert_eq!(error(&[1, 2, 1], &[], &[]), Duplicate(node(1)));
    assert_eq!(error(&[1], &[1, 1], &[]), Duplicate(node(1)));
    assert_eq!(error(&[1], &[2], &[2]), Duplicate(node(2)));
}

#[test]
fn a_replacement_refuses_each_step_until_it_is_safe() {
    use ChangeRefusal::*;
    let raft = &mut raft(1, &[]);
    assert!(matches!(change(raft, &[1, 2, 3], &[4]), Err(Propose(_))));
    elect(raft, 4096);
    assert_eq!(change(raft, &[1, 2, 3], &[4]), Err(NewLeader));
    store_on(raft, &[2]);
    assert_eq!(change(raft, &[3, 2, 1], &[]), Err(Unchanged));
    assert_eq!(change(raft, &[1, 2], &[3]), Err(Demotion(node(3))));
    assert_eq!(change(raft, &[1, 3], &[]), Err(NoLiveQuorum));
    assert_eq!(change(raft, &[1, 2, 4], &[]), Err(NotLearner(node(4))));
    change(raft, &[1, 2, 3], &[4]).unwrap();
    assert_eq!(change(raft, &[1, 2, 4], &[]), Err(InProgress));
    store_on(raft, &[2]);
    assert_eq!(change(raft, &[1, 2, 4], &[]), Err(Lagging(node(4))));
    store_on(raft, &[4]);
    let out = &mut outbox(LSN);
    assert_eq!(raft.transfer(Nanos(0), node(4), out), Err(TransferRefusal::UnknownVoter));
    change(raft, &[1, 2, 4], &[]).unwrap();
    store_on(raft, &[4]);
    assert_eq!(raft.advance_change(Nanos(0), out), None);
    store_on(raft, &[2]);
    assert_eq!(change(raft, &[1, 2], &[]), Err(InProgress));
    assert_eq!(
        raft.advance_change(Nanos(0), out),
        Some(block(4, &[1, 2, 4], &[], &[]).configuration)
    );
}

#[test]
fn a_departing_leader_hands_over_or_else_steps_down() {
    let raft = &mut open(1, &[], |_| ());
    let elected_at = raft.deadline().0;
    elect(raft, 4096);
    store_on(raft, &[2, 3]);
    change(raft, &[2], &[]).unwrap();
    store_on(raft, &[2, 3]);
    let out = &mut outbox(LSN);
    assert_eq!(raft.advance_change(Nanos(0), out), None);
    assert!(matches!(
        out.list[..],
        [Output::Send { to: NodeId(2), message: Message::TimeoutNow { .. }, .. }]
    ));
    step(raft, elected_at + T, 2, matched(1, 2), LSN);
    raft.tick(Nanos(elected_at + T), out);
    assert_eq!(raft.role(), Role::Follower);
}

#[test]
fn learners_get_blocks_after_the_terms_first_commit() {
    let raft =
        &mut open(1, &[1], |stored| stored.configurations.push(block(1, &[1, 2, 3], &[], &[4])));
    elect(raft, 4096);
    assert!(replicates(raft, 0).iter().map(|sent| sent.0.0).eq([2, 3]));
    store_on(raft, &[]);
    step(raft, 0, 2, matched(2, 2), LSN);
    assert_eq!(replicates(raft, 0), [(node(4), Index(2), Index(2))]);
}

#[test]
fn a_recreated_founder_elects_no_log_from_before_its_removal() {
    let raft =
        &mut open(3, &[], |stored| stored.removed_at = Some(block(5, &[1, 2], &[], &[]).block));
    raft.tick(raft.deadline(), &mut outbox(LSN));
    assert_eq!(raft.role(), Role::Follower);
    assert!(!granted(&step(raft, 0, 2, vote_request(2, (4, 1), false, false), LSN)));
    assert!(granted(&step(raft, 0, 9, vote_request(3, (8, 1), false, false), LSN)));
}

#[test]
fn gap_repair_restores_and_reverts_configurations() {
    let entries = [block(1, &[1, 2, 3], &[], &[4]), block(3, &[1, 2, 4], &[1, 2, 3], &[])];
    let raft = &mut open(2, &[1], |stored| {
        stored.configurations.push(entries[0].clone());
        stored.possible_loss = GAP;
    });
    let out = &mut outbox(LSN);
    let (.., tail) = beginning(0, 2, 3, &[1, 1, 1, 1]);
    assert!(raft.restored(tail, &entries, Index(2), false, out));
    assert_eq!(raft.configuration_at(Index(2)), Some(&entries[0]));
    assert_eq!(*raft.configuration(), entries[1].configuration);
    assert!(raft.overrule(Index(3), out));
    assert_eq!(*raft.configuration(), entries[0].configuration);
    let base = Base { index: Index(9), term: Term(1), ..Base::default() };
    raft.install(None, base, entries[1].clone(), Lsn(LSN), out);
    assert_eq!(*raft.configuration(), entries[1].configuration);
    assert_eq!(raft.configuration_at(Index(2)), None);
}

#[test]
fn removing_a_dead_voter_lets_a_lost_vote_recover() {
    let raft = &mut open(2, &[1], |stored| stored.possible_loss.vote = true);
    // Every node but 3 replies with `entry`. Returns whether the replica has recovered.
    let mut ask = |entry: ConfigurationEntry| {
        let out = &mut outbox(LSN);
        raft.tick(raft.busy_deadline(), out);
        while let Some(output) = out.list.pop() {
            if let Output::Send { to, message: Message::StateReport(request), .. } = output
                && to != node(3)
            {
                let reply =
                    Report { is_reply: true, possible_loss: PossibleLoss::default(), ..request };
                let configurations =
                    ConfigurationReport { committed: entry.clone(), latest: entry.clone() };
                raft.step_report(Nanos(0), to, reply, configurations, out);
            }
        }
        !raft.possible_loss().vote
    };
    assert!(!ask(block(5, &[1, 2, 3, 4, 5], &[], &[])));
    assert!(ask(block(7, &[1, 2, 4, 5], &[], &[])));
}
