use super::*;
use crate::sim::rng::Rng;

/// Plays a story to its end, and returns the view after each chapter.
fn chapters(name: &str, span: Nanos) -> Vec<View> {
    let mut session = Session::of_scenario(Scenario::find(name).unwrap()).unwrap();
    let mut views = Vec::new();
    while let Some(story) = &session.story {
        if story.view.is_waiting {
            let view = session.view();
            let events =
                Vec::from_iter(view.raft.events.iter().map(|it| (it.at_us / 1000, &it.text)));
            assert!(
                story.view.checks.iter().all(|it| it.1),
                "{name}: {:?}\n{events:#?}",
                story.view
            );
            views.push(view);
            session.act(&Action::Continue).unwrap();
        }
        session.advance(span).unwrap();
    }
    views
}

fn leaders(cluster: &ClusterView) -> Vec<usize> {
    let nodes = (1..).zip(&cluster.nodes);
    let leaders = nodes.filter(|(_, it)| (it.status, it.role) == (Status::Up, Role::Leader));
    leaders.map(|(number, _)| number).collect()
}

fn records(cluster: &ClusterView, outcome: Outcome) -> Vec<&str> {
    let appends = cluster.appends.iter().filter(|it| it.outcome == outcome);
    appends.map(|it| it.record.as_str()).collect()
}

fn has_event(cluster: &ClusterView, text: &str) -> bool {
    let has = cluster.events.iter().any(|it| it.text.contains(text));
    if !has {
        println!(
            "{:#?}",
            Vec::from_iter(cluster.events.iter().map(|it| (it.at_us / 1000, &it.text)))
        );
    }
    has
}

const FRAME: Nanos = Nanos::from_millis(7);

#[test]
fn a_partition_gives_the_bullies_two_leaders_and_raft_one() {
    let views = chapters("incident-105", FRAME);
    let split = &views[2];
    assert_eq!(leaders(split.bully.as_ref().unwrap()), [1, 3]);
    assert!(matches!(leaders(&split.raft)[..], [3..=5]));
    let sides = Vec::from_iter(split.raft.sides.iter().map(|it| (&it.nodes[..], it.has_quorum)));
    assert_eq!(sides, [(&[1, 2][..], false), (&[3, 4, 5][..], true)]);
    let last = views.last().unwrap();
    assert_eq!(records(last.bully.as_ref().unwrap(), Outcome::Lost), ["d"]);
    assert_eq!(records(last.bully.as_ref().unwrap(), Outcome::Duplicated), ["b"]);
    assert_eq!(records(&last.raft, Outcome::Committed), ["a", "b", "d"]);
    assert!(has_event(&last.raft, "discards uncommitted b"));
}

#[test]
fn a_story_does_not_depend_on_the_playback_speed() {
    let events = |span| {
        let last = chapters("incident-105", span).pop().unwrap();
        Vec::from_iter(last.raft.events.into_iter().map(|it| it.text))
    };
    assert_eq!(events(Nanos::from_micros(1_300)), events(Nanos::from_millis(1_000)));
}

#[test]
fn only_the_bullies_lose_the_west_coast_writes() {
    let last = chapters("two-coasts", FRAME).pop().unwrap();
    assert_eq!(records(last.bully.as_ref().unwrap(), Outcome::Lost), ["w1", "w2"]);
    assert_eq!(records(&last.raft, Outcome::Committed), ["a", "b", "e1", "w1", "w2"]);
}

#[test]
fn the_term_fences_the_zombie_leader_and_the_token_its_client() {
    let views = chapters("zombie-leader", FRAME);
    let zombie = &views[1].raft.nodes[0];
    assert_eq!((zombie.status, zombie.role, zombie.term), (Status::Paused, Role::Leader, Some(1)));
    assert!(has_event(&views[2].raft, "term 1 is fenced by term 2"));
    assert_eq!(records(&views[2].raft, Outcome::Unknown), ["z1", "z2"]);
    let leases = Vec::from_iter(views.iter().map(|it| it.raft.lease.clone().unwrap()));
    assert_eq!(leases[..2], [("near".into(), 1), ("far".into(), 2)]);
    assert_eq!(records(&views[3].raft, Outcome::Fenced), ["z1"]);
}

#[test]
fn a_user_can_append_to_a_log_that_a_story_has_fenced() {
    let mut session = Session::of_scenario(Scenario::find("zombie-leader").unwrap()).unwrap();
    while session.story.is_some() {
        session.advance(ADVANCE_MAX).unwrap();
        let _ = session.act(&Action::Continue);
    }
    session.act(&Action::Append).unwrap();
    session.advance(ADVANCE_MAX).unwrap();
    let last = session.view().raft.appends.pop().unwrap();
    assert_eq!((last.token, last.outcome), (2, Outcome::Committed));
}

#[test]
fn a_flapping_link_causes_an_election_only_without_pre_vote() {
    let last = chapters("flapping-link", FRAME).pop().unwrap();
    let without = last.without_pre_vote.as_ref().unwrap();
    assert!(has_event(without, "Node 1 steps down"));
    assert!(without.events.iter().all(|it| !it.text.contains("pre-vote")));
    assert!(without.nodes.iter().all(|it| it.term > Some(5)));
    assert!(records(without, Outcome::Refused).contains(&"d"));
    assert!(records(without, Outcome::Lost).is_empty());
    assert!(has_event(&last.raft, "Node 2's pre-vote is refused"));
    assert!(last.raft.nodes.iter().all(|it| it.term == Some(1)));
    assert!(has_event(last.bully.as_ref().unwrap(), "Node 2 becomes leader"));
}

#[test]
fn random_actions_lose_nothing_and_the_cluster_recovers() {
    for seed in 0..14 {
        let (mut rng, count) = (Rng::new(seed), 1 + seed as usize % VOTER_COUNT_MAX);
        let mut session = Session::new(count).unwrap();
        for _ in 0..80 {
            // Some of these nodes do not exist.
            let [a, b] = [(); 2].map(|()| rng.below(count as u64 + 2) as usize);
            let action = match rng.below(12) {
                0 => Action::Kill(a),
                1 => Action::KillLeader,
                2 | 3 => Action::Restart(a),
                4 => Action::Pause(a),
                5 => Action::PauseLeader,
                6 => Action::Partition(vec![a, b]),
                7 => Action::Heal,
                8 => Action::Flap([a, b]),
                9 => Action::AppendAt(a),
                10 => Action::Continue,
                _ => Action::Append,
            };
            let _ = session.act(&action);
            session.advance(Nanos::from_millis(rng.below(3).pow(7))).unwrap();
        }
        session.act(&Action::Heal).unwrap();
        for node in 1..=count {
            let _ = session.act(&Action::Restart(node));
        }
        session.act(&Action::Append).unwrap();
        (0..5).for_each(|_| session.advance(ADVANCE_MAX).unwrap());
        let raft = session.view().raft;
        assert_eq!(leaders(&raft).len(), 1, "seed {seed}");
        assert!(raft.nodes.iter().all(|it| it.log == raft.nodes[0].log), "seed {seed}");
        assert_eq!(raft.appends.last().unwrap().outcome, Outcome::Committed, "seed {seed}");
        assert!(records(&raft, Outcome::Lost).is_empty(), "seed {seed}");
    }
}
