//! Tests submitting runs, resolving their tasks, and finishing them.

use runyard_state::entity::{RunState, TaskResult};
use runyard_state::{Command, Resolution, State};
use runyard_types::{Cause, Digest, Outcome, decode, encode};

use super::common::{TestEnv, begin, error, failure, queue, task};
use super::pipelines::{DIGITS, GRID, STUBBORN, TWO};

#[test]
fn a_run_goes_from_submission_to_its_end() {
    let mut env = TestEnv::with_nodes(1, 1);
    assert_eq!(env.submit(TWO).to_string(), "two-1");
    assert_eq!((env.run_state("two-1"), env.state_of("two-1/train")), ("queued", "waiting"));
    env.resolve();
    assert_eq!((env.state_of("two-1/train"), env.state_of("two-1/report")), ("queued", "waiting"));
    let attempt = env.work("two-1/train", &["n1"], Outcome::Succeeded);
    assert_eq!((env.run_state("two-1"), env.state_of("two-1/train")), ("running", "succeeded"));
    assert_eq!(env.task("two-1/train").result.outputs.len(), 1);
    env.resolve();
    let other = env.work("two-1/report", &["n1"], Outcome::Succeeded);
    assert_eq!(env.run_state("two-1"), "succeeded");
    assert_eq!((attempt.as_str(), other.as_str()), ("two-1/train.1", "two-1/report.1"));
    env.assert_settled();
    assert_eq!(env.submit(TWO).to_string(), "two-2", "numbers go on");
}

#[test]
fn run_outcome_is_derived_from_task_outcomes() {
    let ends = [
        (Outcome::Succeeded, queue(), Outcome::Succeeded, "succeeded"),
        (failure(), Resolution::Skip { reason: "train failed".into() }, failure(), "failed"),
        (Outcome::Succeeded, queue(), failure(), "failed"),
        (Outcome::Succeeded, queue(), error(), "error"),
    ];
    for (train, report, end, expected) in ends {
        let mut env = TestEnv::with_nodes(1, 1);
        let text = TWO.replace("needs: train", "needs: train, retry: 0");
        env.submit(&text);
        env.resolve();
        env.work("two-1/train", &["n1"], train);
        let runs = matches!(report, Resolution::Queue { .. });
        env.resolve_one(&task("two-1/report"), report);
        if runs {
            env.work("two-1/report", &["n1"], end);
        }
        assert_eq!(env.run_state("two-1"), expected);
        env.assert_settled();
    }
}

#[test]
fn a_task_is_resolved_once_and_not_before_its_needs_have_ended() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    let early = env.try_resolve(&task("two-1/report"), queue()).unwrap_err().to_string();
    assert_eq!(early, "task two-1/report is still waiting for train");
    env.resolve();
    let twice = env.try_resolve(&task("two-1/train"), queue()).unwrap_err().to_string();
    assert_eq!(twice, "task two-1/train is queued, not waiting");
    let unknown = env.try_resolve(&task("two-9/train"), queue()).unwrap_err().to_string();
    assert_eq!(unknown, "task `two-9/train` not found");
}

#[test]
fn gates_resolve_only_to_leader_and_run_stages_only_to_workers() {
    let mut env = TestEnv::new();
    env.submit(DIGITS);
    let refused = env.try_resolve(&task("digits-1/train"), begin()).unwrap_err().to_string();
    assert!(refused.contains("runs on a worker"), "{refused}");
    env.resolve_one(&task("digits-1/train"), Resolution::Skip { reason: String::new() });
    env.resolve_one(&task("digits-1/eval"), Resolution::Skip { reason: String::new() });
    let refused = env.try_resolve(&task("digits-1/gate"), queue()).unwrap_err().to_string();
    assert!(refused.contains("is executed by the leader"), "{refused}");
}

#[test]
fn cached_task_succeeds_without_an_attempt() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    let result = super::common::leaving("two-1/train");
    let restore = Resolution::Restore {
        content_key: Digest::of(b"key"),
        inputs: Vec::new(),
        result: result.clone(),
        reason: "nothing has changed".into(),
    };
    env.resolve_one(&task("two-1/train"), restore);
    let train = env.task("two-1/train");
    assert!(train.cached && train.attempts.is_empty() && *train.result == result);
    assert!(env.state.resolvable_stages.iter().any(|(_, _, stage)| stage.as_str() == "report"));
}

#[test]
fn failed_attempt_discards_outputs_but_keeps_metrics() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    env.place("two-1/train", &["n1"]);
    let mut result = super::common::leaving("two-1/train");
    result.metrics.insert("loss".into(), 3.5);
    env.finish_with("two-1/train.1", failure(), result);
    let left = &env.task("two-1/train").result;
    assert!(left.outputs.is_empty());
    assert_eq!(left.metrics["loss"], 3.5);
}

#[test]
fn fail_fast_matrix_cancels_remaining_tasks_on_first_failure() {
    let mut env = TestEnv::with_nodes(1, 0);
    env.submit(GRID);
    env.resolve();
    env.place("grid-1/sweep[0]", &["n1"]);
    env.place("grid-1/sweep[1]", &["n1"]);
    env.run_worker("grid-1/sweep[1].1:0");
    env.finish("grid-1/sweep[0].1", failure());
    env.release("grid-1/sweep[0].1");
    assert_eq!(env.state_of("grid-1/sweep[2]"), "cancelled");
    assert_eq!(env.state_of("grid-1/sweep[1]"), "running");
    let stop = env.task("grid-1/sweep[1]").attempts[0].stop.clone().expect("asked to stop");
    assert_eq!(stop.cause, Cause::Cancelled);
    // A cancelled attempt is not retried, even if it then ends with an infrastructure error.
    env.finish("grid-1/sweep[1].1", error());
    env.release("grid-1/sweep[1].1");
    assert_eq!(env.state_of("grid-1/sweep[1]"), "cancelled");
    env.resolve_one(&task("grid-1/pick"), Resolution::Skip { reason: "sweep failed".into() });
    assert_eq!(env.run_state("grid-1"), "failed");
    env.assert_settled();
}

#[test]
fn retries_use_exponential_backoff_until_retry_limit() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(STUBBORN);
    env.resolve();
    let outcomes =
        [(failure(), 1_000, "queued"), (failure(), 2_000, "queued"), (failure(), 0, "failed")];
    for (number, (outcome, wait, state)) in outcomes.into_iter().enumerate() {
        let key = env.work("stubborn-1/train", &["n1"], outcome);
        assert_eq!(key, format!("stubborn-1/train.{}", number + 1));
        assert_eq!(env.state_of("stubborn-1/train"), state);
        if wait > 0 {
            let refused = env.try_place("stubborn-1/train", &["n1"]).unwrap_err().to_string();
            assert!(refused.contains("is in retry backoff"), "{refused}");
            env.pass(wait - 100);
            env.try_place("stubborn-1/train", &["n1"]).expect_err("still too early");
            env.pass(100);
        }
    }
    assert_eq!(env.run("stubborn-1").state, RunState::Failed);
    env.assert_settled();
}

#[test]
fn errors_and_failures_have_separate_retry_counts() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(STUBBORN);
    env.resolve();
    for outcome in [failure(), error(), failure(), error()] {
        env.work("stubborn-1/train", &["n1"], outcome);
        assert_eq!(env.state_of("stubborn-1/train"), "queued");
        env.pass(5_000);
    }
    env.work("stubborn-1/train", &["n1"], error());
    assert_eq!(env.state_of("stubborn-1/train"), "error");
}

#[test]
fn retry_clears_result_of_failed_attempt() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.submit(TWO);
    env.resolve();
    env.work("two-1/train", &["n1"], failure());
    env.resolve_one(&task("two-1/report"), Resolution::Skip { reason: "no".into() });
    env.retry("two-1", None);
    assert_eq!(*env.task("two-1/train").result, TaskResult::default());
}

#[test]
fn pipeline_that_can_never_finish_is_rejected() {
    let mut env = TestEnv::new();
    let mut submission = env.submission(TWO);
    submission.pipeline.stages.clear();
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert_eq!(refused, "pipeline two has no stages");
    let mut submission = env.submission(GRID);
    if let Some(matrix) = &mut submission.pipeline.stages[0].matrix {
        matrix.axes.clear();
    }
    submission.pipeline.stages[1].needs = vec![super::common::stage("nowhere")];
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert_eq!(refused, "stage pick needs unknown stage nowhere");
}

#[test]
fn submission_is_rejected_at_run_and_task_limits_until_work_finishes() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.state.limits.live_runs = 2;
    env.state.limits.open_tasks = 7;
    env.submit(TWO);
    env.submit(TWO);
    let submission = env.submission(TWO);
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(refused.contains("project default has 2 live runs, and its limit is 2"), "{refused}");
    env.cancel("two-1");
    let submission = env.submission(GRID.replace("3]", "3, 4]").as_str());
    let refused = env.refused(Command::SubmitRun(Box::new(submission)));
    assert!(
        refused.contains("has 2 open tasks, and 6 more would exceed its limit of 7"),
        "{refused}"
    );
    env.submit(GRID);
    let refused = env.refused(Command::RetryRun(super::common::retry("two-1", None)));
    assert!(refused.contains("live runs"), "{refused}");
    env.cancel("grid-1");
    env.cancel("two-2");
    env.retry("two-1", None);
}

#[test]
fn matrix_tasks_are_delta_encoded() {
    const TASKS: usize = 1_000;
    let numbers: Vec<String> = (0..TASKS).map(|n| n.to_string()).collect();
    let text = format!(
        "version: 1\nname: wide\nstages:\n  sweep: {{ run: 'true', resources: {{ gpu: 1 }}, matrix: {{ axes: {{ n: [{}] }} }} }}\n",
        numbers.join(", ")
    );
    let mut env = TestEnv::new();
    let before = encode(&env.state).len();
    env.submit(&text);
    let written = encode(&env.state);
    assert!(written.len() - before < 60 * TASKS, "{} bytes", written.len() - before);
    let read: State = decode("a state", &written).expect("it is one");
    assert_eq!(read.tasks, env.state.tasks);
}
