//! Tests how the verdicts of pull requests follow the champion.

use runyard_state::entity::{
    BasePosition, CheckOutcome, GateVerdict, JudgedEvaluation, OutboxKey, OutputRoot, Rerun,
    RerunCause, RunPolicy, TaskResult,
};
use runyard_state::{ClearOutbox, Command, DecideGate, RepositoryChange, Resolution};
use runyard_types::{Digest, Outcome};

use super::approvals::approve_gates;
use super::{
    PULL_REQUEST, change, connected, pull, repository, settings, submission, submit, work,
};
use crate::common::{TestEnv, task};
use crate::gates::decide;
use crate::pipelines::DIGITS;

/// Returns the pipeline without its deployment.
fn gated() -> &'static str {
    DIGITS.split_once("  serve:").expect("a deploy stage").0
}

/// Evaluates the run's model and passes its gate. Only a run without a trigger promotes.
fn pass_gate(env: &mut TestEnv, run: &str) {
    work(env, &format!("{run}/eval"), Outcome::Succeeded);
    env.resolve();
    let decision = decide(env, run, GateVerdict::Pass);
    let promote = decision.promote.clone().filter(|_| env.run(run).policy.trigger.is_none());
    env.ok(Command::DecideGate(Box::new(DecideGate { promote, ..decision })));
}

fn train_and_pass(env: &mut TestEnv, policy: RunPolicy) {
    let (run, _) = submit(env, gated(), policy);
    work(env, &format!("{run}/train"), Outcome::Succeeded);
    pass_gate(env, &run);
}

/// Returns a state in which `digits-2` has become champion after the pull request's `digits-1` passed.
fn with_outdated_verdict() -> TestEnv {
    let mut env = connected();
    train_and_pass(&mut env, pull("c1", |_| {}));
    env.ok(approve_gates("digits-1"));
    assert!(!env.state.is_verdict_outdated(env.run("digits-1")));

    let items = env.state.ci.outbox.iter().map(|(key, item)| (key.clone(), item.revision));
    let clear = Command::ClearOutbox(ClearOutbox { items: items.collect() });
    env.ok(clear);
    train_and_pass(&mut env, RunPolicy::default());
    env
}

fn renewal() -> RunPolicy {
    let replaces = "digits-1".parse().expect("a run");
    let rerun = Rerun { replaces, cause: RerunCause::NewChampion("new".into()) };
    pull("c1", |origin| origin.rerun = Some(rerun))
}

/// Returns the run that the check follows. The approval of its gates must have been kept.
fn followed_run(env: &TestEnv) -> String {
    let pull = &env.state.ci.repositories[&repository()].pull_requests[&PULL_REQUEST];
    match &pull.checks["runyard.yaml"].outcome {
        CheckOutcome::Run { run, gate_approver: Some(_) } => run.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn promotion_outdates_the_verdict_and_queues_its_status_and_comment() {
    let mut env = with_outdated_verdict();
    env.restart();

    assert!(env.state.is_verdict_outdated(env.run("digits-1")));
    let keys: Vec<_> = env.state.ci.outbox.keys().collect();
    assert!(matches!(keys[..], [OutboxKey::Status { .. }, OutboxKey::Comment { .. }]), "{keys:?}");
    env.check_replay();
}

#[test]
fn renewal_evaluates_a_cached_model_and_replaces_the_verdict() {
    let mut env = with_outdated_verdict();
    submit(&mut env, gated(), renewal());
    let restore = Resolution::Restore {
        content_key: Digest::of(b"key"),
        inputs: Vec::new(),
        result: (*env.task("digits-1/train").result).clone(),
        reason: String::new(),
    };
    env.resolve_one(&task("digits-3/train"), restore);
    pass_gate(&mut env, "digits-3");

    assert_eq!((followed_run(&env).as_str(), env.run_state("digits-3")), ("digits-3", "succeeded"));
    assert!(!env.state.is_verdict_outdated(env.run("digits-3")));
}

#[test]
fn renewal_that_would_train_is_cancelled_once_and_trains_only_when_retried() {
    let mut env = with_outdated_verdict();
    submit(&mut env, gated(), renewal());
    let train = task("digits-3/train");
    env.resolve_one(&train, env.queued(&train));

    assert_eq!((followed_run(&env).as_str(), env.run_state("digits-3")), ("digits-1", "cancelled"));
    assert!(env.state.is_verdict_outdated(env.run("digits-1")));
    assert_eq!(submit(&mut env, gated(), renewal()), ("digits-3".to_owned(), true));

    env.retry("digits-3", None);
    work(&mut env, "digits-3/train", Outcome::Succeeded);
    assert_eq!(followed_run(&env), "digits-3");
    env.check_replay();
}

#[test]
fn merge_queue_run_leaves_the_check_of_its_pull_request_alone() {
    let mut env = with_outdated_verdict();
    submit(&mut env, gated(), pull("queued", |origin| origin.is_merge_queue = true));

    assert_eq!(followed_run(&env), "digits-1");
    let is_for_queue =
        |key: &OutboxKey| matches!(key, OutboxKey::Status { commit, .. } if commit == "queued");
    assert!(env.state.ci.outbox.keys().any(is_for_queue));
}

#[test]
fn merge_queue_run_does_not_overwrite_the_status_of_another_pull_request() {
    let mut env = connected();
    let mut queued = pull("c1", |origin| (origin.number, origin.is_merge_queue) = (1, true));
    queued.trigger.as_mut().expect("a trigger").git_ref = "refs/merge-requests/1/train".into();
    submit(&mut env, gated(), queued);
    submit(&mut env, gated(), pull("c1", |_| {}));

    let before = env.state.ci.outbox.clone();
    env.cancel("digits-1");
    assert_eq!(env.state.ci.outbox, before);
}

#[test]
fn base_position_needs_state_version_5() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.raise_version(4);
    env.ok(change(RepositoryChange::Add(settings())));

    let policy = pull("c1", |origin| origin.base_position = Some(BasePosition::default()));
    let command = submission(&mut env, gated(), policy);
    assert!(env.refused(command).contains("version 5"));
}

/// Passes a run whose weights are always the same.
fn pass_prompt(env: &mut TestEnv, policy: RunPolicy, prompt: &str) {
    let (run, _) = submit(env, gated(), policy);
    let root = Digest::of(b"weights");
    let model = OutputRoot { root, kind: "model".into(), bytes: 1, files: 1 };
    let result = TaskResult { outputs: [("model".into(), model)].into(), ..Default::default() };
    let restore = Resolution::Restore {
        content_key: root,
        inputs: Vec::new(),
        result,
        reason: String::new(),
    };
    let items = vec![(task(&format!("{run}/train")), restore)];
    env.ok(Command::ResolveTasks(runyard_state::ResolveTasks { items }));
    work(env, &format!("{run}/eval"), Outcome::Succeeded);
    env.resolve();

    let mut decision = decide(env, &run, GateVerdict::Pass);
    decision.promote = decision
        .promote
        .map(|promote| runyard_state::Promotion { root, ..promote })
        .filter(|_| env.run(&run).policy.trigger.is_none());
    decision.evaluation = Some(JudgedEvaluation {
        key: Digest::of(prompt.as_bytes()),
        metrics: Vec::new(),
        anchor: None,
        check_anchors: Vec::new(),
    });
    decision.champion_evaluation = env.state.champion_evaluation_of(&decision.task);
    env.ok(Command::DecideGate(Box::new(decision)));
}

#[test]
fn release_of_the_same_weights_outdates_the_verdict_only_with_a_third_prompt() {
    for (prompt, is_outdated) in [("first", false), ("proposed", false), ("third", true)] {
        let mut env = connected();
        pass_prompt(&mut env, RunPolicy::default(), "first");
        pass_prompt(&mut env, pull("c1", |_| {}), "proposed");
        let items = env.state.ci.outbox.iter().map(|(key, item)| (key.clone(), item.revision));
        let clear = Command::ClearOutbox(ClearOutbox { items: items.collect() });
        env.ok(clear);

        pass_prompt(&mut env, RunPolicy::default(), prompt);
        assert_eq!(env.state.is_verdict_outdated(env.run("digits-2")), is_outdated, "{prompt}");
        assert_eq!(env.state.ci.outbox.is_empty(), prompt == "first");
        env.check_replay();
    }
}
