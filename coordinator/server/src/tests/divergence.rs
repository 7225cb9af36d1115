//! Tests the detection of state divergence and the halting of diverged peers.

use runyard_cluster::admin::peer_views;
use runyard_cluster::join::join;
use runyard_consensus::RaftRole;
use runyard_datadir::init::init;
use runyard_state::entity::TokenKind;
use runyard_state::{Command, CreateToken, EventKind, STATE_VERSION};
use runyard_testkit::{wait_for_async, within};
use runyard_transport::token::JoinToken;
use runyard_types::{Digest, DurationMs};
use tempfile::TempDir;

use crate::context::ServerContext;
use crate::startup::RunningServer;
use crate::testing::listening::{DEADLINE, serve, until};

/// Commits a command through whichever peer is the leader.
async fn write(
    peers: &[(ServerContext, Option<RunningServer>)],
    id: &str,
    kind: TokenKind,
    hash: Digest,
) {
    let (id, name, principal) = (id.to_owned(), "ada".to_owned(), "test".to_owned());
    let ttl = Some(DurationMs(3_600_000));
    let command = Command::CreateToken(CreateToken { id, kind, name, hash, ttl, principal });
    wait_for_async("the command to be committed", DEADLINE, async || {
        for (ctx, _) in peers {
            if ctx.replicated.propose(command.clone()).await.is_ok() {
                return Ok(());
            }
        }
        Err("no peer accepts it".to_owned())
    })
    .await;
}

/// Starts a cluster of three real coordinators in this process.
async fn three(root: &TempDir) -> Vec<(ServerContext, Option<RunningServer>)> {
    let (first, blobs) = (root.path().join("1"), root.path().join("blobs"));
    let made = init(&first).expect("a group");
    let started = serve(&first, &blobs, "127.0.0.1").await.expect("starts");
    let addresses = [started.address.to_string()];
    let mut peers = vec![(started.ctx(), Some(started))];
    // A new cluster starts at the newest state version, unless another write gets in first.
    until("a new group", || {
        (peers[0].0.replicated.local_view().state.version == STATE_VERSION).then_some(())
    })
    .await;
    for number in ["2", "3"] {
        let token = JoinToken::generate(made.ca_pin.parse().expect("a pin"));
        write(&peers, token.id.as_str(), TokenKind::PeerJoin, token.hash()).await;
        let home = root.path().join(number);
        join(&home, &token, &addresses).await.expect("enters");
        let started = serve(&home, &blobs, "127.0.0.1").await.expect("starts");
        peers.push((started.ctx(), Some(started)));
    }
    until("three that vote", || {
        let all = peers
            .iter()
            .all(|(ctx, _)| ctx.replicated.raft_status().members.quorum_voters().len() == 3);
        all.then_some(())
    })
    .await;
    peers
}

async fn check_one_peer_diverging(is_leader: bool) {
    let root = tempfile::tempdir().expect("a folder");
    let mut peers = three(&root).await;
    let at = until("a leader", || {
        let leads =
            |(ctx, _): &(ServerContext, _)| ctx.replicated.raft_status().role == RaftRole::Leader;
        peers.iter().position(|one| leads(one) == is_leader)
    })
    .await;
    let (ctx, started) = &mut peers[at];
    let (odd, started) = (ctx.identity.peer_id, started.take().expect("it runs"));
    ctx.replicated.inject_divergence();
    write(&peers, "one", TokenKind::AgentJoin, Digest::of(b"one")).await;
    let ended = within("the peer to halt", DEADLINE, started.wait()).await;
    let why = ended.expect_err("not in order").to_string();
    for part in ["at entry ", "diverged from the other", &format!("cluster replace {odd:016x}")] {
        assert!(why.contains(part), "`{part}` is missing in {why}");
    }

    // The other two continue, and report the halted peer.
    drop(peers.remove(at));
    write(&peers, "two", TokenKind::AgentJoin, Digest::of(b"two")).await;
    for (ctx, _) in &peers {
        until("the other two to know", || {
            let views = peer_views(&ctx.cluster_context());
            let halted = views.iter().filter(|view| view.role == "halted");
            let halted: Vec<_> = halted.map(|view| (&view.id, view.trouble.is_empty())).collect();
            (halted == [(&format!("{odd:016x}"), false)]).then_some(())
        })
        .await;
        let view = ctx.replicated.local_view();
        let halts = view.state.events.values().filter(|event| match event.kind {
            EventKind::PeerHalted { peer, at_index } => peer == odd && at_index > 0,
            _ => false,
        });
        assert_eq!(halts.count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn f11_diverged_follower_halts_permanently_and_cluster_continues() {
    check_one_peer_diverging(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for a consistency check of three coordinators"]
async fn f11_diverged_leader_halts_permanently_and_cluster_continues() {
    check_one_peer_diverging(true).await;
}
