//! Tests rolling revisions out and rolling them back.

use std::collections::BTreeMap;

use runyard_state::entity::{GateVerdict, Model, RevisionSpec, RevisionState, VersionStatus};
use runyard_state::{
    AdvanceRevision, Command, CommandReply, Deploy, RemoveDeployment, ReportRevision,
    RevisionOutcome, RevisionStep, Rollback,
};
use runyard_types::{DurationMs, ImageRef, Outcome, Resources};

use super::common::{TestEnv, error, failure, model_root, project, task};
use super::gates::{before_gate, decide};

/// Creates a run whose gate has passed and whose deploy stage is waiting for a revision.
pub(crate) fn promoted(env: &mut TestEnv) -> String {
    let run = before_gate(env);
    let decision = decide(env, &run, GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(decision)));
    env.resolve();
    run
}

pub(crate) fn spec(version: u64) -> RevisionSpec {
    RevisionSpec {
        model: "digits".parse().expect("a name"),
        model_version: version,
        model_root: model_root(&format!("digits-{version}/train")),
        alias: Some("champion".parse().expect("a name")),
        code_root: None,
        python: None,
        image: None,
        uses_entrypoint: false,
        port: None,
        command: "python serve.py".into(),
        pipeline_version: 0,
        shell: String::new(),
        env: BTreeMap::new(),
        secrets: BTreeMap::new(),
        resources: Resources::default(),
        replicas: 2,
        ready_path: "/ready".into(),
        ready_within: DurationMs(120_000),
        warm_up: String::new(),
        canary_permille: 200,
        protocol: Default::default(),
        options: Default::default(),
        inputs: Vec::new(),
        model_places: Vec::new(),
        canary_hold: DurationMs(5_000),
        drain_timeout: DurationMs(10_000),
        keep_warm: DurationMs(60_000),
    }
}

pub(crate) fn deploy(version: u64, by: Option<&str>) -> Command {
    Command::Deploy(Box::new(Deploy {
        project: project(),
        deployment: "digits".parse().expect("a name"),
        spec: spec(version),
        task: by.map(task),
        changed_servers: Vec::new(),
        questions: Vec::new(),
        sources: None,
    }))
}

pub(crate) fn advance(revision: u32, to: RevisionStep) -> Command {
    let deployment = "digits".parse().expect("a name");
    Command::AdvanceRevision(AdvanceRevision {
        project: project(),
        deployment,
        revision,
        to,
        reason: String::new(),
    })
}

pub(crate) fn report(revision: u32, what: RevisionOutcome) -> Command {
    Command::ReportRevision(ReportRevision {
        project: project(),
        deployment: "digits".parse().expect("a name"),
        revision,
        outcome: what,
        requests: 100,
        errors: 20,
    })
}

pub(crate) fn bad() -> RevisionOutcome {
    RevisionOutcome::RolledBack { reason: "errors".into(), affected: 7 }
}

pub(crate) fn back(to: Option<u32>) -> Command {
    Command::Rollback(Rollback {
        project: project(),
        deployment: "digits".parse().expect("a name"),
        to,
        principal: "ann".into(),
        reason: "it is slow".into(),
    })
}

pub(crate) fn remove() -> Command {
    let deployment = "digits".parse().expect("a name");
    Command::RemoveDeployment(RemoveDeployment {
        project: project(),
        deployment,
        principal: "ann".into(),
    })
}

/// Promotes and deploys a new run's model, starts its replicas, and returns the revision number.
pub(crate) fn rollout(env: &mut TestEnv) -> u32 {
    let run = promoted(env);
    let version = env.champion().expect("promoted");
    let reply = env.ok(deploy(version, Some(&format!("{run}/serve"))));
    let CommandReply::Revision(number) = reply else { panic!("{reply:?}") };
    for index in 0..2 {
        let attempt = env.place(&format!("digits@{number}/replica[{index}]"), &["n1"]);
        env.run_worker(&format!("{attempt}:0"));
    }
    number
}

/// Rolls out a new revision and advances it until it serves all traffic.
pub(crate) fn serve(env: &mut TestEnv) -> u32 {
    let number = rollout(env);
    if env.deployment().serving.is_some() {
        env.ok(advance(number, RevisionStep::Canary));
    }
    env.ok(advance(number, RevisionStep::Serving));
    number
}

pub(crate) fn states(env: &TestEnv) -> Vec<&'static str> {
    env.deployment().revisions.iter().map(|revision| revision.state.as_str()).collect()
}

pub(crate) fn model(env: &TestEnv) -> &Model {
    env.state.models.first().expect("a model").1
}

pub(crate) fn status(env: &TestEnv, version: u64) -> VersionStatus {
    model(env).version(version).expect("a version").status
}

/// Releases every replica that was asked to stop, and completes its logs.
pub(crate) fn stop_replicas(env: &mut TestEnv) {
    let stopping: Vec<String> = env
        .state
        .active_tasks
        .iter()
        .filter_map(|key| {
            let attempt = env.state.tasks[key].attempts.last()?;
            attempt.stop.as_ref()?;
            Some(format!("{key}.{}", attempt.number))
        })
        .collect();
    for key in stopping {
        env.release(&key);
        env.close_logs(&key);
    }
}

pub(crate) fn cluster() -> TestEnv {
    TestEnv::with_nodes(1, 1)
}

#[test]
fn a_revision_goes_from_starting_to_retired() {
    let mut env = cluster();
    assert_eq!(serve(&mut env), 1);
    assert_eq!((env.run_state("digits-1"), states(&env)), ("succeeded", vec!["serving"]));
    assert_eq!(status(&env, 1), VersionStatus::Served);
    let second = rollout(&mut env);
    assert_eq!(states(&env), ["serving", "starting"]);
    assert_eq!(env.state_of("digits-2/serve"), "running");
    env.ok(advance(second, RevisionStep::Canary));
    assert_eq!((states(&env), env.deployment().serving), (vec!["serving", "canary"], Some(1)));
    env.ok(advance(second, RevisionStep::Serving));
    assert_eq!((states(&env), env.deployment().serving), (vec!["warm", "serving"], Some(2)));
    assert_eq!(env.run_state("digits-2"), "succeeded");
    env.ok(advance(1, RevisionStep::Retire));
    assert_eq!(states(&env), ["retired", "serving"]);
    stop_replicas(&mut env);
    assert_eq!(env.state_of("digits@1/replica[0]"), "cancelled");
    assert_eq!(env.state_of("digits@2/replica[0]"), "running");
    env.ok(remove());
    stop_replicas(&mut env);
    env.assert_settled();
}

#[test]
fn out_of_order_revision_steps_are_rejected() {
    let mut env = cluster();
    rollout(&mut env);
    let refused = env.refused(advance(1, RevisionStep::Canary));
    assert_eq!(refused, "digits revision 1 is starting", "there is nothing to hold it against");
    assert_eq!(env.refused(advance(1, RevisionStep::Retire)), "digits revision 1 is starting");
    env.ok(advance(1, RevisionStep::Serving));
    for step in [RevisionStep::Canary, RevisionStep::Serving, RevisionStep::Retire] {
        assert_eq!(env.refused(advance(1, step)), "digits revision 1 is serving");
    }
    assert_eq!(env.refused(advance(2, RevisionStep::Canary)), "revision `2 of digits` not found");
    let refused = env.refused(report(1, RevisionOutcome::Failed { reason: "late".into() }));
    assert_eq!(refused, "digits revision 1 is serving");
    rollout(&mut env);
    assert_eq!(env.refused(report(2, bad())), "digits revision 2 is starting");
    let refused = env.refused(deploy(2, None));
    assert_eq!(
        refused,
        "digits is already rolling out revision 2; only one rollout can run at a time"
    );
}

#[test]
fn only_a_registered_version_is_deployed_and_only_by_its_stage() {
    let mut env = cluster();
    let run = promoted(&mut env);
    let refused = env.refused(deploy(2, None));
    assert!(refused.starts_with("digits@2 does not have digest "), "{refused}");
    for other in ["gate", "train"] {
        let refused = env.refused(deploy(1, Some(&format!("{run}/{other}"))));
        assert!(refused.contains("is not a deploy stage waiting for a revision"), "{refused}");
    }
}

#[test]
fn a_revision_that_never_became_ready_leaves_the_old_one_serving() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(report(2, RevisionOutcome::Failed { reason: "not ready in 120 s".into() }));
    assert_eq!((states(&env), env.deployment().serving), (vec!["serving", "failed"], Some(1)));
    assert_eq!((env.state_of("digits-2/serve"), env.run_state("digits-2")), ("failed", "failed"));
    assert_eq!(env.deployment().highest_rolled_back, 0);
    stop_replicas(&mut env);
    assert_eq!(env.state_of("digits@2/replica[1]"), "cancelled");
}

#[test]
fn automatic_canary_rollback_also_reverts_alias() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::Canary));
    assert_eq!(env.champion(), Some(2));
    env.ok(report(2, bad()));
    assert_eq!((states(&env), env.deployment().serving), (vec!["serving", "rolled_back"], Some(1)));
    assert_eq!((env.champion(), status(&env, 2)), (Some(1), VersionStatus::RolledBack));
    assert_eq!((env.deployment().highest_rolled_back, env.run_state("digits-2")), (2, "failed"));
    assert_eq!(env.deployment().revision(2).expect("it").requests, 100);
    for step in [RevisionStep::Canary, RevisionStep::Serving] {
        let refused = env.refused(advance(2, step));
        assert!(
            refused.contains("was rolled back; revisions up to 2 cannot be advanced"),
            "{refused}"
        );
    }
    assert_eq!(env.refused(report(2, bad())), "digits revision 2 is rolled_back");
    // The next candidate is compared with version 1 and may serve.
    assert_eq!(serve(&mut env), 3);
    assert_eq!((env.deployment().serving, env.champion()), (Some(3), Some(3)));
    assert_eq!(states(&env), ["warm", "rolled_back", "serving"]);
}

#[test]
fn failed_deploy_stage_reason_names_serving_revision() {
    let mut env = cluster();
    env.finalize();
    serve(&mut env);
    rollout(&mut env);
    env.ok(report(2, RevisionOutcome::Failed { reason: "not ready in 120 s".into() }));
    let told = "revision 2 failed, and revision 1 keeps serving: not ready in 120 s";
    assert_eq!(env.task("digits-2/serve").reason, told);
    rollout(&mut env);
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(report(3, bad()));
    assert_eq!(env.task("digits-3/serve").reason, "rolled back to revision 1: errors");
}

#[test]
fn automatic_rollback_of_serving_revision_restores_warm_revision() {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    env.ok(report(2, bad()));
    assert_eq!((states(&env), env.deployment().serving), (vec!["serving", "rolled_back"], Some(1)));
    assert_eq!(env.champion(), Some(1));
    assert_eq!(env.run_state("digits-2"), "succeeded", "its run had ended well");
}

#[test]
fn gateway_fallback_is_serving_revision_during_canary_and_warm_one_otherwise() {
    let mut env = cluster();
    rollout(&mut env);
    assert_eq!(env.deployment().fallback(), None, "nothing has ever served");
    env.ok(advance(1, RevisionStep::Serving));
    assert_eq!(env.deployment().fallback(), Some(1), "there is nothing before it");
    assert_eq!(serve(&mut env), 2);
    assert_eq!((states(&env), env.deployment().fallback()), (vec!["warm", "serving"], Some(1)));
    // While revision 3 is starting, the fallback is unchanged. Once it is a canary, revision 2 is
    // its baseline and fallback.
    rollout(&mut env);
    assert_eq!(env.deployment().fallback(), Some(1));
    env.ok(advance(3, RevisionStep::Canary));
    assert_eq!(env.deployment().fallback(), Some(2));
    env.ok(report(3, bad()));
    // A revision that took over again is not evaluated a second time: gateways refuse all revisions
    // up to the latch.
    assert_eq!(states(&env), ["warm", "serving", "rolled_back"]);
    assert_eq!(env.deployment().fallback(), Some(2));
    assert_eq!(serve(&mut env), 4);
    assert_eq!(env.deployment().fallback(), Some(2));
    env.ok(advance(2, RevisionStep::Retire));
    env.ok(advance(1, RevisionStep::Retire));
    assert_eq!(env.deployment().fallback(), Some(4));
}

#[test]
fn rollback_keeps_alias_that_points_to_another_version() {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    promoted(&mut env);
    assert_eq!(env.champion(), Some(3));
    env.ok(report(2, bad()));
    assert_eq!((env.champion(), status(&env, 2)), (Some(3), VersionStatus::RolledBack));
}

#[test]
fn rollback_of_settings_only_change_keeps_model_version_status() {
    let mut env = cluster();
    serve(&mut env);
    env.ok(deploy(1, None));
    env.ok(advance(2, RevisionStep::Canary));
    env.ok(report(2, bad()));
    assert_eq!((env.champion(), status(&env, 1)), (Some(1), VersionStatus::Served));
    assert_eq!(env.deployment().serving, Some(1));
}

#[test]
fn manual_rollback_restores_warm_revision() {
    let mut env = cluster();
    serve(&mut env);
    let refused = env.refused(back(None));
    assert!(
        refused.contains("cannot roll back digits: every earlier revision never served"),
        "{refused}"
    );
    serve(&mut env);
    serve(&mut env);
    assert_eq!(states(&env), ["warm", "warm", "serving"]);
    for (to, cause) in
        [(3, "it is already serving"), (4, "no such revision"), (0, "no such revision")]
    {
        let refused = env.refused(back(Some(to)));
        assert!(refused.contains(cause), "{refused}");
    }
    env.ok(back(Some(1)));
    assert_eq!(states(&env), ["serving", "warm", "rolled_back"]);
    assert_eq!((env.deployment().serving, env.champion()), (Some(1), Some(1)));
    let refused = env.refused(back(Some(3)));
    assert!(refused.contains("never served, or was rolled back"), "{refused}");
}

#[test]
fn manual_rollback_to_older_revision_rolls_back_canary_and_serving() {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    rollout(&mut env);
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(back(Some(1)));
    assert_eq!(states(&env), ["serving", "rolled_back", "rolled_back"]);
    assert_eq!((env.deployment().serving, env.champion()), (Some(1), Some(1)));
    assert_eq!(env.deployment().highest_rolled_back, 3);
    let refused = env.refused(back(None));
    assert!(refused.contains("every earlier revision never served"), "{refused}");
}

#[test]
fn rollback_keeps_target_model_served_when_canary_used_the_same_model() {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    env.ok(deploy(1, None));
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(back(Some(1)));
    assert_eq!(states(&env), ["serving", "rolled_back", "rolled_back"]);
    assert_eq!((env.champion(), status(&env, 1)), (Some(1), VersionStatus::Served));
}

#[test]
fn manual_rollback_aborts_canary() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    assert_eq!(env.ok(back(None)), CommandReply::Revision(2));
    assert_eq!((states(&env), env.deployment().serving), (vec!["serving", "rolled_back"], Some(1)));
}

#[test]
fn cancelling_run_aborts_its_rollout() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::Canary));
    env.cancel("digits-2");
    assert_eq!(env.run_state("digits-2"), "cancelled");
    assert_eq!((states(&env), env.deployment().serving), (vec!["serving", "failed"], Some(1)));
    stop_replicas(&mut env);
    assert_eq!(env.state_of("digits@2/replica[0]"), "cancelled");
}

#[test]
fn removing_deployment_aborts_rollout_and_allows_redeploy() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(remove());
    assert_eq!(env.run_state("digits-2"), "failed");
    assert_eq!((states(&env), env.deployment().serving), (vec!["retired", "retired"], None));
    stop_replicas(&mut env);
    env.ok(deploy(2, None));
    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(env.deployment().serving, Some(3));
    env.check_replay();
}

#[test]
fn replica_restarts_while_its_revision_should_serve() {
    let mut env = cluster();
    serve(&mut env);
    for number in 1..4 {
        let key = format!("digits@1/replica[0].{number}");
        env.finish(&key, error());
        env.release(&key);
        assert_eq!(env.state_of("digits@1/replica[0]"), "queued");
        env.pass(120_000);
        env.place("digits@1/replica[0]", &["n1"]);
    }
    serve(&mut env);
    env.ok(advance(1, RevisionStep::Retire));
    env.finish("digits@1/replica[0].4", error());
    assert_eq!(env.state_of("digits@1/replica[0]"), "cancelled");
    assert_eq!(env.deployment().revision(1).expect("it").state, RevisionState::Retired);
}

/// A lost node or a killed shim says nothing about the model being rolled out, but the replica's
/// own failure does.
#[test]
fn rollout_retries_infrastructure_errors_but_not_replica_failure() {
    let mut env = cluster();
    rollout(&mut env);
    for number in 1..=3 {
        env.finish(&format!("digits@1/replica[0].{number}"), error());
        env.release(&format!("digits@1/replica[0].{number}"));
        assert_eq!(env.state_of("digits@1/replica[0]"), "queued");
        env.pass(120_000);
        env.place("digits@1/replica[0]", &["n1"]);
    }
    env.finish("digits@1/replica[0].4", error());
    assert_eq!(env.state_of("digits@1/replica[0]"), "error", "not for ever");
    env.finish("digits@1/replica[1].1", failure());
    assert_eq!(env.state_of("digits@1/replica[1]"), "failed");
}

/// The alias has moved back to the serving model. Without rerunning the gate, the deploy stage
/// would redeploy that model and report success.
#[test]
fn retry_after_failed_rollout_reruns_gate() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(report(2, RevisionOutcome::Failed { reason: "not ready".into() }));
    assert_eq!(env.champion(), Some(1));
    let tasks = env.retry("digits-2", None);
    assert_eq!(tasks, CommandReply::Tasks(vec![task("digits-2/gate"), task("digits-2/serve")]));
    env.resolve();
    assert_eq!(env.state_of("digits-2/gate"), "running");
    assert_eq!(env.state_of("digits-2/serve"), "waiting", "the gate comes first");
    let decision = decide(&env, "digits-2", GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(decision)));
    env.resolve();
    let again = env.champion().expect("promoted");
    let promoted = model(&env).version(again).expect("it is registered").root;
    assert_eq!(promoted, model_root("digits-2/train"), "what the run's gate has promoted");
    let Command::Deploy(mut command) = deploy(again, Some("digits-2/serve")) else {
        unreachable!("it is a deploy")
    };
    command.spec.model_root = promoted;
    env.ok(Command::Deploy(command));
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(env.run_state("digits-2"), "succeeded");
}

#[test]
fn retry_skips_gate_if_alias_still_points_to_its_model() {
    let mut env = cluster();
    rollout(&mut env);
    env.ok(report(1, RevisionOutcome::Failed { reason: "not ready".into() }));
    assert_eq!(env.champion(), Some(1), "nothing has served that it could go back to");
    assert_eq!(env.retry("digits-1", None), CommandReply::Tasks(vec![task("digits-1/serve")]));
}

#[test]
fn replica_restarts_after_successful_exit() {
    let mut env = cluster();
    serve(&mut env);
    env.finish("digits@1/replica[0].1", Outcome::Succeeded);
    env.release("digits@1/replica[0].1");
    assert_eq!(env.state_of("digits@1/replica[0]"), "queued", "it is to serve until it is stopped");
    env.pass(120_000);
    env.place("digits@1/replica[0]", &["n1"]);
}

#[test]
fn failed_rollout_reverts_alias_to_serving_version() {
    let mut env = cluster();
    serve(&mut env);
    assert_eq!(env.champion(), Some(1));
    rollout(&mut env);
    assert_eq!(env.champion(), Some(2));
    env.ok(report(2, RevisionOutcome::Failed { reason: "not ready in 120 s".into() }));
    assert_eq!((env.deployment().serving, env.champion()), (Some(1), Some(1)));
}

#[test]
fn old_revision_stopped_for_capacity_is_restored_if_new_one_fails() {
    let mut env = cluster();
    serve(&mut env);
    assert_eq!(env.refused(advance(1, RevisionStep::MakeRoom)), "digits revision 1 is serving");
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::MakeRoom));
    assert_eq!((states(&env), env.deployment().serving), (vec!["retired", "starting"], None));
    stop_replicas(&mut env);
    assert_eq!(env.state_of("digits@1/replica[0]"), "cancelled");
    env.ok(report(2, RevisionOutcome::Failed { reason: "not ready".into() }));
    assert_eq!(states(&env), ["retired", "failed", "serving"]);
    assert_eq!((env.champion(), env.run_state("digits-2")), (Some(1), "failed"));
    let third = &env.deployment().revisions[2].spec;
    assert_eq!((third.model_version, third.canary_permille), (1, 1000), "all of it, at once");
    assert_eq!(env.deployment().serving, Some(3));
    // The next rollout succeeds, so nothing is recreated.
    rollout(&mut env);
    env.ok(advance(4, RevisionStep::MakeRoom));
    env.ok(advance(4, RevisionStep::Serving));
    env.ok(remove());
    assert_eq!(states(&env), ["retired", "failed", "retired", "retired"]);
}

#[test]
fn cancelled_rollout_restores_revision_stopped_for_capacity() {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::MakeRoom));
    env.cancel("digits-2");
    assert_eq!((states(&env), env.champion()), (vec!["retired", "failed", "serving"], Some(1)));
    assert_eq!(env.deployment().revisions[2].spec.model_version, 1);
}

#[test]
fn manual_rollback_to_retired_revision_recreates_it() {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    env.ok(advance(1, RevisionStep::Retire));
    env.ok(back(None));
    assert_eq!(states(&env), ["retired", "serving", "starting"], "it serves until that is ready");
    assert_eq!((env.champion(), status(&env, 2)), (Some(1), VersionStatus::RolledBack));
    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "rolled_back", "serving"]);
    assert_eq!((env.deployment().serving, env.deployment().fallback()), (Some(3), Some(3)));
    assert_eq!(env.deployment().highest_rolled_back, 2, "gateways never go back to it");
}

#[test]
fn rollback_target_that_fails_to_start_leaves_current_revision_serving() {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    env.ok(advance(1, RevisionStep::Retire));
    env.ok(back(Some(1)));
    env.ok(report(3, RevisionOutcome::Failed { reason: "not ready".into() }));
    assert_eq!(states(&env), ["retired", "serving", "failed"]);
    // The rollback still holds: the next candidate is compared with revision 1 and permanently
    // replaces revision 2.
    assert_eq!((env.deployment().serving, env.champion()), (Some(2), Some(1)));
    serve(&mut env);
    assert_eq!(states(&env), ["retired", "rolled_back", "failed", "serving"]);
}

#[test]
fn removed_deployment_retains_only_its_revision_numbering() {
    let mut env = cluster();
    serve(&mut env);
    env.ok(remove());
    assert!(env.deployment().is_removed());
    assert_eq!(env.refused(remove()), "deployment `digits` not found");
    env.ok(deploy(1, None));
    let numbers: Vec<u32> = env.deployment().current_revisions().iter().map(|r| r.number).collect();
    assert_eq!(numbers, [2], "gateways may have the first in their latches");
}

#[test]
fn replicas_need_the_image_of_their_revision() {
    let mut env = cluster();
    let run = promoted(&mut env);
    let image = ImageRef::parse("busybox:1").expect("an image");
    let Command::Deploy(mut command) = deploy(1, Some(&format!("{run}/serve"))) else {
        panic!("it deploys")
    };
    command.spec.image = Some(image.clone());
    let refused = env.refused(Command::Deploy(command.clone()));
    assert!(refused.contains("cluster finalize"), "an older peer would run it without: {refused}");
    env.finalize();
    env.ok(Command::Deploy(command));
    let (project, name) = (project(), "digits".parse().expect("a name"));
    let images: Vec<_> = env.state.replicas(&project, &name, 1).map(|task| task.image()).collect();
    assert_eq!(images, [Some(&image); 2]);
}
