//! Tests what users do to a sweep: stop, extend, cancel and retry.

use runyard_state::entity::RunState;
use runyard_state::{CancelRun, ExtendSweep, RetryRun, StopSweep};
use runyard_types::ProjectName;

use super::*;

const LATER: &str = "  use: { run: x, inputs: { best: s.best.model } }\n";

fn stop(now: bool) -> Command {
    Command::StopSweep(StopSweep {
        task: task("p-1/s"),
        is_immediate: now,
        principal: "ann".into(),
    })
}

pub(super) fn extend(trials: u32) -> Command {
    let (task, gpu_time) = (task("p-1/s"), DurationMs::ZERO);
    Command::ExtendSweep(ExtendSweep { task, trials, gpu_time, principal: "ann".into() })
}

pub(super) fn retry() -> Command {
    let (project, run) = (ProjectName::default_project(), "p-1".parse().expect("a name"));
    Command::RetryRun(RetryRun { project, run, stage: None, principal: "ann".into() })
}

#[test]
fn stop_lets_running_trials_finish_and_confirms_the_winner() {
    let mut it =
        SweepCluster::new(&file(&format!("{RANDOM}, trials: 9, parallel: 2, confirm: 1"), LATER));
    let running = it.start(0);
    it.apply(stop(false));
    assert_eq!(it.statuses(), "running abandoned");
    it.succeed(running, "loss", 1.0);
    it.complete(10_000, 2.0);
    let again = crate::sweep::with_final_sweep_limits(&it.env.state, it.run());
    assert_eq!(again.pipeline.stages[0].tune.as_ref().expect("a sweep").trials, 2);
    assert_eq!(it.task("use").state, TaskState::Queued);
    assert!(it.refusal(stop(true)).contains("already finished"));
    assert!(it.refusal(extend(1)).contains("add `start-with: p-1/s`"));
}

#[test]
fn stop_now_passes_on_the_best_so_far_without_confirmation() {
    let mut it =
        SweepCluster::new(&file(&format!("{RANDOM}, trials: 9, parallel: 1, confirm: 1"), LATER));
    it.complete(0, 1.0);
    let running = it.start(1);
    it.apply(stop(true));
    it.end(running, Cause::Cancelled);
    assert_eq!(it.statuses(), "complete abandoned");
    assert_eq!(it.task("use").state, TaskState::Queued);
}

#[test]
fn extension_of_a_stopped_sweep_adds_only_the_requested_trials() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 60, parallel: 1"), ""));
    it.complete(0, 1.0);
    it.apply(stop(false));
    it.apply(extend(2));
    assert_eq!(it.summary().sweep.trials_max, 4);
}

#[test]
fn step_decided_before_a_stop_is_refused() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 9, parallel: 1"), ""));
    let attempt = it.start(0);
    it.env.finish(attempt, Outcome::Succeeded, 0, trial_result("", "loss", 1.0));
    let stale = it.next_step().expect("the next trial");
    it.env.ok(stop(false));
    assert!(it.refusal(stale).contains("has changed"));
}

#[test]
fn finished_sweep_without_later_stages_is_extended_and_confirms_its_new_winner() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 1, confirm: 1"), ""));
    it.complete(0, 1.0);
    it.complete(10_000, 1.5);
    assert_eq!(it.run().state, RunState::Succeeded);
    assert!(it.refusal(extend(4_095)).contains("over the limit of 4095"));
    assert!(it.refusal(extend(0)).contains("nothing to add"));
    it.apply(extend(1));
    it.apply(extend(1));
    it.complete(1, 0.5);
    it.complete(2, 3.0);
    it.complete(10_001, 0.75);
    let best = it.task("s").sweep().and_then(|sweep| sweep.best).expect("a winner");
    assert_eq!((best.number, best.value, it.run().state), (1, 0.75, RunState::Succeeded));
}

#[test]
fn retry_continues_a_cancelled_sweep_within_parallel() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 5, parallel: 2"), LATER));
    it.complete(0, 1.0);
    it.crash(1);
    let running = it.start(2);
    let (project, run) = (ProjectName::default_project(), "p-1".parse().expect("a name"));
    it.apply(Command::CancelRun(CancelRun {
        project,
        run,
        reason: String::new(),
        principal: "ann".into(),
    }));
    assert!(!it.run().state.is_final(), "a trial is still stopping");
    it.end(running, Cause::Cancelled);
    assert_eq!(it.run().state, RunState::Cancelled);

    it.apply(retry());
    assert_eq!(it.statuses(), "complete pending pending abandoned");
    (1..5).for_each(|number| it.complete(number, 2.0));
    assert_eq!(it.task("use").state, TaskState::Queued);
}

#[test]
fn retry_of_a_later_stage_leaves_the_trials_alone() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 2"), LATER));
    it.crash(0);
    it.complete(1, 1.0);
    let attempt = it.env.place("p-1/use", &["n1"]);
    it.end(attempt, Cause::Failure);
    it.apply(retry());
    assert_eq!(
        (it.statuses().as_str(), it.task("use").state),
        ("failed complete", TaskState::Queued)
    );
}

#[test]
fn sweep_without_a_score_fails_with_a_trials_reason_and_can_be_extended() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 1"), LATER));
    it.crash(0);
    assert!(it.task("s").reason.contains("trial 0: exit status 1"), "{}", it.task("s").reason);
    assert_eq!(it.run().state, RunState::Failed);
    it.apply(extend(1));
    it.crash(0);
    it.complete(1, 1.0);
    assert_eq!(it.task("use").state, TaskState::Queued);
}
