//! Tests which earlier verdicts and decisions settle a gate, and the retry of error rows.

use runyard_state::entity::GateDecision::{self, Approved, Refused, Rejected, Waiting};
use runyard_state::entity::GateVerdict::{self, Fail, Inconclusive, Pass};
use runyard_state::entity::{
    CommitAncestry, GateOutcome, OutputRoot, PinTarget, RunPolicy, TaskResult, VerdictBasis,
    promoted_alias,
};
use runyard_state::{
    AddReferenceTask, ApproveGate, Command, DecideGate, OverrideGate, PollUpdate, RecordPoll,
    Resolution, SetPin, SubmitRun,
};
use runyard_types::{Digest, Outcome};

use super::{PULL_REQUEST, connected, pull, push, repository, work};
use crate::common::{TestEnv, project, task};
use crate::gates::decide;
use crate::pipelines::DIGITS;

const MERGE: &str = "aaaaaaaa";

/// Starts a run whose commit descends from `MERGE`, and works up to its gate.
fn start(env: &mut TestEnv, policy: RunPolicy) -> String {
    let (pipeline, _) = DIGITS.split_once("  serve:").expect("a deploy stage");
    let mut submission = SubmitRun { policy, ..env.submission(pipeline) };
    submission.git.ancestry = CommitAncestry::from_log([("", 2), (MERGE, 1)], false);
    env.ok(Command::SubmitRun(Box::new(submission)));

    let run = format!("digits-{}", env.state.runs.size());
    for stage in ["train", "eval"] {
        work(env, &format!("{run}/{stage}"), Outcome::Succeeded);
    }
    env.resolve();
    run
}

fn verdict_on(env: &TestEnv, run: &str, verdict: GateVerdict, model: &str) -> DecideGate {
    let digest = Digest::of(model.as_bytes());
    let basis = VerdictBasis {
        candidate: digest,
        comparison: digest,
        stages_with_error_rows: [].into(),
        setups: [].into(),
    };
    let mut command = DecideGate { basis: Some(basis), ..decide(env, run, verdict) };
    let run = env.state.run(&project(), &run.parse().expect("a name")).expect("a run");
    if run.policy.no_promote.is_some() {
        command.promote = None;
    }
    command
}

fn outcome<'a>(env: &'a TestEnv, run: &str) -> &'a GateOutcome {
    env.state.tasks[&task(&format!("{run}/gate"))].gate.as_ref().expect("a verdict")
}

fn judge(env: &mut TestEnv, run: &str, verdict: GateVerdict, model: &str) -> GateDecision {
    env.ok(Command::DecideGate(Box::new(verdict_on(env, run, verdict, model))));
    outcome(env, run).decision
}

fn judged(env: &mut TestEnv, policy: RunPolicy, verdict: GateVerdict, model: &str) -> GateDecision {
    let run = start(env, policy);
    judge(env, &run, verdict, model)
}

/// Answers a gate that promotes nothing, with an override if it needs one.
fn answer(env: &mut TestEnv, run: &str, approve: bool) {
    let (task, principal, reason) = (task(&format!("{run}/gate")), "ada".into(), "smaller".into());
    env.ok(if outcome(env, run).decision == Rejected {
        Command::OverrideGate(Box::new(OverrideGate {
            task,
            principal,
            reason,
            promote: None,
            sources: None,
        }))
    } else {
        Command::ApproveGate(ApproveGate { task, approve, principal, reason, promote: None })
    });
}

fn poll(env: &mut TestEnv, update: PollUpdate) {
    env.ok(Command::RecordPoll(RecordPoll { repository: repository(), updates: vec![update] }));
}

fn merge(env: &mut TestEnv, head: &str) {
    poll(env, PollUpdate::PullRequestGone(PULL_REQUEST));
    poll(env, PollUpdate::Merged { number: PULL_REQUEST, head: head.into(), commit: MERGE.into() });
}

fn with_accepted_pull(verdict: GateVerdict) -> TestEnv {
    let mut env = connected();
    judged(&mut env, pull("p1", |_| {}), verdict, "a");
    answer(&mut env, "digits-1", true);
    env
}

#[test]
fn pull_request_succeeds_only_with_the_model_of_its_bases_last_verdict() {
    for (verdict, decision) in [(Fail, Rejected), (Inconclusive, Waiting)] {
        let mut env = connected();
        assert_eq!(judged(&mut env, push("main", "c1"), verdict, "a"), decision);
        judged(&mut env, pull("p1", |_| {}), verdict, "a");
        assert_eq!((env.run_state("digits-2"), env.champion()), ("succeeded", None));
        assert_eq!(env.state_of("digits-2/gate"), "skipped");
        assert!(outcome(&env, "digits-2").reason.contains("digits-1"));

        judged(&mut env, pull("p2", |_| {}), Fail, "b");
        judged(&mut env, pull("p3", |pull| pull.base = "other".into()), Fail, "a");
        judged(&mut env, push("main", "c2"), Fail, "b");
        judged(&mut env, pull("p4", |_| {}), Fail, "a");
        for run in ["digits-3", "digits-4", "digits-5", "digits-6"] {
            assert_eq!(env.run_state(run), "failed", "{run}");
        }
        env.check_replay();
    }
}

/// Starts a run with a holdout, whose training gives `weights`.
fn start_with_holdout(env: &mut TestEnv, policy: RunPolicy, weights: &str) -> String {
    let holdout = "  second: { evaluates: { model: train.model }, run: 'true', results: rows.csv }
  final: { gate: { results: second, holdout: true, checks: { accuracy: { metric: correct, min: 0.5 } } } }
  gate:
    needs: final
";
    let (pipeline, _) = DIGITS.split_once("  serve:").expect("a deploy stage");
    let pipeline = pipeline.replace("\n  gate:\n", &format!("\n{holdout}"));
    let is_release = policy.no_promote.is_none();
    let submission = SubmitRun { policy, ..env.submission(&pipeline) };
    env.ok(Command::SubmitRun(Box::new(submission)));

    let (run, root) = (format!("digits-{}", env.state.runs.size()), Digest::of(weights.as_bytes()));
    let model = OutputRoot { root, kind: "model".into(), bytes: 1, files: 1 };
    let result = TaskResult { outputs: [("model".into(), model)].into(), ..Default::default() };
    let restore = Resolution::Restore {
        content_key: root,
        inputs: Vec::new(),
        result,
        reason: String::new(),
    };
    env.resolve_one(&task(&format!("{run}/train")), restore);
    work(env, &format!("{run}/eval"), Outcome::Succeeded);
    if is_release {
        work(env, &format!("{run}/second"), Outcome::Succeeded);
    } else {
        let skip = Resolution::Skip { reason: "only releases take it".into() };
        env.resolve_one(&task(&format!("{run}/second")), skip.clone());
        env.resolve_one(&task(&format!("{run}/final")), skip);
    }
    env.resolve();
    run
}

#[test]
fn pull_request_does_not_fail_for_weights_that_the_holdout_stopped_on_its_base() {
    let mut env = connected();
    let base = start_with_holdout(&mut env, push("main", "c1"), "a");
    let task = task(&format!("{base}/final"));
    let verdict = DecideGate { task, promote: None, ..verdict_on(&env, &base, Fail, "second") };
    env.ok(Command::DecideGate(Box::new(verdict)));

    for (weights, state) in [("a", "succeeded"), ("b", "failed")] {
        let run = start_with_holdout(&mut env, pull(weights, |_| {}), weights);
        judge(&mut env, &run, Fail, weights);
        assert_eq!(env.run_state(&run), state);
    }
    env.check_replay();
}

#[test]
fn acceptance_carries_to_later_heads_and_to_one_release_of_the_merge() {
    for (verdict, unanswered) in [(Fail, Rejected), (Inconclusive, Waiting)] {
        let mut env = with_accepted_pull(verdict);
        assert_eq!(judged(&mut env, pull("p2", |_| {}), verdict, "a"), Approved);
        assert_eq!(judged(&mut env, pull("q1", |pull| pull.number = 8), verdict, "a"), unanswered);
        assert_eq!(judged(&mut env, push("main", "unmerged"), verdict, "a"), unanswered);

        merge(&mut env, "p2");
        assert_eq!(judged(&mut env, push("main", MERGE), verdict, "a"), Approved);
        let carried = outcome(&env, "digits-5");
        assert_eq!(carried.reason, "smaller; carried over from the decision of ada in digits-1");
        assert_eq!((carried.overridden.is_some(), env.champion()), (verdict == Fail, Some(1)));

        assert_eq!(judged(&mut env, push("main", "later"), verdict, "a"), unanswered);
        env.check_replay();
    }
}

#[test]
fn approval_covers_neither_another_comparison_nor_a_rejection() {
    for (verdict, model, decision) in [(Inconclusive, "b", Waiting), (Fail, "a", Rejected)] {
        let mut env = with_accepted_pull(Inconclusive);
        merge(&mut env, "p1");
        assert_eq!(judged(&mut env, push("main", MERGE), verdict, model), decision);
    }
}

#[test]
fn approval_of_a_doubtful_comparison_carries() {
    let mut env = connected();
    for (policy, decision) in [(pull("p1", |_| {}), Waiting), (push("main", "later"), Approved)] {
        let run = start(&mut env, policy);
        let champion_drop = Some("the champion fell".to_owned());
        let command = DecideGate { champion_drop, ..verdict_on(&env, &run, Pass, "a") };
        env.ok(Command::DecideGate(Box::new(command)));
        assert_eq!(outcome(&env, &run).decision, decision);
        if decision == Waiting {
            answer(&mut env, &run, true);
            merge(&mut env, "p1");
        }
    }
}

#[test]
fn carried_override_waits_for_a_pin_and_outlasts_it_and_a_retry() {
    let mut env = with_accepted_pull(Fail);
    judged(&mut env, push("main", "c1"), Pass, "first");
    let mut stages = env.state.runs.values().flat_map(|run| &run.pipeline.stages);
    let alias = stages.find_map(promoted_alias).expect("a gate");
    let pin = |is_pinned| {
        let (target, principal, reason) =
            (PinTarget::Alias(alias.clone()), "ops".into(), "sale".into());
        Command::SetPin(SetPin { project: project(), target, is_pinned, principal, reason })
    };
    env.ok(pin(true));
    merge(&mut env, "p1");
    assert_eq!(judged(&mut env, push("main", MERGE), Fail, "a"), Waiting);

    env.cancel("digits-3");
    env.retry("digits-3", None);
    env.resolve();
    assert_eq!((judge(&mut env, "digits-3", Fail, "a"), env.champion()), (Waiting, Some(1)));
    env.ok(pin(false));
    assert_eq!((judge(&mut env, "digits-3", Fail, "a"), env.champion()), (Approved, Some(2)));
}

#[test]
fn closed_pull_request_loses_its_acceptance_at_the_next_push() {
    let mut env = with_accepted_pull(Fail);
    poll(&mut env, PollUpdate::PullRequestGone(PULL_REQUEST));
    poll(
        &mut env,
        PollUpdate::Head { git_ref: "refs/heads/main".into(), commit: Some("c1".into()) },
    );
    merge(&mut env, "p1");
    assert_eq!(judged(&mut env, push("main", MERGE), Fail, "a"), Rejected);
}

#[test]
fn refusal_stands_on_its_branch_until_a_retry() {
    let mut env = connected();
    judged(&mut env, push("main", "c1"), Inconclusive, "a");
    answer(&mut env, "digits-1", false);
    for commit in ["c2", "c3"] {
        assert_eq!(judged(&mut env, push("main", commit), Inconclusive, "a"), Refused);
    }
    judged(&mut env, pull("p1", |_| {}), Inconclusive, "a");
    assert_eq!(env.run_state("digits-4"), "succeeded");

    env.retry("digits-3", None);
    env.resolve();
    assert_eq!(judge(&mut env, "digits-3", Inconclusive, "a"), Waiting);
}

#[test]
fn retry_repeats_only_the_evaluations_with_error_rows() {
    for target in [None, Some("eval"), Some("gate")] {
        for [flaky, sound] in [["eval", "eval.champion"], ["eval.champion", "eval"]] {
            let mut env = connected();
            let run = start(&mut env, RunPolicy::default());
            env.ok(Command::AddReferenceTask(AddReferenceTask {
                project: project(),
                run: run.parse().expect("a name"),
                stage: "eval".parse().expect("a name"),
                name: "eval.champion".parse().expect("a name"),
                input: "model".into(),
                root: Digest::of(b"champion"),
                released: None,
            }));
            work(&mut env, "digits-1/eval.champion", Outcome::Succeeded);
            let mut command = verdict_on(&env, &run, Fail, "a");
            let basis = command.basis.as_mut().expect("a basis");
            basis.stages_with_error_rows.insert(flaky.parse().expect("a name"));
            env.ok(Command::DecideGate(Box::new(command)));

            env.retry(&run, target);
            let stored = env.state.runs.values().next().expect("a run");
            for (stage, state) in [(flaky, "waiting"), (sound, "succeeded"), ("gate", "waiting")] {
                let key = format!("{run}/{stage}");
                assert_eq!(env.state_of(&key), state, "{key}");
                assert_eq!(stored.repeats_evaluation(&task(&key)), stage == flaky);
            }
        }
    }
}

#[test]
fn only_an_approval_accepts_a_setup_and_it_outlasts_its_pull_request() {
    let setup = Digest::of(b"server");
    for approve in [true, false] {
        let mut env = connected();
        let run = start(&mut env, pull("p1", |_| {}));
        let mut command = verdict_on(&env, &run, GateVerdict::Pass, "a");
        command.champion_drop = Some("the server opened no file".to_owned());
        command.basis.as_mut().expect("a basis").setups.insert(setup);
        env.ok(Command::DecideGate(Box::new(command)));
        assert_eq!(outcome(&env, &run).decision, Waiting);
        assert_eq!(env.state.setup_acceptance(&project(), setup), None);

        answer(&mut env, &run, approve);
        poll(&mut env, PollUpdate::PullRequestGone(PULL_REQUEST));
        let acceptance = env.state.setup_acceptance(&project(), setup);
        assert_eq!(acceptance, approve.then_some("ada in digits-1"));
        assert_eq!(env.state.setup_acceptance(&project(), Digest::of(b"other")), None);
    }
}
