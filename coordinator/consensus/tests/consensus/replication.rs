//! Replication tests with three peers on one thread and a lossy network.

use crate::common::{dir, net::Net};
use runyard_consensus::{ProposeError, RaftInput, RaftRole, sim::CrashMode};

#[test]
fn three_peers_elect_and_replicate_although_messages_are_lost() {
    for seed in 0..10 {
        let mut net = Net::new(seed, 20);
        net.rounds_until("an election", |net| net.leader().is_some());
        net.propose(0..60);
        net.settle();
        assert!(net.acked.len() > 30, "seed {seed}: {} acknowledged", net.acked.len());
    }
}

#[test]
fn f12_leaders_die_and_come_back_and_nothing_acknowledged_is_lost() {
    for seed in 0..6 {
        let mut net = Net::new(seed, 5);
        for round in 0..6 {
            net.rounds_until("an election", |net| net.leader().is_some());
            net.propose(round * 100..round * 100 + 30);
            let dead = net.leader().unwrap_or(0);
            net.kill(dead);
            net.rounds_until("another election", |net| net.leader().is_some());
            net.propose(round * 100 + 50..round * 100 + 70);
            net.restart(dead);
        }
        net.settle();
        assert!(net.acked.len() > 100, "seed {seed}: {} acknowledged", net.acked.len());
    }
}

/// Returns a cluster and a restarted peer that can catch up only from a snapshot.
fn one_behind() -> (Net, usize) {
    let mut net = Net::new(3, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    let away = (0..3).find(|who| Some(*who) != net.leader()).expect("three");
    net.kill(away);
    // Propose more than two snapshot intervals, so that the leader compacts the entries that the
    // peer needs.
    net.propose(0..100);
    net.restart(away);
    (net, away)
}

#[test]
fn a_peer_that_was_away_for_long_gets_a_snapshot() {
    let (mut net, away) = one_behind();
    net.settle();
    assert!(net.trace.iter().any(|line| line.contains("took snapshot")));
    net.propose(100..110);
    net.settle();
    assert_eq!(net.acked.len(), 110);
    // The peer can also restart from the received snapshot.
    net.kill(away);
    net.restart(away);
    net.settle();
}

#[test]
fn f19_snapshot_receiver_survives_power_loss_at_any_disk_operation() {
    let (mut whole, away) = one_behind();
    let first = whole.members[away].disk.operations();
    let took = |net: &Net| net.trace.iter().any(|line| line.contains("took snapshot"));
    whole.rounds_until("a snapshot", took);
    let last = whole.members[away].disk.operations();
    assert!(last > first + 3, "it writes a file, syncs and renames it: {first} to {last}");
    for operation in first..last {
        for left in [CrashMode::KeepNothing, CrashMode::KeepAll] {
            println!("operation {operation}, {left:?}");
            let (mut net, _) = one_behind();
            net.cut_power_at(away, operation);
            net.rounds_until("the cut", |net| net.members[away].peer.is_none());
            net.kill_with(away, &left);
            net.restart(away);
            net.settle();
            assert_eq!(net.acked.len(), 100);
        }
    }
}

#[test]
fn f5_corrupt_snapshot_is_recreated_for_lagging_peer() {
    let mut net = Net::new(3, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    let away = (0..3).find(|who| Some(*who) != net.leader()).expect("three");
    net.kill(away);
    net.propose(0..100);
    for who in (0..3).filter(|who| *who != away) {
        net.rot_snapshot(who);
    }
    net.restart(away);
    // Nothing more is proposed, so no regular snapshot is due.
    net.settle();
    assert!(net.trace.iter().any(|line| line.contains("took snapshot")));
    // The leader can restart from the snapshot that it saved again.
    let leader = net.leader().expect("one leads");
    net.kill(leader);
    net.restart(leader);
    assert_eq!(net.peer(leader).repair_notes(), [""; 0]);
    net.settle();
}

#[test]
fn a_peer_that_once_received_a_snapshot_starts_after_many_of_its_own() {
    let mut met = 0;
    // Vary the number of entries before the peer goes down, which shifts where the segment ends
    // relative to the snapshot.
    for before in [10, 20, 30, 40, 50] {
        let mut net = Net::new(5, 0);
        net.rounds_until("an election", |net| net.leader().is_some());
        net.propose(0..before);
        let away = (0..3).find(|who| Some(*who) != net.leader()).expect("three");
        net.kill(away);
        net.propose(1_000..1_100);
        net.restart(away);
        net.settle();
        let received = net.received.expect("it took a snapshot");
        let (_, last) = net.segments(away);
        // Each segment repeats the received snapshot's metadata. Eventually the oldest remaining
        // segment holds such a repeat, and its entries start long after the snapshot.
        let mut is_repeated = false;
        for round in 2_000..2_030 {
            net.propose(round * 10..round * 10 + 4);
            net.settle();
            let (first, _) = net.segments(away);
            let bytes = net.members[away].disk.bytes(&dir().join(&first)).expect("it is there");
            // Drop the first byte of each sector before searching for the digest.
            let bytes: Vec<u8> = bytes.chunks(512).flat_map(|s| s[1..].to_vec()).collect();
            is_repeated |= first > last && bytes.windows(32).any(|found| found == received);
            net.kill(away);
            net.restart(away);
        }
        net.settle();
        met += u32::from(is_repeated);
    }
    assert!(met > 0, "no segment began with the mark of the received snapshot");
}

#[test]
fn a_peer_stands_for_election_right_after_it_received_a_snapshot() {
    let mut net = Net::new(6, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    let away = (0..3).find(|who| Some(*who) != net.leader()).expect("three");
    net.kill(away);
    net.propose(0..100);
    net.restart(away);
    let took = |net: &Net| net.trace.iter().any(|line| line.contains("took snapshot"));
    net.rounds_until("a snapshot", took);
    // Kill the leader now, before it sends another entry.
    let dead = net.leader().expect("it sent it");
    net.kill(dead);
    net.in_flight.clear();
    for _ in 0..50 {
        net.step(away, RaftInput::Tick);
    }
    assert_ne!(net.peer(away).status().role, RaftRole::Follower);
    net.rounds_until("another election", |net| net.leader().is_some());
    net.restart(dead);
    net.settle();
    assert_eq!(net.acked.len(), 100);
}

#[test]
fn followers_learn_commit_index_from_next_append_or_explicit_notification() {
    /// Delivers all messages without advancing time.
    fn talk(net: &mut Net) {
        while !net.in_flight.is_empty() {
            for (_, envelope) in std::mem::take(&mut net.in_flight) {
                let to = net.members.iter().position(|member| member.id == envelope.to);
                net.step(to.expect("a member"), RaftInput::Message(envelope.bytes));
            }
        }
    }
    let mut net = Net::new(1, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    net.propose(0..3);
    net.settle();
    let leader = net.leader().expect("one leads");
    let applied =
        |net: &mut Net| -> Vec<u64> { (0..3).map(|who| net.peer(who).status().applied).collect() };
    let before = applied(&mut net)[leader];
    let behind = |by: [u64; 2]| -> Vec<u64> {
        (0..3).map(|who| before + by[usize::from(who != leader)]).collect()
    };
    net.step(leader, RaftInput::Propose { id: 10, data: b"one".to_vec() });
    talk(&mut net);
    assert_eq!(applied(&mut net), behind([1, 0]), "half of all messages would say only this");
    net.step(leader, RaftInput::Propose { id: 11, data: b"another".to_vec() });
    talk(&mut net);
    assert_eq!(applied(&mut net), behind([2, 1]));
    assert!(net.peer(leader).needs_commit_notification());
    net.step(leader, RaftInput::NotifyCommit);
    assert!(!net.peer(leader).needs_commit_notification(), "once is enough");
    talk(&mut net);
    assert_eq!(applied(&mut net), behind([2, 2]));
    net.step(leader, RaftInput::NotifyCommit);
    assert_eq!(net.in_flight.len(), 0);
}

#[test]
fn reads_on_any_peer_see_what_was_acknowledged() {
    let mut net = Net::new(4, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    net.propose(0..10);
    let leader = net.leader().expect("elected");
    let committed = net.peer(leader).status().commit;
    for who in 0..3 {
        let id = 70 + who as u64;
        net.step(who, RaftInput::Read { id });
        net.rounds_until("a read", |net| net.reads.contains_key(&id));
        let (by, index) = &net.reads[&id];
        assert_eq!(*by, who);
        assert!(*index.as_ref().expect("confirmed") >= committed);
    }
}

#[test]
fn raft_simulation_is_deterministic_per_seed() {
    let run = || {
        let mut net = Net::new(11, 15);
        net.rounds_until("an election", |net| net.leader().is_some());
        net.propose(0..30);
        let dead = net.leader().unwrap_or(0);
        net.kill(dead);
        net.propose(30..50);
        net.restart(dead);
        net.propose(50..60);
        net.trace
    };
    let (first, second) = (run(), run());
    assert!(first.len() > 200, "{}", first.len());
    assert!(first == second, "the two histories differ");
}

#[test]
fn a_follower_refuses_proposals_and_names_the_leader() {
    let mut net = Net::new(2, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    for _ in 0..5 {
        net.round();
    }
    let leader = net.leader().expect("elected");
    let follower = (leader + 1) % 3;
    net.step(follower, RaftInput::Propose { id: 5, data: b"x".to_vec() });
    let hint = Some(net.members[leader].id);
    assert_eq!(net.refused, [(5, ProposeError::NotLeader { hint })]);
}

#[test]
fn a37_garbled_large_and_foreign_messages_are_dropped() {
    let mut net = Net::new(2, 0);
    let peer = net.peer(0);
    let before = peer.status();
    let mut nested = Vec::new();
    // A message field nested in itself, far deeper than in any real message.
    for _ in 0..2_000 {
        let mut outer = vec![0x4a];
        let mut length = nested.len();
        while length >= 0x80 {
            outer.push((length & 0x7f) as u8 | 0x80);
            length >>= 7;
        }
        outer.push(length as u8);
        outer.extend_from_slice(&nested);
        nested = outer;
    }
    // Deeply nested protobuf groups (wire types 3 and 4).
    let groups = vec![0x0b; 100_000];
    for bytes in [vec![], vec![0xff; 100], vec![0; 5 << 20], nested, groups] {
        let effects = peer.step([RaftInput::Message(bytes)]).expect("works");
        assert!(effects.messages.is_empty());
    }
    assert_eq!(peer.status(), before);
}
