//! Tests of leader election, failover and leadership transfer.

use crate::common::net::Net;
use runyard_consensus::RaftInput;

/// Returns a cluster of three in which all peers know the leader, and the leader's position.
fn led() -> (Net, usize) {
    let mut net = Net::new(1, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    net.settle();
    let leader = net.leader().expect("one leads");
    (net, leader)
}

#[test]
fn f12_a_lost_leader_is_replaced_by_one_election() {
    let (mut net, _) = led();
    // If two peers campaigned at the same time, a second election would be needed.
    for turn in 0..40 {
        let dead = net.leader().expect("one leads");
        let term = net.peer(dead).status().term;
        net.kill(dead);
        net.rounds_until("another leader", |net| net.leader().is_some());
        let next = net.leader().expect("one leads");
        assert_eq!(net.peer(next).status().term, term + 1, "loss {turn}");
        net.restart(dead);
        net.settle();
    }
}

#[test]
fn f12_leader_process_exit_triggers_election_before_timeout() {
    let (mut net, dead) = led();
    let id = net.members[dead].id;
    net.kill(dead);
    for who in (0..3).filter(|who| *who != dead) {
        net.step(who, RaftInput::PeerExited(id));
    }
    // An election takes four rounds. The election timeout alone would take eight to expire.
    for _ in 0..7 {
        net.round();
    }
    assert!(net.leader().is_some());
}

#[test]
fn live_leader_survives_false_report_of_its_exit() {
    let (mut net, leader) = led();
    let (id, term) = (net.members[leader].id, net.peer(leader).status().term);
    for round in 0..100 {
        for who in (0..3).filter(|who| *who != leader) {
            if round % 10 == 0 {
                net.step(who, RaftInput::PeerExited(id));
            }
        }
        net.round();
    }
    assert_eq!((net.leader(), net.peer(leader).status().term), (Some(leader), term));
}

#[test]
fn election_timeout_adapts_to_leader_pauses() {
    let (mut net, leader) = led();
    let term = net.peer(leader).status().term;
    // Each pause is longer than the last, as on a host under growing load, but the leader always
    // comes back.
    for silence in [5, 7, 10, 14, 18] {
        for _ in 0..3 {
            for _ in 0..silence {
                for who in (0..3).filter(|who| *who != leader) {
                    net.step(who, RaftInput::Tick);
                }
            }
            for _ in 0..5 {
                net.round();
            }
        }
    }
    assert_eq!((net.leader(), net.peer(leader).status().term), (Some(leader), term));
}

#[test]
fn leadership_transfer_succeeds_at_any_tick() {
    // At one of these ticks, the leader has just reset its record of which peers are active.
    for ticks in 0..=6 {
        let (mut net, leader) = led();
        for _ in 0..ticks {
            net.step(leader, RaftInput::Tick);
        }
        net.step(leader, RaftInput::TransferLeadership);
        net.rounds_until("another leader", |net| net.leader().is_some_and(|who| who != leader));
    }
}

/// Repeatedly asks the leader to transfer leadership, as the server does.
fn hand_over(net: &mut Net, leader: usize) {
    for _ in 0..200 {
        if net.leader() != Some(leader) {
            break;
        }
        net.step(leader, RaftInput::TransferLeadership);
        net.round();
    }
    net.rounds_until("another leader", |net| net.leader().is_some_and(|next| next != leader));
}

#[test]
fn leadership_transfer_to_named_peer_overrides_pending_transfer() {
    for offset in [1, 2] {
        let (mut net, leader) = led();
        let (named, other) = ((leader + offset) % 3, (leader + 3 - offset) % 3);
        let ids: Vec<_> = net.members.iter().map(|member| member.id).collect();
        net.step(leader, RaftInput::TransferLeadershipTo(ids[other]));
        net.step(leader, RaftInput::TransferLeadershipTo(ids[named]));
        net.rounds_until("the named leader", |net| net.leader() == Some(named));
        // Leadership is not transferred to a peer that is down, nor to another peer instead.
        net.settle();
        net.kill(other);
        net.step(named, RaftInput::TransferLeadershipTo(ids[other]));
        for _ in 0..50 {
            net.round();
        }
        assert_eq!(net.leader(), Some(named));
    }
}

/// The server makes a peer abstain when it detects that the peer's clock is wrong.
#[test]
fn f21_abstaining_peer_votes_but_never_campaigns_or_takes_over() {
    let (mut net, mut leader) = led();
    let odd = (leader + 1) % 3;
    net.step(odd, RaftInput::Abstain(true));
    for turn in 0..10 {
        if turn % 2 == 0 {
            // The abstaining peer may be chosen first, but the leader then tries another.
            hand_over(&mut net, leader);
        } else {
            net.kill(leader);
            // The abstaining peer's vote is needed for a majority.
            net.rounds_until("another leader", |net| net.leader().is_some());
            net.restart(leader);
        }
        net.settle();
        leader = net.leader().expect("one leads");
        assert_ne!(leader, odd, "turn {turn}");
    }
    // An abstaining leader remains leader until it transfers leadership.
    net.step(leader, RaftInput::Abstain(true));
    for _ in 0..50 {
        net.round();
    }
    assert_eq!(net.leader(), Some(leader));
    hand_over(&mut net, leader);
}
