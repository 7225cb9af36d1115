//! Tests of membership changes and network partitions.

use std::collections::BTreeSet;

use crate::common::net::{Net, PEERS};
use runyard_consensus::{MembershipChange, PeerId, ProposeError, RaftInput, RaftRole, ReadError};
use runyard_testkit::case_count;

/// Returns a cluster that started with one peer and some entries, and has grown to `peers`.
fn grown(peers: &[PeerId], seed: u64) -> Net {
    let mut net = Net::of(&peers[..1], seed, 0);
    net.propose(0..50);
    for (number, id) in peers.iter().enumerate().skip(1) {
        net.enter(*id, &peers[..1]);
        net.change(10_000 + number as u64, MembershipChange::Add(*id));
        // Keep proposing, so that the learner has to keep up. The second peer is promoted only
        // together with the third.
        let count = if number == 1 { 1 } else { number + 1 };
        let mut next = 1_000 * number as u64;
        while voters(&net).len() < count {
            net.propose(next..next + 5);
            assert_ne!(voters(&net).len(), 2, "neither could be lost");
            next += 5;
            assert!(next < 1_000 * (number as u64 + 1), "{id} was never promoted");
        }
    }
    net
}

fn voters(net: &Net) -> BTreeSet<PeerId> {
    let leader = net.leader().and_then(|who| net.members[who].peer.as_ref());
    let members = leader.map(|peer| peer.status().members).unwrap_or_default();
    members.voters.iter().map(|id| PeerId(*id)).collect()
}

#[test]
fn cluster_grows_from_one_to_five_peers_and_shrinks_again() {
    let mut net = grown(&PEERS, 7);
    assert!(net.trace.iter().any(|line| line.contains("took snapshot")), "{:?}", net.received);
    net.settle();
    assert_eq!(voters(&net), PEERS.into());
    // A cluster of five tolerates the loss of any two peers.
    for dead in [0, 1] {
        net.kill(dead);
    }
    net.rounds_until("another election", |net| net.leader().is_some_and(|who| who > 1));
    net.propose(20_000..20_020);
    net.restart(0);
    net.restart(1);
    net.settle();
    assert!((20_000..20_020).all(|id| net.acked.contains(&id)));

    for (number, id) in PEERS.iter().enumerate().take(4) {
        let leader = net.leader().expect("one leads");
        if net.members[leader].id == *id {
            // The last voter needs another voter to transfer leadership to.
            net.step(leader, RaftInput::AllowTwoVoters(true));
            net.rounds_until("another one that votes", |net| voters(net).len() > 1);
            net.step(leader, RaftInput::TransferLeadership);
            net.rounds_until("another leads", |net| net.leader().is_some_and(|who| who != leader));
        }
        net.change(30_000 + number as u64, MembershipChange::Remove(*id));
        // The removed peer is shut down for good.
        let gone = net.members.iter().position(|member| member.id == *id).expect("a member");
        net.members[gone].peer = None;
    }
    assert_eq!(voters(&net), [PEERS[4]].into());
    net.propose(40_000..40_010);
    assert!((40_000..40_010).all(|id| net.acked.contains(&id)), "alone it goes on");
    // A sole member becomes leader again at startup, without a tick.
    net.kill(4);
    net.restart(4);
    net.step(4, RaftInput::Read { id: 1 });
    assert!(matches!(net.reads.get(&1), Some((4, Ok(_)))));
}

#[test]
fn f18_learner_is_promoted_only_after_staying_caught_up() {
    let mut net = Net::of(&PEERS[..1], 3, 0);
    net.step(0, RaftInput::AllowTwoVoters(true));
    net.enter(PEERS[1], &PEERS[..1]);
    net.change(1, MembershipChange::Add(PEERS[1]));
    net.isolate(&[1]);
    for _ in 0..300 {
        net.round();
    }
    assert_eq!(voters(&net), [PEERS[0]].into(), "it was never there");
    net.cut.clear();
    for _ in 0..80 {
        net.round();
    }
    assert_eq!(voters(&net), [PEERS[0]].into(), "not yet for long enough");
    net.rounds_until("its promotion", |net| voters(net).len() == 2);
}

/// Proposes one entry per round, and asserts that all are acknowledged and that the cluster does
/// not have exactly two voters.
fn go_on(net: &mut Net, from: u64, rounds: u64) {
    net.propose(from..from + rounds);
    for _ in 0..5 {
        net.round();
    }
    assert!((from..from + rounds).all(|id| net.acked.contains(&id)), "it stood still");
    assert_ne!(voters(net).len(), 2);
}

#[test]
fn f18_resizing_between_one_and_three_peers_tolerates_loss_of_any_non_leader() {
    let mut net = Net::of(&PEERS[..1], 2, 0);
    net.enter(PEERS[1], &PEERS[..1]);
    net.change(1, MembershipChange::Add(PEERS[1]));
    // The learner keeps up for long enough, then dies before a third peer joins.
    go_on(&mut net, 1_000, 300);
    net.kill(1);
    go_on(&mut net, 2_000, 50);
    net.enter(PEERS[2], &PEERS[..1]);
    net.change(2, MembershipChange::Add(PEERS[2]));
    go_on(&mut net, 3_000, 300);
    assert_eq!(voters(&net), [PEERS[0]].into());
    net.restart(1);
    net.rounds_until("the votes of both", |net| {
        assert_ne!(voters(net).len(), 2);
        voters(net).len() == 3
    });
    net.settle();

    let leader = net.leader().expect("one leads");
    let (own, others) = (net.members[leader].id, [(leader + 1) % 3, (leader + 2) % 3]);
    net.change(3, MembershipChange::Remove(net.members[others[0]].id));
    net.rounds_until("its leave", |net| {
        let members = net.members[leader].peer.as_ref().map(|peer| peer.status().members);
        members.is_some_and(|members| !members.is_joint_consensus())
    });
    net.kill(others[0]);
    net.kill(others[1]);
    go_on(&mut net, 5_000, 100);
    assert_eq!(voters(&net), [own].into());
}

#[test]
fn f18_membership_changes_are_serialized_and_invalid_ones_rejected() {
    let mut net = grown(&PEERS[..3], 5);
    net.settle();
    // Promoting the two learners took two changes (joint consensus), so let them settle.
    for _ in 0..60 {
        net.round();
    }
    let leader = net.leader().expect("one leads");
    let (own, other) = (net.members[leader].id, net.members[(leader + 1) % 3].id);
    net.enter(PEERS[3], &PEERS[..1]);
    for (id, change) in [
        (1, MembershipChange::Add(other)),
        (2, MembershipChange::Remove(PEERS[4])),
        (3, MembershipChange::Remove(own)),
        (4, MembershipChange::Add(PEERS[3])),
        (5, MembershipChange::Remove(other)),
    ] {
        net.step(leader, RaftInput::ChangeMembership { id, change });
    }
    let follower = (leader + 1) % 3;
    net.step(
        follower,
        RaftInput::ChangeMembership { id: 6, change: MembershipChange::Add(PEERS[4]) },
    );
    let why: Vec<_> = net.refused.iter().map(|(id, error)| (*id, error.clone())).collect();
    assert!(
        matches!(
            &why[..],
            [
                (1, ProposeError::Membership { .. }),
                (2, ProposeError::Membership { .. }),
                (3, ProposeError::Membership { .. }),
                (5, ProposeError::Busy),
                (6, ProposeError::NotLeader { .. }),
            ]
        ),
        "{why:?}"
    );
    net.rounds_until("the one change", |net| net.changes.contains_key(&4));
}

#[test]
fn f18_restarted_peer_recovers_membership_from_its_own_disk() {
    let mut net = Net::new(9, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    net.propose(0..10);
    net.enter(PEERS[3], &PEERS[..3]);
    net.change(100, MembershipChange::Add(PEERS[3]));
    // No further entry is written that would persist the commit index as a side effect.
    for _ in 0..5 {
        net.round();
    }
    for who in 0..3 {
        net.kill(who);
        net.restart(who);
        // The peer has not received any message yet.
        net.step(who, RaftInput::Tick);
        let members = net.peer(who).status().members;
        assert!(
            members.contains(PEERS[3]),
            "peer {who} takes the group for an older one: {members:?}"
        );
    }
}

#[test]
fn f13_a_minority_neither_writes_nor_reads_and_the_majority_goes_on() {
    for seed in 0..6 {
        let mut net = Net::of(&PEERS, seed, 2);
        net.rounds_until("an election", |net| net.leader().is_some());
        net.propose(0..20);
        let old = net.leader().expect("one leads");
        let with = (old + 1) % 5;
        net.isolate(&[old, with]);
        for id in [500, 501] {
            let data = format!("entry {id}").into_bytes();
            net.step(old, RaftInput::Propose { id, data });
        }
        net.step(old, RaftInput::Read { id: 1 });
        net.step(with, RaftInput::Read { id: 2 });
        net.rounds_until("a leader of the majority", |net| {
            net.leader().is_some_and(|who| who != old && who != with)
        });
        net.propose(100..120);
        assert!((100..120).any(|id| net.acked.contains(&id)));
        net.rounds_until("the reads' end", |net| net.reads.len() == 2);
        for (_, read) in net.reads.values() {
            assert_eq!(*read, Err(ReadError::Timeout), "seed {seed}");
        }
        assert!(!net.acked.contains(&500) && !net.acked.contains(&501), "seed {seed}");
        let deposed = net.peer(old).status().role;
        assert_ne!(deposed, RaftRole::Leader, "seed {seed}: it steps down by itself");
        net.settle();
    }
}

#[test]
fn f14_partial_partition_with_bridge_peer_has_stable_leader() {
    for seed in 0..6 {
        let mut net = Net::of(&PEERS[..3], seed, 0);
        net.rounds_until("an election", |net| net.leader().is_some());
        net.propose(0..10);
        net.cut.extend([(PEERS[0], PEERS[2]), (PEERS[2], PEERS[0])]);
        for _ in 0..100 {
            net.round();
        }
        let (leader, term) = {
            let who = net.leader().expect("one leads");
            (who, net.peer(who).status().term)
        };
        for _ in 0..300 {
            net.round();
        }
        let now = net.peer(leader).status();
        assert_eq!((now.role, now.term), (RaftRole::Leader, term), "seed {seed}: it flaps");
        net.propose(10..20);
        net.rounds_until("the answers", |net| (10..20).all(|id| net.acked.contains(&id)));
        net.settle();
    }
}

#[test]
fn f18_membership_changes_while_peers_crash_and_messages_are_lost() {
    for seed in 0..case_count(2, 8).into() {
        let mut net = Net::of(&PEERS[..1], seed, 0);
        net.propose(0..30);
        net.loss = 10;
        for (number, id) in PEERS.iter().enumerate().skip(1) {
            net.enter(*id, &PEERS[..1]);
            net.change(10_000 + number as u64, MembershipChange::Add(*id));
            for turn in 0..12 {
                // Kill the leader in the middle of the change. If it is the only voter, no other
                // peer can take over.
                let dead = net.leader().unwrap_or(0);
                net.kill(dead);
                for _ in 0..net.numbers.below(40) {
                    net.round();
                }
                net.restart(dead);
                net.rounds_until("an election", |net| net.leader().is_some());
                let first = 1_000 * number as u64 + 20 * turn;
                net.propose(first..first + 10);
                assert_one_leader_a_term(&net);
            }
            // The second peer is promoted only together with the third.
            if number > 1 {
                net.rounds_until("its vote", |net| voters(net).contains(id));
            }
        }
        net.settle();
        assert_eq!(voters(&net), PEERS.into(), "seed {seed}");
        assert!(net.acked.len() > 200, "seed {seed}: {} acknowledged", net.acked.len());
    }
}

fn assert_one_leader_a_term(net: &Net) {
    let mut terms = BTreeSet::new();
    for peer in net.members.iter().filter_map(|member| member.peer.as_ref()) {
        let status = peer.status();
        assert!(
            status.role != RaftRole::Leader || terms.insert(status.term),
            "two leaders: {status:?}"
        );
    }
}
