//! Tests the membership of coordinators.

use runyard_state::entity::TokenKind;
use runyard_state::{
    Command, CreateToken, EventKind, HaltPeer, JoinPeer, RemovePeer, ReplacePeer, SetPeer,
    SetVersion,
};
use runyard_types::{Digest, DurationMs};

use super::common::TestEnv;

pub(super) fn token(id: &str, kind: TokenKind) -> Command {
    Command::CreateToken(CreateToken {
        id: id.into(),
        kind,
        name: String::new(),
        hash: Digest::of(id.as_bytes()),
        ttl: Some(DurationMs(60_000)),
        principal: "ada".into(),
    })
}

pub(super) fn enter(peer: u64, id: &str) -> Command {
    let (token, secret_hash) = (id.to_owned(), Digest::of(id.as_bytes()));
    Command::EnterPeer(JoinPeer { peer, token, secret_hash })
}

fn set(peer: u64) -> Command {
    knows(peer, 1)
}

fn knows(peer: u64, state_version: u32) -> Command {
    Command::SetPeer(SetPeer {
        peer,
        address: format!("10.0.0.{peer}:7444"),
        addresses: vec![format!("10.0.0.{peer}:7443")],
        version: "0.1.0".into(),
        state_version,
    })
}

fn remove(peer: u64) -> Command {
    Command::RemovePeer(RemovePeer { peer, principal: "ada".into() })
}

#[test]
fn f18_peer_joins_once_with_peer_token_and_cannot_rejoin_after_removal() {
    let mut env = TestEnv::new();
    env.ok(set(1));
    env.ok(token("agents", TokenKind::AgentJoin));
    env.ok(token("peers", TokenKind::PeerJoin));
    assert!(env.refused(enter(2, "agents")).contains("join token"));
    assert!(env.refused(enter(2, "nothing")).contains("join token"));
    env.ok(enter(2, "peers"));
    assert!(env.refused(remove(1)).contains("the last peer"), "nobody has heard of 2 yet");
    assert!(env.refused(enter(3, "peers")).contains("join token"), "it is used up");
    env.ok(set(2));
    assert_eq!(env.state.peers.get(&2).expect("known").address, "10.0.0.2:7444");

    env.ok(remove(2));
    env.ok(remove(2));
    assert!(env.refused(set(2)).contains("permanently removed"));
    env.ok(token("more", TokenKind::PeerJoin));
    assert!(env.refused(enter(2, "more")).contains("already"));
    assert!(env.refused(remove(1)).contains("the last peer"));
    assert!(env.refused(remove(9)).contains("peer"));
}

#[test]
fn f20_state_version_rises_only_when_all_peers_support_it_and_never_falls() {
    let raise = |version| Command::SetVersion(SetVersion { version, principal: "ada".into() });
    let mut env = TestEnv::new();
    assert_eq!(env.state.version, 1, "whatever program made it");
    for id in ["two", "three", "four"] {
        env.ok(token(id, TokenKind::PeerJoin));
    }
    env.ok(knows(1, 2));
    for (peer, id) in [(2, "two"), (3, "three"), (4, "four")] {
        env.ok(enter(peer, id));
    }
    // Peer 2 predates reporting its state version, peer 3 will be removed, and peer 4 never starts.
    env.ok(knows(2, 0));
    env.ok(knows(3, 1));
    let why = env.refused(raise(2));
    for part in ["0000000000000002", "10.0.0.2:7444", "runyard 0.1.0", "upgrade it first"] {
        assert!(why.contains(part), "`{part}` is missing in {why}");
    }
    env.ok(knows(2, 3));
    assert!(env.refused(raise(2)).contains("0000000000000003"));
    assert_eq!(env.state.version, 1);
    env.ok(remove(3));
    env.ok(raise(2));
    env.ok(raise(2));
    assert_eq!(env.state.version, 2);
    assert!(env.refused(raise(1)).contains("cannot be downgraded"));
    assert!(env.refused(raise(3)).contains("0000000000000001"));
}

#[test]
fn f11_peer_stays_marked_halted_until_removed_or_resynced() {
    let halt = |peer| Command::HaltPeer(HaltPeer { peer, index: 7 });
    let mut env = TestEnv::new();
    env.ok(knows(1, 3));
    env.ok(knows(2, 3));
    assert!(env.refused(halt(2)).contains("cluster finalize"), "an older program can't follow");
    env.ok(Command::SetVersion(SetVersion { version: 3, principal: "ada".into() }));
    env.ok(halt(2));
    assert_eq!(env.state.peers[&2].halted_at, 7);
    let told = EventKind::PeerHalted { peer: 2, at_index: 7 }.message();
    assert!(told.contains("`runyard cluster replace 0000000000000002`"), "{told}");
    env.ok(knows(2, 3));
    assert_eq!(env.state.peers[&2].halted_at, 0);
    assert!(env.refused(halt(9)).contains("peer"));
    env.ok(remove(2));
    assert!(env.refused(halt(2)).contains("peer"));
}

#[test]
fn f18_peer_is_replaced_by_joiner_with_latest_replacement_token() {
    let replace = |peer, token: &str| {
        Command::ReplacePeer(ReplacePeer { peer, token: token.into(), principal: "ada".into() })
    };
    let mut env = TestEnv::new();
    for peer in [1, 2] {
        env.ok(knows(peer, 3));
    }
    assert!(env.refused(replace(2, "first")).contains("cluster finalize"));
    env.ok(Command::SetVersion(SetVersion { version: 3, principal: "ada".into() }));
    assert!(env.refused(replace(9, "first")).contains("peer"));
    for id in ["first", "second", "third", "more"] {
        env.ok(token(id, TokenKind::PeerJoin));
    }
    env.ok(replace(2, "first"));
    env.ok(replace(2, "second"));
    let by = |env: &TestEnv| env.state.peers[&2].replacement.as_ref().map(|it| it.new_peer);
    env.ok(enter(3, "first"));
    assert_eq!(by(&env), Some(None), "3 is one more, and takes nobody's place");
    env.ok(enter(4, "second"));
    assert_eq!(by(&env), Some(Some(4)));
    assert!(env.refused(replace(2, "third")).contains("already"));
    // The peer announces itself again, as after a restart, and is still being replaced.
    env.ok(knows(2, 3));
    assert_eq!(by(&env), Some(Some(4)));

    // The replacement is lost before it can take over.
    env.ok(knows(4, 3));
    env.ok(remove(4));
    assert_eq!(by(&env), None);
    env.ok(replace(2, "third"));
    env.ok(enter(5, "third"));
    env.ok(remove(2));
    assert_eq!(by(&env), Some(Some(5)), "whoever asks again learns that it is done");
    assert!(env.refused(replace(2, "more")).contains("peer"));
}
