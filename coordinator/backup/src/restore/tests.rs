//! Tests recovery of a two-coordinator cluster that stopped while removing one of its members.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use runyard_consensus::{
    ClusterId, LockstepPeer, MembershipChange, OsDisk, PeerId, RaftConfig, RaftInput, RaftRole,
};
use runyard_datadir::{directory, init};
use runyard_encryption::EncryptionKey;
use runyard_replication::{PublishedState, RaftStateMachine};
use runyard_state::{Command, Entry, EntryTimestamp, RemovePeer, SetPeer};
use runyard_transport::ca::Ca;
use runyard_types::{TimestampMs, encode};

use crate::error::BackupError;
use crate::restore::prepare_recovery;

/// Coordinators 1 and 2 with their data directories. The test controls message delivery.
struct TwoPeerCluster {
    root: tempfile::TempDir,
    peers: Vec<LockstepPeer<RaftStateMachine>>,
}

fn start(dir: &Path) -> LockstepPeer<RaftStateMachine> {
    let (identity, _) = directory::load_identity_and_ca(dir).expect("a group");
    let group = ClusterId(directory::cluster_id_number(&identity.cluster_id));
    let settings = RaftConfig::new(directory::raft_dir(dir), group, PeerId(identity.peer));
    LockstepPeer::start(settings, Arc::new(OsDisk), RaftStateMachine::new(PublishedState::new()))
        .expect("it starts")
}

impl TwoPeerCluster {
    fn new() -> Self {
        let root = tempfile::tempdir().expect("a folder");
        let group = ulid::Ulid::generate().to_string();
        let ca = Ca::create(&group, SystemTime::now()).expect("a CA");
        let sealing_key = EncryptionKey::generate().expect("random bytes");
        let mut two = Self { root, peers: Vec::new() };
        for peer in [1, 2] {
            let dir = two.dir(peer);
            init::create_data_dir(&dir).expect("made");
            let entry = init::PeerBootstrap {
                cluster_id: &group,
                peer,
                generation: 1,
                initial_voters: &[1, 2],
                ca_pem: runyard_transport::certificate_to_pem(ca.certificate()),
                ca_key: ca.key_der(),
                first_token: None,
                sealing_key: &sealing_key,
                ca_bundle: None,
                state: None,
            };
            init::bootstrap_peer(&dir, &entry).expect("founded");
            two.peers.push(start(&dir));
        }
        two
    }

    fn dir(&self, peer: u64) -> PathBuf {
        self.root.path().join(peer.to_string())
    }

    /// Feeds `input` to `peer` and processes all resulting messages, delivering only those
    /// addressed to the peers in `reached`.
    fn step(&mut self, peer: u64, input: RaftInput, reached: &[u64]) {
        let mut waiting = vec![(peer, input)];
        while let Some((peer, input)) = waiting.pop() {
            let effects = self.peers[peer as usize - 1].step([input]).expect("the disk works");
            assert!(effects.replies.iter().all(|(_, reply)| reply.is_ok()));
            let sent = effects.messages.into_iter().filter(|sent| reached.contains(&sent.to.0));
            waiting.extend(sent.map(|sent| (sent.to.0, RaftInput::Message(sent.bytes))));
        }
    }

    /// Ticks until a leader is elected. Returns the IDs of the leader and the follower.
    fn leader(&mut self) -> (u64, u64) {
        loop {
            for peer in [1, 2] {
                self.step(peer, RaftInput::Tick, &[1, 2]);
                if self.peers[peer as usize - 1].status().role == RaftRole::Leader {
                    return (peer, 3 - peer);
                }
            }
        }
    }

    fn propose(&mut self, leader: u64, command: Command, reached: &[u64]) {
        let at = EntryTimestamp { wall: TimestampMs(7), delta: Default::default() };
        let data = encode(&Entry { min_version: 1, at, commands: vec![command] });
        self.step(leader, RaftInput::Propose { id: 1, data }, reached);
    }

    fn introduce(&mut self, leader: u64) {
        for peer in [1, 2] {
            let command = SetPeer {
                peer,
                address: format!("c{peer}:7444"),
                addresses: Vec::new(),
                version: "0.1.0".into(),
                state_version: 1,
            };
            self.propose(leader, Command::SetPeer(command), &[1, 2]);
        }
    }
}

#[test]
fn recovery_of_two_peer_cluster_is_allowed_until_removal_commits() {
    let mut two = TwoPeerCluster::new();
    let (leader, other) = two.leader();
    two.introduce(leader);
    let remove = Command::RemovePeer(RemovePeer { peer: other, principal: "ada".into() });
    // The entry reaches the follower, but the response is lost.
    two.propose(leader, remove, &[other]);
    two.peers.clear();
    for (left, lost) in [(leader, other), (other, leader)] {
        let dir = two.dir(left);
        let recovery = prepare_recovery(&dir).expect("the other one's vote is missing");
        assert_eq!(recovery.report.removed_peers.len(), 1, "{:?}", recovery.report);
        assert_eq!(recovery.report.removed_peers[0].0, format!("{lost:016x}"));
        recovery.commit().expect("the disk works");
        let mut peer = start(&dir);
        peer.step([]).expect("the disk works");
        assert_eq!(peer.status().role, RaftRole::Leader);
        drop(peer);
        let alone = prepare_recovery(&dir).expect_err("it needs nobody any more");
        assert!(matches!(alone, BackupError::SoleMember { .. }), "{alone}");
    }
}

#[test]
fn recovery_is_rejected_once_raft_has_removed_the_other_peer() {
    let mut two = TwoPeerCluster::new();
    let (leader, other) = two.leader();
    two.introduce(leader);
    let leave =
        RaftInput::ChangeMembership { id: 2, change: MembershipChange::Remove(PeerId(other)) };
    two.step(leader, leave, &[1, 2]);
    two.peers.clear();
    // Raft has removed the peer, but the state does not record that yet.
    let alone = prepare_recovery(&two.dir(leader)).expect_err("it needs nobody any more");
    assert!(matches!(alone, BackupError::SoleMember { .. }), "{alone}");
}
