//! Tests re-bootstrapping a cluster from a saved state.

use runyard_state::entity::TokenKind;
use runyard_state::{
    BlobShape, Command, CreateToken, NodeHello, RemovePeer, RevisionStep, SealChannel, SealSegment,
    SetOrphans, SetPeer, check_invariants,
};
use runyard_types::{Digest, DurationMs, Outcome};

use super::common::{TestEnv, attempt, hello, leaving, model_root, node, project, worker};
use super::deployments::{advance, cluster, deploy, remove, serve};
use super::pipelines::TWO;

fn set(peer: u64) -> Command {
    let (address, addresses) = (format!("10.0.0.{peer}:7444"), Vec::new());
    Command::SetPeer(SetPeer {
        peer,
        address,
        addresses,
        version: "0.1.0".into(),
        state_version: 1,
    })
}

fn join_token(id: &str) -> Command {
    Command::CreateToken(CreateToken {
        id: id.into(),
        kind: TokenKind::PeerJoin,
        name: String::new(),
        hash: Digest::of(id.as_bytes()),
        ttl: Some(DurationMs(60_000)),
        principal: "ada".into(),
    })
}

#[test]
fn a44_peers_tokens_and_runs_from_before_restore_are_not_confused_with_new_ones() {
    let mut env = TestEnv::with_nodes(2, 1);
    env.ok(set(1));
    env.ok(set(2));
    env.ok(join_token("open"));
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");

    // The peer's last entry is its own removal, yet it is the surviving coordinator.
    env.ok(Command::RemovePeer(RemovePeer { peer: 2, principal: "ada".into() }));
    env.state.rebootstrap(Some(2));
    assert_eq!(check_invariants(&env.state), []);
    let removed = |peer| env.state.peers.get(&peer).expect("it is remembered").removed;
    assert!(removed(1) && !removed(2));
    assert!(env.refused(set(1)).contains("permanently removed"));
    env.ok(set(2));
    assert!(env.state.tokens.get("open").expect("it is there").revoked);
    // Running work continues. New runs get numbers that cannot have been assigned after this state
    // was saved.
    env.finish("two-1/train.1", Outcome::Succeeded);
    assert!(env.submit(TWO).number > 1_000, "of a pipeline that was known");
    let other = TWO.replace("name: two", "name: other");
    assert!(env.submit(&other).number > 1_000, "of one that was not");
    env.restart();
}

/// The lost cluster placed an attempt after the backup, and the node still has that worker's
/// directory with an unsealed log. A new attempt with the same name would inherit its log and
/// result.
#[test]
fn a44_attempt_number_still_on_a_node_is_not_reused_after_restore() {
    let mut env = TestEnv::with_nodes(2, 1);
    env.finalize();
    env.submit(TWO);
    env.resolve();
    env.state.rebootstrap(None);
    let early = env.try_place("two-1/train", &["n1"]).expect_err("who knows what is there");
    assert!(early.to_string().contains("n1 is unreachable"), "{early}");

    let old = worker("two-1/train.1:0");
    let workers = vec![old.clone()];
    env.ok(Command::NodeHello(Box::new(NodeHello { workers, ..hello("n1", 2, 1) })));
    let next = env.place("two-1/train", &["n1"]);
    assert_eq!(next, attempt("two-1/train.2"));
    // A seal for the old worker's log is rejected.
    let end = SealSegment {
        node: node("n1"),
        worker: old.clone(),
        channel: SealChannel::Log,
        from: 0,
        to: 1_000,
        manifest: Some(Digest::of(b"log")),
        complete: true,
    };
    assert!(env.refused(Command::Seal(end)).contains("two-1/train.1:0"));
    // If the old worker is still running, it holds the device but can never complete the task, so
    // it is stopped.
    env.ok(Command::SetOrphans(SetOrphans { node: node("n1"), orphans: vec![old.clone()] }));
    let stop = env.state.nodes[&node("n1")].orphans[&old].clone().expect("it is to stop");
    assert!(stop.reason.contains("has no record of this attempt"), "{}", stop.reason);

    env.run_worker("two-1/train.2:0");
    env.finish("two-1/train.2", Outcome::Succeeded);
    env.release("two-1/train.2");
    assert_eq!(env.state.unsettled_attempts.size(), 0, "its log has its own end");
    assert_eq!(check_invariants(&env.state), []);
    env.restart();
}

/// Gateways record rollbacks in their latches and report revision status, both by revision number.
#[test]
fn a44_revision_numbers_are_not_reused_after_restore() {
    let mut env = cluster();
    // Later versions create no revision without a release.
    env.raise_version(4);
    serve(&mut env);
    env.state.rebootstrap(None);
    env.ok(deploy(1, None));
    let numbers = |env: &TestEnv| -> Vec<u32> {
        env.deployment().current_revisions().iter().map(|revision| revision.number).collect()
    };
    assert_eq!(numbers(&env), [1, 10_002]);
    env.ok(advance(10_002, RevisionStep::Serving));
    assert_eq!(env.deployment().serving, Some(10_002));

    env.ok(remove());
    env.state.rebootstrap(None);
    env.ok(deploy(1, None));
    assert_eq!(numbers(&env), [20_003]);
    // The lost cluster may also have had a deployment with another name.
    let Command::Deploy(mut other) = deploy(1, None) else { panic!("it deploys") };
    other.deployment = "other".parse().expect("a name");
    env.ok(Command::Deploy(other));
    let other = env.state.deployment(&project(), &"other".parse().expect("a name"));
    assert_eq!(other.expect("it is there").newest_revision_number(), 20_003);
    env.restart();
}

#[test]
fn state_enumerates_all_referenced_blobs() {
    let mut env = TestEnv::with_nodes(1, 1);
    let code = Digest::of(b"code");
    let submission = env.submission(TWO);
    let submission = runyard_state::SubmitRun { code_root: Some(code), ..submission };
    env.ok(Command::SubmitRun(Box::new(submission)));
    env.resolve();
    env.place("two-1/train", &["n1"]);
    env.run_worker("two-1/train.1:0");
    let log = Digest::of(b"log");
    env.ok(Command::Seal(SealSegment {
        node: node("n1"),
        worker: worker("two-1/train.1:0"),
        channel: SealChannel::Log,
        from: 0,
        to: 10,
        manifest: Some(log),
        complete: false,
    }));
    env.finish_with("two-1/train.1", Outcome::Succeeded, leaving("two-1/train"));
    let mut held = Vec::new();
    env.state.for_each_blob_ref(|one| {
        assert_eq!(*one.project, project());
        held.push((one.digest, one.shape, one.owner.to_string()));
    });
    let has = |digest, shape, owner: &str| held.contains(&(digest, shape, owner.to_owned()));
    assert!(has(code, BlobShape::Tree, "run two-1"), "{held:?}");
    assert!(has(log, BlobShape::Manifest, "task two-1/train"), "{held:?}");
    assert!(has(model_root("two-1/train"), BlobShape::Tree, "task two-1/train"), "{held:?}");
}
