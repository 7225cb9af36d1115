//! Converts the task queue into scheduler demands.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use runyard_pipeline::Stage;
use runyard_scheduler::Demand;
use runyard_state::entity::{ResolvedSource, Task};
use runyard_state::{State, needs_new_agent};
use runyard_types::{DurationMs, Parent, STAGE_GRACE, TaskKey};

use super::failed_placements::failed_placements;
use crate::forks::is_fork_task;
use crate::permissions::check_owner_may_submit;

/// Maximum number of tasks considered in one pass. Considering more would only delay the result.
const DEMANDS_MAX: usize = 4_096;
/// Allowance for preparing a task's environment and inputs, because its timeout starts only once it
/// runs.
const BEGINS_MS: u64 = 60_000;

/// Assumed duration of a stage that has no timeout and has not run before.
///
/// This is a compromise. A stage that takes longer loses work when its node closes, but keeping all
/// such stages away would idle the fleet long before its maintenance.
const UNKNOWN_MS: u64 = 3_600_000;
/// Number of a pipeline's recent runs that are used to estimate a stage's duration.
const RUNS_MAX: usize = 8;

/// The tasks that may be placed now.
#[derive(Debug, Default)]
pub(crate) struct DemandQueue {
    /// The demands, most urgent first.
    pub(crate) list: Vec<Demand>,
    /// Time until the next delayed task may be placed.
    pub(crate) next: Option<Duration>,
    /// Whether some tasks were omitted because of a limit.
    pub(crate) cut: bool,
}

/// A placeable task, with the number of tasks of its stage that are considered before it.
type ReadyTask<'a> = (usize, &'a Arc<Task>);

/// Returns the tasks that may be placed at `now`, at most `of_stage_max` per stage. A stage's tasks
/// are usually alike, so the result for the first ones applies to the rest.
pub(crate) fn demands(state: &State, now: DurationMs, of_stage_max: usize) -> DemandQueue {
    gather(state, now, of_stage_max, None)
}

/// Returns the whole queue as one pass would consider it, always including `task` if it may be
/// placed now.
pub fn queue_including_task(state: &State, now: DurationMs, task: &TaskKey) -> Vec<Demand> {
    gather(state, now, usize::MAX, Some(task)).list
}

fn gather(
    state: &State,
    now: DurationMs,
    of_stage_max: usize,
    wanted: Option<&TaskKey>,
) -> DemandQueue {
    let mut found = DemandQueue::default();
    let mut next: Option<u64> = None;
    let mut ready: Vec<ReadyTask<'_>> = Vec::new();
    let mut first = state.queued.first().cloned();
    while let Some(key) = first {
        let mut taken = 0;
        let mut left = if owner_may_run_tasks(state, &key) {
            remaining_parallelism(state, &key)
        } else {
            Some(0)
        };
        let last = TaskKey { index: Some(u32::MAX), ..key.clone() };
        for key in state.queued.range(key..=last.clone()) {
            if taken >= of_stage_max {
                found.cut = true;
                break;
            }
            let Some(task) = state.tasks.get(key) else { continue };
            if task.not_before > now {
                let wait = task.not_before.0 - now.0;
                next = Some(next.map_or(wait, |other| other.min(wait)));
                continue;
            }
            if !task.attempts.is_empty() && !state.has_no_blocking_attempt(task) {
                continue;
            }
            match &mut left {
                Some(0) => break,
                Some(left) => *left -= 1,
                None => {}
            }
            ready.push((taken, task));
            taken += 1;
        }
        first = state.queued.range((Bound::Excluded(last), Bound::Unbounded)).next().cloned();
    }
    // Add tasks whose attempt is lost. They count as running until a replacement is placed.
    let lost = state.replaceable.keys().filter_map(|key| state.tasks.get(key));
    let lost = lost.filter(|task| {
        state.has_no_blocking_attempt(task) && owner_may_run_tasks(state, &task.key)
    });
    ready.extend(lost.map(|task| (0, task)));
    ready.sort_by_key(urgency);
    if ready.len() > DEMANDS_MAX {
        found.cut = true;
        ready = share(ready, DEMANDS_MAX, now, wanted);
    }
    found.list = ready.into_iter().map(|(_, task)| demand(state, task)).collect();
    // Set durations only when they matter, because the scheduler cannot treat tasks with different
    // durations as identical.
    if state.nodes.values().any(|node| node.until.is_some()) {
        for demand in &mut found.list {
            demand.lasts_ms = stage_of(state, &demand.key).and_then(lasts_ms);
        }
    }
    if !state.maintenance.is_empty() {
        for demand in &mut found.list {
            demand.expected_ms = expected_ms(state, &demand.key);
        }
    }
    if !state.rooms.is_empty() {
        for demand in &mut found.list {
            let Some(room) = state.rooms.get(&demand.key) else { continue };
            demand.promised.clone_from(&room.nodes);
            demand.is_made_room = state.is_preemption_in_progress(room);
        }
    }
    found.next = next.map(Duration::from_millis);
    found
}

fn urgency((_, task): &ReadyTask<'_>) -> impl Ord + use<> {
    (std::cmp::Reverse(task.priority), task.queued_at)
}

/// Selects `most` tasks from `ready`, which is sorted by urgency.
///
/// Half of the slots go to the most urgent tasks, and the rest to the first tasks of the other
/// stages, so that no stage starves behind tasks that do not fit. If there are more stages than
/// slots, they take turns. `wanted` is always included.
fn share<'a>(
    mut ready: Vec<ReadyTask<'a>>,
    most: usize,
    now: DurationMs,
    wanted: Option<&TaskKey>,
) -> Vec<ReadyTask<'a>> {
    let mut rest = ready.split_off(most / 2);
    let places = most - ready.len();
    rest.sort_by_key(|(before, _)| *before);
    let firsts = rest.partition_point(|(before, _)| *before == 0);
    if firsts > places {
        // Rotate by one position per millisecond. Passes are frequent enough that no stage is
        // skipped.
        rest[..firsts].rotate_left((now.0 % firsts as u64) as usize);
    }
    if let Some(at) = rest.iter().position(|(_, task)| Some(&task.key) == wanted) {
        rest[..=at].rotate_right(1);
    }
    ready.extend(rest.into_iter().take(places));
    ready.sort_by_key(urgency);
    ready
}

/// Returns whether the owner of the task's run may still run tasks. Replicas do not depend on who
/// deployed them.
pub(super) fn owner_may_run_tasks(state: &State, key: &TaskKey) -> bool {
    let run = key.run().and_then(|run| state.run(&key.project, run));
    run.is_none_or(|run| check_owner_may_submit(state, run).is_ok())
}

/// Returns how many more of the stage's tasks its parallelism limit allows to run, or `None` if
/// there is no limit.
fn remaining_parallelism(state: &State, key: &TaskKey) -> Option<u32> {
    let Parent::Stage { run, .. } = &key.parent else { return None };
    let task = state.tasks.get(key)?;
    let run = state.run(&key.project, run)?;
    let max = run.pipeline.stage(task.stage.as_ref()?.as_str())?.matrix.as_ref()?.max_parallel?;
    Some(max.saturating_sub(active_stage_task_count(state, key)))
}

fn active_stage_task_count(state: &State, key: &TaskKey) -> u32 {
    let Parent::Stage { run, stage } = &key.parent else { return 0 };
    let progress = state.run(&key.project, run).and_then(|run| run.stages.get(stage));
    progress.map_or(0, |progress| progress.active)
}

/// Returns what the task needs from a node.
pub fn demand(state: &State, task: &Task) -> Demand {
    let mounts = task.inputs.iter().filter_map(|input| match &input.source {
        ResolvedSource::Mount { path, .. } => Some(path.clone()),
        ResolvedSource::Tree(_) | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => None,
    });
    let mut resources = task.resources.clone();
    // An image that was resolved for one architecture restricts the task to that architecture.
    if let Some(arch) = task.inputs.iter().find_map(|input| input.arch) {
        resources.constrain(|constraints| constraints.arch = constraints.arch.or(Some(arch)));
    }
    Demand {
        priority: task.priority,
        since_ms: task.queued_at.map_or(0, |at| at.0),
        nodes: task.nodes,
        network: task.network.clone(),
        mounts: mounts.collect(),
        container: task.image().is_some(),
        fork: is_fork_task(state, &task.key),
        needs_new_agent: needs_new_agent(state, task),
        avoid: failed_placements(task),
        ..Demand::new(task.key.clone(), resources)
    }
}

/// Returns the longest time that a task can take until it is killed, or `None` if the stage has no
/// timeout.
pub fn lasts_ms(stage: &Stage) -> Option<u64> {
    stage.timeout.map(|timeout| timeout.0.saturating_add(STAGE_GRACE.0).saturating_add(BEGINS_MS))
}

/// Estimates a task's duration. Returns 0 for tasks that can be evicted at any time, such as
/// replicas and stages that save checkpoints.
fn expected_ms(state: &State, key: &TaskKey) -> u64 {
    let Some(stage) = stage_of(state, key).filter(|stage| stage.checkpoint.is_none()) else {
        return 0;
    };
    lasts_ms(stage).or_else(|| took_ms(state, key)).unwrap_or(UNKNOWN_MS)
}

/// Returns the longest recent duration of the task's stage, from this run or the newest run in
/// which the stage had a result.
fn took_ms(state: &State, key: &TaskKey) -> Option<u64> {
    let Parent::Stage { run, stage } = &key.parent else { return None };
    let runs = state.runs.range(..=(key.project.clone(), run.clone())).rev();
    let runs = runs.take_while(|((project, other), _)| {
        *project == key.project && other.pipeline == run.pipeline
    });
    let mut took = runs.take(RUNS_MAX).filter_map(|(_, run)| {
        let progress = run.stages.get(stage)?;
        progress.took_ms.iter().copied().max()
    });
    took.next()
}

fn stage_of<'a>(state: &'a State, key: &TaskKey) -> Option<&'a Stage> {
    // A reference task is defined by another stage than the one in its key.
    let stage = state.tasks.get(key)?.stage.as_ref()?;
    state.run(&key.project, key.run()?)?.pipeline.stage(stage.as_str())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn oversized_queue_keeps_most_urgent_stages_and_rotates_the_rest() {
        const MOST: usize = 8;
        let mut env = StateFixture::new();
        let stages: String = (10..30).map(|n| format!("  s{n}: {{ run: x }}\n")).collect();
        env.submit(&format!("version: 1\nname: many\nstages:\n{stages}"));
        for number in 10..30 {
            env.queue(&format!("many-1/s{number}"), Vec::new());
        }
        let all: Vec<ReadyTask<'_>> = env.state.tasks.values().map(|task| (0, task)).collect();
        let at = |ms, wanted: Option<&TaskKey>| {
            let taken = share(all.clone(), MOST, DurationMs(ms), wanted);
            assert!(taken.len() == MOST && taken.is_sorted_by_key(urgency), "{taken:?}");
            taken.into_iter().map(|(_, task)| task.key.clone()).collect::<Vec<_>>()
        };
        let mut seen = BTreeSet::new();
        for ms in (0..20).step_by(MOST / 2) {
            let taken = at(ms, None);
            assert!(all[..MOST / 2].iter().all(|(_, task)| taken.contains(&task.key)), "{taken:?}");
            seen.extend(taken);
        }
        assert_eq!(seen.len(), all.len());
        for (_, task) in &all {
            assert!(at(0, Some(&task.key)).contains(&task.key), "{} is asked about", task.key);
        }
    }
}
