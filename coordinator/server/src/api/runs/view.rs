//! Converts runs, stages, tasks and attempts to response messages.
//!
//! The *sealed* part of a log is in the blob store. An attempt is *released* once its workers hold
//! no devices. In the messages, a time of 0 means that the event has not happened.

use std::collections::BTreeSet;

use runyard_history::run_summary::{
    add_usage_and_cost, describe_idle_devices, run_base, stage_base,
};
use runyard_history::run_summary::{awaits_approver, with_reason_label};
use runyard_history::run_trigger::waiting_for;
use runyard_history::stage_approval::describe_awaited_approval;
use runyard_leader::deploy::held_gpus::held_gpus;
use runyard_leader::deploy::starting_server::starting_server;
use runyard_leader::reports::checkpoints;
use runyard_leader::scheduling::demands::demand;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_leader::sweep::{TrialStatus, TrialSummary, summarize_sweep};
use runyard_pipeline::{Preparation, Tune};
use runyard_proto::agent::{Phase, WorkerReport};
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{
    Attempt, CheckpointRef, Liveness, Run, RunState, Task, TaskState, Worker, WorkerPhase,
};
use runyard_support::wall_ms;
use runyard_types::FrozenText;
use runyard_types::states::ReasonKind;
use runyard_types::states::{AttemptState, LogState, TaskStatus, WorkerStatus};
use runyard_types::{AttemptKey, Cause, Outcome, TimestampMs, WorkerKey};

use super::{deploy_notes, diagnosis, exclusive, expiry, task_groups};
use crate::api::sweeps;

/// Returns a run with all of its details.
pub(crate) fn run(state: &State, soft_state: &LeaderSoftState, run: &Run) -> v1::Run {
    let mut view = run_base(state, run);
    view.waiting_for = waiting_for(state, run);
    if let Some(trigger) = &mut view.trigger {
        trigger.awaits_gate_approval = state.awaits_gate_approval(run);
    }

    let declared_stages = run
        .pipeline
        .stages
        .iter()
        .map(|stage| (stage.name.clone(), stage.kind.noun(), stage.needs.clone()));
    // Gates add stages that evaluate their baseline models.
    let added_stages = run
        .stages
        .keys()
        .filter(|name| run.pipeline.stage(name.as_str()).is_none())
        .map(|name| (name.clone(), "evaluation", Vec::new()));
    for (name, kind, needs) in declared_stages.chain(added_stages) {
        let Some(mut stage) = stage_base(run, &name, kind, &needs) else { continue };
        if let Some(summary) = summarize_sweep(state, run, &name, state.clock.wall) {
            let tasks = state.stage_tasks(&run.project, &run.name, &name);
            view.stages.push(v1::Stage {
                tasks: tasks
                    .filter_map(|trial_task| trial(state, soft_state, summary.tune, trial_task))
                    .collect(),
                state: sweeps::view::state(&summary).as_str().to_owned(),
                reason: sweeps::view::reason(&summary),
                sweep: Some(sweeps::view::progress(&summary)),
                ..stage
            });
            continue;
        }

        stage.tasks = state
            .stage_tasks(&run.project, &run.name, &name)
            .map(|stage_task| task(state, soft_state, stage_task))
            .collect();
        let first = state.stage_tasks(&run.project, &run.name, &name).next();
        stage.has_shards = first.is_some_and(|task| task.shard.is_some());
        if let [only_task] = stage.tasks.as_mut_slice() {
            // The reads of a large matrix would not fit into one message.
            only_task.reads = first.and_then(|task| task.result.reads.as_deref()).map(Into::into);
            stage.reason.clone_from(&only_task.reason);
            stage.reason_kind.clone_from(&only_task.reason_kind);
            if stage.state == TaskStatus::Running {
                stage.state.clone_from(&only_task.state);
            }
        }
        view.stages.push(stage);
    }

    for name in run.stages_awaiting_approval() {
        if let Some(stage) = view.stages.iter_mut().find(|stage| stage.name == name.as_str()) {
            stage.reason = describe_awaited_approval(run, name).unwrap_or_default();
        }
    }

    // A cached task wrote nothing.
    for task in view.stages.iter_mut().flat_map(|it| &mut it.tasks).filter(|it| it.cached) {
        if let Some(others) = runyard_proto::unkept_notice::remove(&task.warning) {
            task.warning = others;
        }
    }
    warn_of_held_gpus(&mut view, state, run);
    add_usage_and_cost(&mut view, state, run);
    super::resume::add_to_view(&mut view, state, run);
    view.reuse_command = super::rerun_commands::reuse_command(state, run).unwrap_or_default();
    if run.state.is_final() && run.state != RunState::Succeeded {
        view.still_serving = deploy_notes::still_serving(state, run);
    }
    expiry::mark_expired_outputs(&mut view, state, run);
    for stage in &mut view.stages {
        stage.task_counts = task_groups::count_by_state(&stage.tasks);
    }
    view.task_groups = task_groups::group_tasks(&view, run);
    with_reason_label(view)
}

/// How long a task waits for an autoscaled deployment to become idle, before that is worth a warning.
const IDLE_WAIT_MS: u64 = 5 * 60_000;

/// Warns of each stage that would wait for live replicas to end. Its first queued task stands for the
/// others, and for the stages with the same warning, such as further seeds.
fn warn_of_held_gpus(view: &mut v1::Run, state: &State, run: &Run) {
    let mut warnings = BTreeSet::new();
    for (name, _) in run.stages.iter().filter(|(_, progress)| progress.queued > 0) {
        let mut tasks = state.stage_tasks(&run.project, &run.name, name);
        let Some(task) = tasks.find(|task| task.state == TaskState::Queued) else { continue };
        let has_waited_long =
            task.queued_at.is_some_and(|at| state.clock.wall.since(at).0 >= IDLE_WAIT_MS);
        let held = held_gpus(state, &demand(state, task), run.definition_of(task));
        let Some(held) = held.filter(|it| !it.ends_when_idle || has_waited_long) else { continue };

        let key = task.key.to_string();
        let mut shown = view.stages.iter_mut().flat_map(|stage| &mut stage.tasks);
        if let Some(shown) = shown.find(|shown| shown.key == key)
            && warnings.insert(held.to_string())
        {
            let separator = if shown.warning.is_empty() { "" } else { "; " };
            shown.warning += &format!("{separator}{held}");
        }
    }
}

/// Returns a trial or a confirmation run, or `None` for the sweep task, which the stage stands for.
fn trial(
    state: &State,
    soft_state: &LeaderSoftState,
    tune: &Tune,
    trial_task: &Task,
) -> Option<v1::Task> {
    let summary = TrialSummary::from_task(trial_task, tune, state.clock.wall)?;
    let mut view = task(state, soft_state, trial_task);
    // `view.trial` is the trial's status, and stays empty for other tasks.
    summary.status.as_str().clone_into(&mut view.trial);
    if summary.status == TrialStatus::Failed {
        view.reason = summary.reason(tune);
    }
    Some(view)
}

/// Describes the rows of a select stage's task, if it has found any.
fn describe_selection(state: &State, task: &Task) -> Option<String> {
    task.result.selected_rows()?;
    let run = state.run(&task.key.project, task.key.run()?)?;
    let stage = run.stage_of(&task.key)?;
    Some(state.selection(run, stage, &stage.preparation.as_ref()?.input)?.to_string())
}

fn task(state: &State, soft_state: &LeaderSoftState, task: &Task) -> v1::Task {
    let attempts: Vec<v1::Attempt> = task
        .attempts
        .iter()
        .map(|task_attempt| attempt(state, soft_state, task, task_attempt))
        .collect();
    let last_attempt = task.attempts.last();

    let mut values = task.result.values.clone();
    let is_built_in = task.stage.as_ref().is_some_and(Preparation::is_stage_name);
    let [check_result, drift_json] = [Preparation::CHECKED_VALUE, Preparation::DRIFT_VALUE]
        .map(|key| is_built_in.then(|| values.remove(key)).flatten().unwrap_or_default());

    v1::Task {
        key: task.key.to_string(),
        exception: diagnosis::exception(task).unwrap_or_default(),
        label: task.label.clone(),
        state: task_state_label(state, task, last_attempt),
        cached: task.cached,
        cache_reason: task.cache_reason.to_string(),
        outputs: task
            .result
            .outputs
            .iter()
            .map(|(name, output)| v1::Output {
                name: name.clone(),
                kind: output.kind.clone(),
                root: output.root.to_string(),
                bytes: output.bytes,
                files: output.files,
                expired: None,
            })
            .collect(),
        metrics: task.result.metrics.clone(),
        values,
        check_result: describe_selection(state, task).unwrap_or(check_result),
        drift_json,
        content_key: task.content_key.map(|key| key.to_string()).unwrap_or_default(),
        reason: match (state.replaceable_tasks.get(&task.key), last_attempt) {
            (Some(lost), _) => format!(
                "{lost}; a new attempt will replace it when capacity is available, unless the node returns \
                 first"
            ),
            (None, Some(attempt)) if attempt.is_prefetched() => describe_prefetch_wait(attempt),
            (None, _) => {
                exclusive::describe_unreachable_attempt(state, soft_state.timeouts(), task)
                    .or_else(|| {
                        let note = deploy_notes::missing_evidence_note(state, task)?;
                        Some(format!("{}; {note}", task.reason))
                    })
                    .unwrap_or_else(|| task.reason.clone())
            }
        },
        started_ms: last_attempt.map_or(0, |attempt| started_at_ms(attempt, task.ended_at)),
        ended_ms: task.ended_at.map_or(0, |at| at.0),
        summary: task.result.summary.clone(),
        warning: diagnosis::hang_warning(task)
            .or_else(|| deploy_notes::rollback_note(state, task))
            .or_else(|| deploy_notes::rollout_warning(state, soft_state, task))
            .or_else(|| deploy_notes::replica_warning(state, soft_state, task))
            .or_else(|| {
                checkpoint_warning(state, soft_state, task, last_attempt?)
                    .or_else(|| describe_idle_devices(last_attempt?))
            })
            .unwrap_or_else(|| recorded_warnings(task)),
        logs: match last_attempt {
            None => LogState::None,
            Some(last_attempt) if last_attempt.workers.iter().all(|worker| worker.log.complete) => {
                LogState::Sealed
            }
            Some(last_attempt) if last_attempt.outcome.is_some() => LogState::Sealing,
            Some(_) => LogState::Live,
        }
        .into(),
        attempts,
        trial: String::new(),
        first_failure: diagnosis::first_failure(task),
        kept: super::kept_files::kept_files(state, task),
        is_uploading_kept: super::kept_files::is_uploading(state, task),
        starting_server: starting_server(soft_state, state, TimestampMs(wall_ms()), task),
        endpoint: deploy_notes::endpoint(state, task),
        reason_kind: reason_kind(task).map(String::from).unwrap_or_default(),
        cached_from: task
            .producing_attempt()
            .map(|attempt| attempt.to_string())
            .unwrap_or_default(),
        reads: None,
    }
}

fn reason_kind(task: &Task) -> Option<ReasonKind> {
    if awaits_approver(task) {
        Some(ReasonKind::AwaitsApprover)
    } else {
        FrozenText::ExitStatus.is_in(&task.reason).then_some(ReasonKind::ExitStatus)
    }
}

/// Joins the warnings about a task's inputs and its result.
fn recorded_warnings(task: &Task) -> String {
    let mut warnings: Vec<_> = task.inputs.iter().filter_map(|it| it.warning.as_deref()).collect();
    // The outputs of a matrix are parts of one input.
    warnings.sort_unstable();
    warnings.dedup();
    warnings.extend(Some(task.result.warning.as_str()).filter(|warning| !warning.is_empty()));
    warnings.join("; ")
}

/// Returns a warning about a running attempt's checkpoints, so that the user learns of the problem
/// before work is lost.
fn checkpoint_warning(
    state: &State,
    soft_state: &LeaderSoftState,
    task: &Task,
    attempt: &Attempt,
) -> Option<String> {
    if attempt.outcome.is_some() || state.checkpoint_part_count(&task.key, attempt) == 0 {
        return None;
    }

    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    let report = |rank| soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank });
    let reports: Option<Vec<WorkerReport>> =
        (0..attempt.workers.len() as u32).map(report).collect();
    checkpoints::checkpoint_warning(state, &key, attempt, &reports?)
}

/// Returns when the attempt started. A short attempt's start and end are reported together, so its
/// process's own duration is used.
fn started_at_ms(attempt: &Attempt, ended_at: Option<TimestampMs>) -> u64 {
    let reported_ms = attempt.started_at.map_or(0, |at| at.0);
    match (&attempt.exit, ended_at) {
        (Some(exit), Some(ended_at)) if reported_ms > 0 => {
            reported_ms.min(ended_at.0.saturating_sub(exit.ended_at.since(exit.started_at).0))
        }
        _ => reported_ms,
    }
}

/// Returns a one-word state for a task, refined by the status of its attempt.
fn task_state_label(state: &State, task: &Task, last_attempt: Option<&Attempt>) -> String {
    let (TaskState::Active, Some(attempt)) = (task.state, last_attempt) else {
        return task.state.as_str().to_owned();
    };

    let has_unreachable_node = attempt.workers.iter().any(|worker| {
        state.nodes.get(&worker.node).is_none_or(|node| node.liveness != Liveness::Ready)
    });
    if has_unreachable_node {
        TaskStatus::Unknown.into()
    } else if attempt.is_prefetched() {
        TaskStatus::Queued.into()
    } else if attempt.started_at.is_none() {
        TaskStatus::Starting.into()
    } else {
        TaskStatus::Running.into()
    }
}

/// Describes where a prefetched task is waiting. Such a task is already placed on a node, and takes
/// over the resources of its predecessor there.
fn describe_prefetch_wait(attempt: &Attempt) -> String {
    let node = attempt.workers.first().map(|worker| worker.node.to_string()).unwrap_or_default();
    let predecessor = attempt
        .predecessor
        .as_ref()
        .map(|predecessor| predecessor.task.to_string())
        .unwrap_or_default();
    format!("queued on node {node} behind {predecessor}")
}

fn attempt(
    state: &State,
    soft_state: &LeaderSoftState,
    task: &Task,
    attempt: &Attempt,
) -> v1::Attempt {
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    let reason = match &attempt.outcome {
        None => attempt.stop.as_ref().map(|stop| stop.reason.clone()).unwrap_or_default(),
        Some(Outcome::Succeeded) => String::new(),
        Some(Outcome::Ended { cause: Cause::Error, reason }) if is_replaced(task, attempt) => {
            format!("{reason}; replaced by a new attempt")
        }
        Some(Outcome::Ended { reason, .. }) => reason.clone(),
    };

    let is_unreachable = |worker: &Worker| {
        state.nodes.get(&worker.node).is_none_or(|node| node.liveness != Liveness::Ready)
    };
    let phase = match (&attempt.outcome, attempt.started_at) {
        (Some(_), _) => AttemptState::Finished,
        (None, _) if attempt.workers.iter().any(is_unreachable) => AttemptState::Unknown,
        (None, Some(_)) => AttemptState::Running,
        (None, None)
            if attempt.workers.iter().all(|worker| worker.phase == WorkerPhase::Placed) =>
        {
            AttemptState::Placed
        }
        (None, None) => AttemptState::Preparing,
    };

    let progress = attempt.checkpoints.as_deref();
    v1::Attempt {
        state: phase.into(),
        outcome: attempt.outcome.as_ref().map(|outcome| outcome.kind().into()).unwrap_or_default(),
        reason,
        workers: attempt
            .workers
            .iter()
            .enumerate()
            .map(|(rank, attempt_worker)| {
                let key = WorkerKey { attempt: key.clone(), rank: rank as u32 };
                worker(&key, attempt_worker, soft_state.worker_report(&key), attempt)
            })
            .collect(),
        placed_ms: attempt.placed_at.0,
        started_ms: started_at_ms(attempt, attempt.ended_at),
        ended_ms: attempt.ended_at.map_or(0, |at| at.0),
        released: attempt.is_released(),
        key: key.to_string(),
        from: progress.and_then(|progress| checkpoint(task, progress.resumed_from.as_ref()?)),
        saved: progress.and_then(|progress| checkpoint(task, progress.newest_complete.as_ref()?)),
        lost_ms: progress.and_then(|progress| Some(progress.lost_work?.0)),
    }
}

/// Returns whether the attempt ended because it was replaced while its node was lost. In that case,
/// the command that placed the replacement also requested the stop. An attempt's fencing token is
/// the log index of its placement.
fn is_replaced(task: &Task, attempt: &Attempt) -> bool {
    let stop_index = attempt.stop.as_ref().map(|stop| stop.index);
    let mut later_attempts = task.attempts.iter().filter(|later| later.number > attempt.number);
    later_attempts.any(|later| Some(later.fencing_token) == stop_index)
}

fn checkpoint(task: &Task, checkpoint: &CheckpointRef) -> Option<v1::Checkpoint> {
    let attempt = AttemptKey { task: task.key.clone(), number: checkpoint.attempt };
    Some(v1::Checkpoint {
        attempt: attempt.to_string(),
        step: checkpoint.step.clone(),
        saved_ms: checkpoint.saved_at.0,
    })
}

fn worker(
    key: &WorkerKey,
    worker: &Worker,
    report: Option<WorkerReport>,
    attempt: &Attempt,
) -> v1::Worker {
    // A gang's attempt stores only the decisive worker's exit status, so take each worker's own
    // from its agent's last report.
    let reported_exit = report.as_ref().and_then(|report| report.exit.as_ref());
    let stored_exit = if attempt.workers.len() == 1 { attempt.exit.as_ref() } else { None };

    let phase = match report.as_ref().and_then(|report| Phase::try_from(report.phase).ok()) {
        Some(Phase::Preparing) => WorkerStatus::Preparing,
        Some(Phase::Publishing) => WorkerStatus::Publishing,
        _ => match worker.phase {
            WorkerPhase::Placed => WorkerStatus::Placed,
            WorkerPhase::Prepared => WorkerStatus::Prepared,
            WorkerPhase::Running => WorkerStatus::Running,
            WorkerPhase::Finished => WorkerStatus::Finished,
            WorkerPhase::Released => WorkerStatus::Released,
        },
    };

    v1::Worker {
        key: key.to_string(),
        node: worker.node.to_string(),
        devices: worker.devices.clone(),
        share_thousandths: worker.gpu_share,
        // A wedged worker is one that cannot be killed.
        phase: if worker.wedged.is_some() { WorkerStatus::Wedged } else { phase }.into(),
        exit_code: reported_exit
            .map_or_else(|| stored_exit.and_then(|exit| exit.code), |exit| exit.code),
        signal: reported_exit
            .map_or_else(|| stored_exit.and_then(|exit| exit.signal), |exit| exit.signal),
        oom: reported_exit
            .map_or_else(|| stored_exit.is_some_and(|exit| exit.oom), |exit| exit.oom),
        memory_peak_bytes: reported_exit.map_or_else(
            || stored_exit.map_or(0, |exit| exit.memory_peak.0),
            |exit| exit.memory_peak_bytes,
        ),
        cpu_ms: reported_exit
            .map_or_else(|| stored_exit.map_or(0, |exit| exit.cpu.0), |exit| exit.cpu_ms),
        log_bytes: report
            .as_ref()
            .map_or(worker.log.sealed_to, |report| report.log_end.max(worker.log.sealed_to)),
        log_sealed_bytes: worker.log.sealed_to,
        download: report
            .as_ref()
            .filter(|report| report.phase() == Phase::Preparing && attempt.outcome.is_none())
            .and_then(|report| report.download),
        detail: worker
            .wedged
            .clone()
            .or_else(|| report.map(|report| report.detail))
            .unwrap_or_default(),
        port: u32::from(worker.port),
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{RankError, TaskResult};
    use runyard_state::{Command, LoseAttempt, SetLiveness};
    use runyard_test_state::StateFixture;
    use runyard_types::ExitReport;

    use super::*;

    #[test]
    fn short_attempt_duration_matches_process_runtime() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: 'true' } }\n");
        env.queue("t-1/a", Vec::new());
        let key = env.place("t-1/a", &["n1"]);
        let mut attempt = env.state.attempt(&key).expect("it was placed").1.clone();
        let reported_at = TimestampMs(10_000);
        attempt.started_at = Some(reported_at);
        let (started_at, ended_at) = (TimestampMs(500), TimestampMs(550));
        attempt.exit = Some(ExitReport { started_at, ended_at, ..ExitReport::default() });
        assert_eq!(
            started_at_ms(&attempt, Some(reported_at)),
            9_950,
            "start and end were heard together"
        );
        assert_eq!(started_at_ms(&attempt, Some(TimestampMs(20_000))), 10_000);
        assert_eq!(started_at_ms(&attempt, None), 10_000, "it runs");
    }

    #[test]
    fn f27_attempt_reason_distinguishes_superseded_from_retried() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.node("n2", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: 'true' } }\n");
        env.queue("t-1/a", Vec::new());
        let reason = |env: &StateFixture, key: &AttemptKey| {
            let (task, own) = env.state.attempt(key).expect("it was placed");
            attempt(&env.state, &LeaderSoftState::new(), task, own).reason
        };
        let lost = env.place("t-1/a", &["n1"]);
        for liveness in [Liveness::Unreachable, Liveness::Lost] {
            let node = "n1".parse().expect("a name");
            env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
        }
        let lose = LoseAttempt { attempt: lost.clone(), reason: "n1 was lost".into() };
        env.ok(Command::LoseAttempt(lose));
        let next = env.place("t-1/a", &["n2"]);
        assert_eq!(reason(&env, &lost), "n1 was lost; replaced by a new attempt");

        let broken = Outcome::Ended { cause: Cause::Error, reason: "it broke".into() };
        env.finish(next.clone(), broken, 0, Default::default());
        env.pass(600_000);
        env.place("t-1/a", &["n2"]);
        assert_eq!(reason(&env, &next), "it broke");
    }

    /// Submits a matrix `a` of five tasks, and a stage that needs it. Queues the matrix.
    fn matrix_fixture(fail_fast: bool) -> StateFixture {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(&format!(
            "version: 3\nname: t\nstages:\n  b: {{ run: x, needs: a }}\n  \
             a: {{ run: x, matrix: {{ axes: {{ n: [0, 1, 2, 3, 4] }}, fail-fast: {fail_fast} }} }}\n"
        ));
        (0..5).for_each(|index| env.queue(&format!("t-1/a[{index}]"), Vec::new()));
        env
    }

    fn raise(env: &mut StateFixture, key: &str, exception: &str) {
        let attempt = env.place(key, &["n1"]);
        let lines = vec!["  File \"a.py\", line 1".to_owned(), exception.to_owned()];
        let rank_error = Some(Box::new(RankError { rank: None, lines }));
        let outcome = Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
        env.finish(attempt, outcome, 0, TaskResult { rank_error, ..Default::default() });
    }

    fn only_run(env: &StateFixture) -> v1::Run {
        run(&env.state, &LeaderSoftState::new(), env.state.runs.values().next().expect("a run"))
    }

    #[test]
    fn tasks_with_different_exceptions_are_different_causes_and_come_before_waits() {
        let mut env = matrix_fixture(false);
        raise(&mut env, "t-1/a[0]", "KeyError: 'age'");
        raise(&mut env, "t-1/a[1]", "ValueError: empty");
        raise(&mut env, "t-1/a[2]", "KeyError: 'age'");
        let describe =
            |it: &v1::TaskGroup| format!("{} {} +{} {}", it.kind, it.target, it.alike, it.cause);
        let groups: Vec<String> = only_run(&env).task_groups.iter().map(describe).collect();
        let expected = [
            "failure t-1/a[0] +1 KeyError: 'age'",
            "failure t-1/a[1] +0 ValueError: empty",
            "wait t-1/a[3] +1 ",
        ];
        assert_eq!(groups, expected);
    }

    #[test]
    fn tasks_are_counted_by_state_with_failures_first() {
        let mut env = matrix_fixture(true);
        raise(&mut env, "t-1/a[2]", "KeyError: 'age'");
        let stage = only_run(&env).stages.into_iter().find(|it| it.name == "a").expect("a");
        let counts: Vec<_> =
            stage.task_counts.iter().map(|it| (it.state.as_str(), it.tasks)).collect();
        assert_eq!(counts, [("failed", 1), ("cancelled", 4)]);
    }
}
