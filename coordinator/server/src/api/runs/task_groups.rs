//! Picks and groups the tasks that explain a run, for `runyard why RUN` and the run's page.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_proto::v1::{self, TaskCount, TaskGroup};
use runyard_state::entity::Run;
use runyard_types::states::{ApprovalState, ReasonKind, RunState, TaskStatus};

fn has_failed(state: &str) -> bool {
    TaskStatus::parse(state).is_some_and(TaskStatus::is_failure)
}

fn is_final(state: &str) -> bool {
    TaskStatus::parse(state).is_some_and(TaskStatus::is_final)
}

/// Counts tasks by state: failures first, then the most frequent.
pub(super) fn count_by_state(tasks: &[v1::Task]) -> Vec<TaskCount> {
    let mut counts = BTreeMap::<&str, u32>::new();
    for task in tasks {
        let state = if task.trial.is_empty() { &task.state } else { &task.trial };
        *counts.entry(state.as_str()).or_default() += 1;
    }

    let mut counts: Vec<TaskCount> =
        counts.into_iter().map(|(state, tasks)| TaskCount { state: state.into(), tasks }).collect();
    counts.sort_by_key(|count| (!has_failed(&count.state), Reverse(count.tasks)));
    counts
}

/// Returns the failures, the waits, the work in progress and the warnings of `view`, which shows `run`.
pub(super) fn group_tasks(view: &v1::Run, run: &Run) -> Vec<TaskGroup> {
    let mut groups = Vec::new();
    if run.state != RunState::Succeeded {
        groups.extend(failures(view, run));
    }
    if !run.state.is_final() && view.waiting_for.is_empty() {
        groups.extend(activity(view));
    }

    for stage in &view.stages {
        let warned = stage.tasks.iter().filter(|task| !task.warning.is_empty());
        for (task, alike) in group_by(warned, |task| task.warning.as_str()) {
            let cause = task.warning.clone();
            groups.push(TaskGroup { cause, ..new_group("warning", stage, task, alike) });
        }
    }
    groups
}

/// Returns the earliest failure first, since later ones are often its consequences.
fn failures(view: &v1::Run, run: &Run) -> Vec<TaskGroup> {
    let mut groups = Vec::new();
    for stage in &view.stages {
        // A baseline's evaluation does not fail the run. Its gate does, and names the remedies.
        let is_baseline = run.pipeline.stage(stage.name.as_str()).is_none();
        // Neither does a trial.
        if stage.sweep.is_some() {
            if has_failed(&stage.state) {
                let ended_ms = stage.tasks.iter().map(|task| task.ended_ms).max().unwrap_or(0);
                let group = TaskGroup {
                    kind: "failure".into(),
                    stage: stage.name.clone(),
                    target: format!("{}/{}", view.name, stage.name),
                    alike: 0,
                    cause: stage.reason.clone(),
                };
                groups.push(((is_baseline, ended_ms), group));
            }
            continue;
        }

        let mut failed: Vec<_> = stage.tasks.iter().filter(|it| has_failed(&it.state)).collect();
        failed.sort_by_key(|task| task.ended_ms);
        for (task, alike) in group_by(failed, |task| (&task.state, &task.reason, &task.exception)) {
            // A timeout or a lack of memory explains more than the exception that it provoked.
            let has_raised =
                task.reason_kind == ReasonKind::ExitStatus && !task.exception.is_empty();
            let cause = if has_raised { task.exception.clone() } else { task.reason.clone() };
            let group = TaskGroup { cause, ..new_group("failure", stage, task, alike) };
            groups.push(((is_baseline, task.ended_ms), group));
        }
    }
    groups.sort_by_key(|(order, _)| *order);
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Returns what an unfinished run waits for and does, with the problems first. A task that only waits
/// for other stages or for an approver is left out.
fn activity(view: &v1::Run) -> Vec<TaskGroup> {
    let unfinished_stages = || view.stages.iter().filter(|stage| !is_final(&stage.state));
    let unfinished_names: BTreeSet<&String> = unfinished_stages().map(|it| &it.name).collect();

    let mut groups = Vec::new();
    for stage in unfinished_stages() {
        let is_ready = !stage.needs.iter().any(|need| unfinished_names.contains(need))
            && stage
                .approval
                .as_ref()
                .is_none_or(|approval| approval.state != ApprovalState::Waiting);
        let order_and_kind = |task: &v1::Task| match TaskStatus::parse(&task.state)? {
            _ if task.reason_kind == ReasonKind::AwaitsApprover => None,
            TaskStatus::Unknown => Some((0, "wait")),
            TaskStatus::Queued => Some((1, "wait")),
            TaskStatus::Starting => Some((2, "wait")),
            TaskStatus::Running if task.starting_server.is_some() => Some((2, "wait")),
            TaskStatus::Running => Some((3, "progress")),
            TaskStatus::Waiting => is_ready.then_some((4, "progress")),
            TaskStatus::Succeeded
            | TaskStatus::Failed
            | TaskStatus::Error
            | TaskStatus::Cancelled
            | TaskStatus::Skipped => None,
        };

        // A stage's tasks request the same resources, so little else can set them apart.
        let tasks = stage.tasks.iter().filter(|task| order_and_kind(task).is_some());
        let grouped = group_by(tasks, |task| {
            let detail: Vec<&str> = match task.attempts.last() {
                Some(attempt) if task.state == TaskStatus::Unknown => {
                    attempt.workers.iter().map(|worker| worker.node.as_str()).collect()
                }
                Some(attempt) if !attempt.outcome.is_empty() => vec![task.reason.as_str()],
                Some(_) | None => Vec::new(),
            };
            (order_and_kind(task), task.attempts.is_empty(), detail)
        });
        for (task, alike) in grouped {
            let Some((order, kind)) = order_and_kind(task) else { continue };
            groups.push((order, new_group(kind, stage, task, alike)));
        }
    }
    groups.sort_by_key(|(order, _)| *order);
    groups.into_iter().map(|(_, group)| group).collect()
}

/// Returns the first task with each key, and the number of others, in the order of `tasks`.
fn group_by<'a, K: Ord>(
    tasks: impl IntoIterator<Item = &'a v1::Task>,
    key_of: impl Fn(&'a v1::Task) -> K,
) -> Vec<(&'a v1::Task, u32)> {
    let mut groups = BTreeMap::<K, (usize, &v1::Task, u32)>::new();
    for (index, task) in tasks.into_iter().enumerate() {
        groups.entry(key_of(task)).and_modify(|group| group.2 += 1).or_insert((index, task, 0));
    }

    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|(index, ..)| *index);
    groups.into_iter().map(|(_, task, alike)| (task, alike)).collect()
}

fn new_group(kind: &str, stage: &v1::Stage, first: &v1::Task, alike: u32) -> TaskGroup {
    let (stage, target) = (stage.name.clone(), first.key.clone());
    TaskGroup { kind: kind.into(), stage, target, alike, cause: String::new() }
}
