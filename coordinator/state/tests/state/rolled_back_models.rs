//! Tests that a model that was rolled back stays out under state version 4, whose logs are still
//! replayed. The release policy of later versions is tested in the leader's `releases` tests.

use runyard_state::entity::{GateDecision, GateVerdict, RevisionRef};
use runyard_state::{ApproveGate, Command, DecideGate, Promotion, RevisionStep, SetVersion};

use super::alias_tracking::{before_gate_leaving, set_alias};
use super::common::{TestEnv, model_root, task};
use super::deployments::{
    advance, back, bad, cluster, deploy, model, remove, report, rollout, serve, stop_replicas,
};
use super::gates::{decide, promotion};

/// The task that trained the model of version 2.
const BAD: &str = "digits-2/train";

fn at_version_4() -> TestEnv {
    let mut env = cluster();
    env.raise_version(4);
    env
}

/// Serves versions 1 and 2, and rolls the second back by hand.
fn rolled_back(mut env: TestEnv) -> TestEnv {
    serve(&mut env);
    serve(&mut env);
    env.ok(back(None));
    stop_replicas(&mut env);
    env
}

fn revisions(numbers: &[u32]) -> Vec<RevisionRef> {
    numbers.iter().map(|number| ("digits".parse().expect("a name"), *number)).collect()
}

/// Decides the gate of a new run that has the bytes of version 2. Returns the run.
fn gate_again(env: &mut TestEnv, verdict: GateVerdict, changed: &[u32]) -> String {
    let run = before_gate_leaving(env, BAD);
    let promote =
        Promotion { root: model_root(BAD), changed_servers: revisions(changed), ..promotion(&run) };
    let decision = DecideGate { promote: Some(promote), ..decide(env, &run, verdict) };
    env.ok(Command::DecideGate(Box::new(decision)));
    run
}

fn decision(env: &TestEnv, run: &str) -> GateDecision {
    env.task(&format!("{run}/gate")).gate.as_ref().expect("a verdict").decision
}

fn approve(run: &str, approve: bool) -> Command {
    Command::ApproveGate(ApproveGate {
        task: task(&format!("{run}/gate")),
        approve,
        principal: "eve".into(),
        reason: "the database was down".into(),
        promote: Some(Promotion { root: model_root(BAD), ..promotion(run) }),
    })
}

/// Deploys `version`, which has the bytes of version 2.
fn deploy_again(version: u64, changed: &[u32]) -> Command {
    let Command::Deploy(mut command) = deploy(version, None) else { unreachable!("a deploy") };
    (command.spec.model_root, command.changed_servers) = (model_root(BAD), revisions(changed));
    Command::Deploy(command)
}

#[track_caller]
fn assert_refused(env: &mut TestEnv, command: Command, expected: &str) {
    let message = env.refusal(command).to_string();
    assert!(message.contains("was rolled back as") && message.contains(expected), "{message}");
}

#[test]
fn gate_waits_for_an_approver_whose_reason_lets_the_model_out() {
    let mut env = rolled_back(at_version_4());
    env.restart();
    let run = gate_again(&mut env, GateVerdict::Pass, &[]);
    assert_eq!((decision(&env, &run), env.champion()), (GateDecision::Waiting, Some(1)));
    let reason = &env.task("digits-3/gate").reason;
    for part in ["digits@2", "revision 2", "by ann: it is slow", "gate approve digits-3/gate"] {
        assert!(reason.contains(part), "{reason}");
    }
    env.ok(approve(&run, true));
    assert_eq!(env.champion(), Some(3));
    assert_eq!(model(&env).versions[2].approver.as_deref(), Some("eve"));
    env.ok(deploy_again(3, &[]));

    // The reason does not cover the next rollback.
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(report(3, bad()));
    assert_refused(&mut env, deploy_again(3, &[]), "by the gateway's watch: errors");
}

#[test]
fn failed_or_refused_gate_leaves_the_model_out() {
    let mut env = rolled_back(at_version_4());
    let run = gate_again(&mut env, GateVerdict::Fail, &[]);
    assert_eq!(decision(&env, &run), GateDecision::Rejected);
    let run = gate_again(&mut env, GateVerdict::Pass, &[]);
    env.ok(approve(&run, false));
    assert_refused(&mut env, deploy(2, None), "--override-reason");
}

#[test]
fn changed_server_lets_the_model_out_until_that_fails_too() {
    let mut env = rolled_back(at_version_4());
    let run = gate_again(&mut env, GateVerdict::Pass, &[2]);
    assert_eq!((decision(&env, &run), env.champion()), (GateDecision::Passed, Some(3)));
    assert_refused(&mut env, deploy_again(3, &[]), "revision 2");
    env.ok(deploy_again(3, &[2]));
    env.ok(advance(3, RevisionStep::Serving));
    let run = gate_again(&mut env, GateVerdict::Pass, &[]);
    assert_eq!(decision(&env, &run), GateDecision::Passed, "it serves");

    env.ok(back(None));
    assert_refused(&mut env, deploy_again(3, &[2]), "revision 3");
    assert_refused(&mut env, deploy_again(3, &[3]), "revision 2");
    env.ok(deploy_again(3, &[2, 3]));
}

#[test]
fn any_alias_needs_a_reason_to_point_to_the_model() {
    let mut env = rolled_back(at_version_4());
    let Command::SetAlias(mut set) = set_alias(2) else { unreachable!("it sets an alias") };
    (set.alias, set.override_reason) = ("staging".parse().expect("a name"), Some(" ".into()));
    assert_refused(&mut env, Command::SetAlias(set), "--override-reason");
    env.ok(set_alias(2));
    let moved = model(&env).aliases.get("champion").and_then(|alias| alias.moves.last());
    assert_eq!(moved.expect("a move").by, "ann, overriding its rollback: a test");
    env.ok(deploy(2, None));
}

#[test]
fn model_stays_out_of_other_and_recreated_deployments() {
    let mut env = rolled_back(at_version_4());
    let Command::Deploy(mut other) = deploy(2, None) else { unreachable!("a deploy") };
    other.deployment = "other".parse().expect("a name");
    assert_refused(&mut env, Command::Deploy(other), "deployment digits");
    env.ok(remove());
    assert_refused(&mut env, deploy(2, None), "deployment digits");
}

#[test]
fn rollback_of_only_the_server_does_not_keep_the_model_out() {
    let mut env = at_version_4();
    serve(&mut env);
    env.ok(deploy(1, None));
    env.ok(advance(2, RevisionStep::Serving));
    env.ok(report(2, bad()));
    assert!(env.state.model_rollbacks.is_empty());
}

#[test]
fn rollback_without_a_running_target_keeps_the_model_out() {
    let mut env = at_version_4();
    serve(&mut env);
    env.ok(report(1, bad()));
    assert_refused(&mut env, deploy(1, None), "revision 1");

    let mut env = at_version_4();
    serve(&mut env);
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::MakeRoom));
    env.ok(back(None));
    assert_refused(&mut env, deploy(2, None), "revision 2");
}

#[test]
fn undone_rollback_does_not_keep_the_model_out() {
    let mut env = at_version_4();
    serve(&mut env);
    serve(&mut env);
    env.ok(advance(1, RevisionStep::Retire));
    env.ok(back(None));
    env.ok(back(None));
    let run = gate_again(&mut env, GateVerdict::Pass, &[]);
    assert_eq!(decision(&env, &run), GateDecision::Passed);
}

/// Serves three revisions, and rolls back a fourth that has the bytes of the second under another
/// version number.
fn rolled_back_twin() -> TestEnv {
    let mut env = at_version_4();
    for _ in 0..3 {
        serve(&mut env);
    }
    gate_again(&mut env, GateVerdict::Pass, &[]);
    env.ok(deploy_again(4, &[]));
    env.ok(back(None));
    env
}

#[test]
fn rollback_skips_an_earlier_revision_with_the_model() {
    let mut env = rolled_back_twin();
    env.ok(back(None));
    assert_eq!(env.deployment().serving, Some(1), "revision 2 is skipped");
}

#[test]
fn rollback_to_a_revision_with_the_model_needs_a_reason() {
    let mut env = rolled_back_twin();
    let Command::Rollback(mut unexplained) = back(Some(2)) else { unreachable!("a rollback") };
    unexplained.reason.clear();
    assert_refused(&mut env, Command::Rollback(unexplained), "--reason");
    env.ok(back(Some(2)));
    assert_eq!(env.deployment().rolling_revision().map(|it| it.spec.model_version), Some(2));
}

#[test]
fn rollbacks_of_version_3_take_effect_when_the_upgrade_is_finalized() {
    let released = || {
        let mut env = cluster();
        env.ok(Command::SetVersion(SetVersion { version: 3, principal: "ada".into() }));
        rolled_back(env)
    };
    let mut env = released();
    let run = gate_again(&mut env, GateVerdict::Pass, &[]);
    assert_eq!(decision(&env, &run), GateDecision::Passed);
    assert!(env.state.model_rollbacks.is_empty());
    assert!(env.state.check_version_allows(&deploy_again(3, &[2])).is_err());

    let mut env = released();
    env.raise_version(4);
    assert_refused(&mut env, deploy(2, None), "it is slow");
    env.ok(deploy(1, None));
}
