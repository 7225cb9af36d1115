//! Tests rolling upgrades of agents.

use std::collections::BTreeMap;

use runyard_state::entity::{AgentBinary, NodeUpgrade, Upgrade, UpgradeState};
use runyard_state::{
    BeginUpgrade, Command, ControlUpgrade, State, StepUpgrade, UpgradeAction, UpgradeStep,
};
use runyard_types::{Digest, DurationMs};

use super::common::{TestEnv, hello, node};

fn begin(nodes: &[&str], batch: u32, program: &str) -> Command {
    let program = AgentBinary { root: Digest::of(program.as_bytes()), bytes: 7 };
    Command::BeginUpgrade(BeginUpgrade {
        version: "2.0.0".into(),
        binaries: BTreeMap::from([("linux".to_owned(), program)]),
        nodes: nodes.iter().map(|name| node(name)).collect(),
        batch_size: batch,
        settle_time: DurationMs(30_000),
        takeover_timeout: DurationMs(60_000),
        principal: "ops".into(),
    })
}

fn step(name: &str, step: UpgradeStep) -> Command {
    Command::StepUpgrade(StepUpgrade { node: node(name), step })
}

fn steer(to: UpgradeAction) -> Command {
    let (reason, principal) = (String::new(), "ops".into());
    Command::SteerUpgrade(ControlUpgrade { action: to, reason, principal })
}

fn upgrade(env: &TestEnv) -> &Upgrade {
    env.state.upgrade.as_deref().expect("one was begun")
}

fn order(env: &TestEnv, name: &str) -> u64 {
    upgrade(env).nodes[&node(name)].order().expect("it is on its way").number
}

fn three() -> TestEnv {
    let mut env = TestEnv::with_nodes(3, 1);
    let refused = env.refused(begin(&["n1"], 1, "new"));
    assert!(
        refused.contains("cluster finalize"),
        "an older coordinator could not follow: {refused}"
    );
    env.finalize();
    env
}

/// Takes a node through a successful upgrade.
fn bring(env: &mut TestEnv, name: &str) {
    env.ok(step(name, UpgradeStep::Ask));
    let order = order(env, name);
    env.ok(step(name, UpgradeStep::Settle { order }));
    env.ok(step(name, UpgradeStep::Finish { order }));
}

#[test]
fn nodes_upgrade_in_batches_with_unique_order_ids() {
    let mut env = three();
    env.ok(begin(&["n1", "n2", "n3"], 2, "new"));
    let taken = env.refused(begin(&["n1"], 1, "newer"));
    assert!(taken.contains("upgrade cancel"), "{taken}");
    env.ok(step("n1", UpgradeStep::Ask));
    env.ok(step("n2", UpgradeStep::Ask));
    env.refused(step("n3", UpgradeStep::Ask));
    let (one, two) = (order(&env, "n1"), order(&env, "n2"));
    assert_ne!(one, two);
    // Steps for another order, or steps that come too early, are rejected.
    env.refused(step("n1", UpgradeStep::Settle { order: two }));
    env.refused(step("n1", UpgradeStep::Finish { order: one }));
    env.ok(step("n1", UpgradeStep::Settle { order: one }));
    env.refused(step("n3", UpgradeStep::Ask));
    env.ok(step("n1", UpgradeStep::Finish { order: one }));
    env.restart();
    bring(&mut env, "n3");
    assert_eq!(upgrade(&env).state, UpgradeState::Running);
    env.ok(step("n2", UpgradeStep::Settle { order: two }));
    env.ok(step("n2", UpgradeStep::Finish { order: two }));
    assert_eq!(upgrade(&env).state, UpgradeState::Done);
    env.refused(steer(UpgradeAction::Resume));
    env.check_replay();
}

#[test]
fn node_failure_halts_upgrade_and_resume_retries_that_node() {
    let mut env = three();
    env.ok(begin(&["n1", "n2", "n3"], 1, "new"));
    env.ok(step("n1", UpgradeStep::Ask));
    let first = order(&env, "n1");
    env.ok(step("n1", UpgradeStep::Fail { order: first, reason: "it does not start".into() }));
    assert_eq!(upgrade(&env).state, UpgradeState::Halted);
    assert_eq!(upgrade(&env).reason, "node n1: it does not start");
    env.refused(step("n2", UpgradeStep::Ask));
    env.ok(steer(UpgradeAction::Resume));
    env.ok(step("n1", UpgradeStep::Ask));
    assert_ne!(order(&env, "n1"), first, "its agent has answered the first one");
    env.ok(steer(UpgradeAction::Pause));
    env.refused(step("n2", UpgradeStep::Ask));
    env.ok(steer(UpgradeAction::Cancel));
    assert!(matches!(upgrade(&env).nodes[&node("n2")], NodeUpgrade::Left { .. }));
    let moving = env.refused(begin(&["n1"], 1, "newer"));
    assert!(moving.contains("n1 is still upgrading"), "{moving}");
    // A node that has already started upgrading continues.
    let order = order(&env, "n1");
    env.ok(step("n1", UpgradeStep::Settle { order }));
    env.ok(step("n1", UpgradeStep::Finish { order }));
    assert_eq!(upgrade(&env).state, UpgradeState::Cancelled);
    env.ok(begin(&["n1"], 1, "newer"));
}

#[test]
fn upgrade_skips_nodes_already_upgraded_or_without_matching_binary() {
    let mut env = three();
    env.ok(begin(&["n1"], 1, "new"));
    bring(&mut env, "n1");
    let again = |env: &mut TestEnv, program: &str| {
        env.ok(begin(&["n1", "n2"], 1, program));
        let steps = upgrade(env).nodes.values().map(NodeUpgrade::as_str).collect::<Vec<_>>();
        let steps = steps.join(" ");
        env.ok(steer(UpgradeAction::Cancel));
        steps
    };
    let mut said = hello("n1", 2, 1);
    said.version = "2.0.0".into();
    env.ok(Command::NodeHello(Box::new(said)));
    assert_eq!(again(&mut env, "new"), "done waiting");
    assert_eq!(again(&mut env, "newer"), "waiting waiting", "the same version may be built anew");
    let mut other = begin(&["n1", "n2", "n3"], 1, "new");
    if let Command::BeginUpgrade(begin) = &mut other {
        let program = begin.binaries.remove("linux").expect("it is there");
        begin.binaries.insert("linux-riscv64".into(), program);
    }
    env.ok(other);
    assert_eq!(upgrade(&env).state, UpgradeState::Done, "nobody is left to ask");
    let reason = upgrade(&env).nodes[&node("n1")].reason();
    assert!(reason.contains("has no binary for"), "{reason}");
}

#[test]
fn upgrade_binary_matches_os_and_arch_regardless_of_python() {
    let mut env = three();
    env.ok(begin(&["n1"], 1, "new"));
    let mut upgrade = Upgrade::clone(upgrade(&env));
    let program = upgrade.binaries["linux"].clone();
    upgrade.binaries = BTreeMap::from([("linux-x86_64".to_owned(), program)]);
    for (platform, has_one) in [
        ("linux-x86_64", true),
        ("linux-x86_64-cpython-3.11", true),
        ("linux-x86_64v3", false),
        ("linux-aarch64", false),
        ("", false),
    ] {
        assert_eq!(upgrade.binary_for(platform).is_some(), has_one, "{platform}");
    }
}

#[test]
fn state_without_upgrade_omits_field_for_older_versions() {
    let old = runyard_types::encode(&State::default());
    assert!(!old.windows(7).any(|part| part == b"upgrade"), "an older program reads it");
}
