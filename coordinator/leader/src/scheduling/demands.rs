//! Converts the task queue into scheduler demands: what each task needs in order to be placed.
//!
//! A waiting task may *lend* its reserved resources to preemptible attempts, its *borrowers*.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use runyard_pipeline::{Pipeline, Source, Stage};
use runyard_scheduler::{Demand, PreemptionBehavior, time_limit_ms};
use runyard_state::entity::{ReleaseVersion, ResolvedSource, Task, TaskState};
use runyard_state::{State, is_trial};
use runyard_types::{
    DurationMs, NodeName, PROTECTS_CACHES_LABEL, Parent, ProjectName, RunName, TaskKey,
};

use super::end_times::{RequiredTime, add_required_time, replica_time_ms};
use super::failed_placements::{failed_placements, hung_nodes};
use crate::forks::{is_fork_task, is_unapproved_fork_task};
use crate::permissions::check_owner_may_submit;
use crate::shell::awaits_changes;

/// Maximum number of tasks considered in one pass. Considering more would only delay the result.
const DEMANDS_MAX: usize = 4_096;

/// Assumed duration of a stage that has no timeout and has not run before.
///
/// This is a compromise. A stage that takes longer loses work when its node closes, but keeping all
/// such stages away would idle the fleet long before its maintenance.
const ASSUMED_DURATION_MS: u64 = 3_600_000;
/// Number of a pipeline's recent runs that are used to estimate a stage's duration.
const RUNS_MAX: usize = 8;
/// How often a shell that waits for its changed files is considered again.
const CHANGES_POLL_MS: u64 = 1_000;

/// The first release whose agents read `examples:` as the cache key says. Older ones refuse such a task.
const FIRST_WITH_READER: ReleaseVersion = ReleaseVersion(0, 7, 0);

/// The tasks that may be placed now.
#[derive(Debug, Default)]
pub(crate) struct DemandQueue {
    /// The demands, most urgent first.
    pub(crate) demands: Vec<Demand>,
    /// Time until the next delayed task may be placed.
    pub(crate) next_ready_in: Option<Duration>,
    /// Whether some tasks were omitted because of a limit.
    pub(crate) is_truncated: bool,
}

/// A placeable task, with the number of tasks of its stage that are considered before it.
type ReadyTask<'a> = (usize, &'a Arc<Task>);

/// Returns the tasks that may be placed at `now`, at most `per_stage_max` per stage. A stage's tasks
/// are usually alike, so the result for the first ones applies to the rest.
pub(crate) fn ready_demands(state: &State, now: DurationMs, per_stage_max: usize) -> DemandQueue {
    demands_including(state, now, per_stage_max, &[])
}

/// Returns the tasks that may be placed at `now`. No limit omits the `required` ones among them.
pub(super) fn demands_including(
    state: &State,
    now: DurationMs,
    per_stage_max: usize,
    required: &[&TaskKey],
) -> DemandQueue {
    collect_demands(state, now, per_stage_max, DEMANDS_MAX, required)
}

/// Returns all tasks that may be placed at `now`, however many they are.
pub(super) fn whole_queue(state: &State, now: DurationMs) -> Vec<Demand> {
    collect_demands(state, now, usize::MAX, usize::MAX, &[]).demands
}

/// Returns the whole queue as one pass would consider it, always including `task` if it may be
/// placed now.
pub fn queue_including_task(state: &State, now: DurationMs, task: &TaskKey) -> Vec<Demand> {
    demands_including(state, now, usize::MAX, &[task]).demands
}

fn collect_demands(
    state: &State,
    now: DurationMs,
    per_stage_max: usize,
    limit: usize,
    required: &[&TaskKey],
) -> DemandQueue {
    let mut queue = DemandQueue::default();
    let mut next_ready_ms: Option<u64> = None;
    let mut ready: Vec<ReadyTask<'_>> = Vec::new();

    let mut stage_start = state.queued_tasks.first().cloned();
    while let Some(key) = stage_start {
        let mut stage_count = 0;
        let mut free_slots = if owner_may_run_tasks(state, &key) {
            remaining_parallelism(state, &key)
        } else {
            Some(0)
        };
        let stage_end = TaskKey { index: Some(u32::MAX), ..key.clone() };
        for key in state.queued_tasks.range(key..=stage_end.clone()) {
            if stage_count >= per_stage_max {
                queue.is_truncated = true;
                if !required.iter().any(|required_key| (key..=&stage_end).contains(required_key)) {
                    break;
                }
                if !required.contains(&key) {
                    continue;
                }
            }

            let Some(task) = state.tasks.get(key) else { continue };
            if task.not_before > now {
                let wait_ms = task.not_before.0 - now.0;
                next_ready_ms =
                    Some(next_ready_ms.map_or(wait_ms, |earliest_ms| earliest_ms.min(wait_ms)));
                continue;
            }
            if !task.attempts.is_empty() && !state.has_no_blocking_attempt(task)
                || state.publish_obstacle(key).is_some()
            {
                continue;
            }
            if awaits_changes(state, task) {
                next_ready_ms = Some(next_ready_ms.unwrap_or(u64::MAX).min(CHANGES_POLL_MS));
                continue;
            }

            match &mut free_slots {
                Some(0) => break,
                Some(free_slots) => *free_slots -= 1,
                None => {}
            }
            ready.push((stage_count, task));
            stage_count += 1;
        }
        stage_start = state
            .queued_tasks
            .range((Bound::Excluded(stage_end), Bound::Unbounded))
            .next()
            .cloned();
    }

    // Add tasks whose attempt is lost. They count as running until a replacement is placed.
    let lost = state.replaceable_tasks.keys().filter_map(|key| state.tasks.get(key));
    let lost = lost.filter(|task| {
        state.has_no_blocking_attempt(task)
            && state.publish_obstacle(&task.key).is_none()
            && owner_may_run_tasks(state, &task.key)
    });
    ready.extend(lost.map(|task| (0, task)));

    ready.sort_by_key(urgency);
    if ready.len() > limit {
        queue.is_truncated = true;
        ready = select_fairly(alternate_owners(state, ready), limit, now, required);
    }

    queue.demands = ready.iter().map(|(_, task)| demand(state, task)).collect();
    for (demand, (_, task)) in queue.demands.iter_mut().zip(ready) {
        let (blamed, until) = hung_nodes(task, state.nodes.size());
        if !blamed.is_empty() && until > now {
            // `None` avoids the whole node instead of one device.
            demand.avoid.extend(blamed.into_iter().map(|node| (node, None)));
            next_ready_ms = Some(next_ready_ms.unwrap_or(u64::MAX).min(until.0 - now.0));
        }
    }

    // Set durations only when they matter, because the scheduler cannot treat tasks with different
    // durations as identical.
    if state.nodes.values().any(|node| node.ends_at.is_some()) {
        for demand in &mut queue.demands {
            add_required_time(state, demand);
        }
    }
    if !state.maintenance.is_empty() {
        for demand in &mut queue.demands {
            demand.expected_duration_ms = expected_ms(state, &demand.key);
        }
    }
    if !state.preemption_reservations.is_empty() {
        for demand in &mut queue.demands {
            let Some(reservation) = state.preemption_reservations.get(&demand.key) else {
                continue;
            };
            demand.promised_nodes.clone_from(&reservation.nodes);
            demand.is_awaiting_preemption = state.is_preemption_in_progress(reservation);
            demand.has_borrowers = !reservation.borrowers.is_empty();
        }
    }

    queue.next_ready_in = next_ready_ms.map(Duration::from_millis);
    queue
}

fn urgency((_, task): &ReadyTask<'_>) -> impl Ord + use<> {
    (std::cmp::Reverse(task.priority), task.queued_at)
}

/// Reorders `ready` so that every user's most urgent task comes before anybody's second, and so on.
/// A limit on the queue then cannot hide one user behind another's backlog.
fn alternate_owners<'a>(state: &State, ready: Vec<ReadyTask<'a>>) -> Vec<ReadyTask<'a>> {
    let mut counts = BTreeMap::new();
    let mut numbered = Vec::with_capacity(ready.len());
    let is_same_run = |a: &TaskKey, b: &TaskKey| a.project == b.project && a.run() == b.run();
    for tasks in ready.chunk_by(|(_, a), (_, b)| is_same_run(&a.key, &b.key)) {
        let (_, first_task) = tasks[0];
        let count: &mut usize = counts.entry(state.usage_account(&first_task.key)).or_default();
        numbered.extend((*count..).zip(tasks.iter().copied()));
        *count += tasks.len();
    }

    numbered.sort_by_key(|&(number, _)| number);
    numbered.into_iter().map(|(_, task)| task).collect()
}

/// Selects `limit` tasks from `ready`, and sorts them by urgency.
///
/// Half of the slots go to the first tasks of `ready`, and the rest to the first tasks of the other
/// stages, so that no stage starves behind tasks that do not fit. If there are more stages than
/// slots, they take turns. The `required` tasks are always included.
fn select_fairly<'a>(
    mut ready: Vec<ReadyTask<'a>>,
    limit: usize,
    now: DurationMs,
    required: &[&TaskKey],
) -> Vec<ReadyTask<'a>> {
    let mut rest = ready.split_off(limit / 2);
    let slots = limit - ready.len();
    rest.sort_by_key(|(position, _)| *position);
    let stage_heads = rest.partition_point(|(position, _)| *position == 0);
    if stage_heads > slots {
        // Rotate by one position per millisecond. Passes are frequent enough that no stage is
        // skipped.
        rest[..stage_heads].rotate_left((now.0 % stage_heads as u64) as usize);
    }

    for key in required {
        if let Some(index) = rest.iter().position(|(_, task)| task.key == **key) {
            rest[..=index].rotate_right(1);
        }
    }

    ready.extend(rest.into_iter().take(slots));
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
    let max = run.definition_of(task)?.matrix.as_ref()?.max_parallel?;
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
    if is_unapproved_fork_task(state, &task.key) {
        let (key, values) = (PROTECTS_CACHES_LABEL.to_owned(), ["true".to_owned()].into());
        resources.constrain(|constraints| _ = constraints.labels.insert(key, values));
    }

    let stage = stage_of(state, &task.key);
    let mut avoid = failed_placements(task);
    if stage.is_some_and(|stage| stage.examples.is_some()) {
        let old = state.nodes.values().filter(|node| node.has_agent_before(FIRST_WITH_READER));
        avoid.extend(old.map(|node| (node.name.clone(), None)));
    }
    let (_, owner) = state.usage_account(&task.key);
    Demand {
        priority: task.queue_class(),
        owner,
        owner_priority: task.priority,
        time_limit_ms: stage.and_then(max_duration_ms),
        on_preemption: stage.map_or(PreemptionBehavior::Forbidden, preemption_behavior),
        is_trial: is_trial(state, task),
        // The replacement of a lost attempt is not queued, and so cannot preempt.
        lends_reservation: task.state == TaskState::Queued,
        ready_since_ms: task.queued_at.map_or(0, |queued_at| queued_at.0),
        nodes: task.nodes,
        network: task.network.as_deref().map(str::to_owned),
        mounts: mounts.collect(),
        needs_container: task.image().is_some(),
        is_fork: is_fork_task(state, &task.key),
        avoid,
        sibling_replicas: sibling_replicas(state, &task.key),
        max_duration_ms: if task.key.run().is_none() { replica_time_ms(&resources) } else { None },
        ..Demand::new(task.key.clone(), resources)
    }
}

/// Returns what a task of a stage that is not submitted yet would need from a node.
pub fn stage_demand(project: &ProjectName, pipeline: &Pipeline, stage: &Stage) -> Demand {
    // The run has no number yet, so use a placeholder.
    let run = RunName { pipeline: pipeline.name.clone(), number: u64::MAX };
    let parent = Parent::Stage { run, stage: stage.name.clone() };
    let key = TaskKey { project: project.clone(), parent, index: None };
    let mounts = stage.inputs.values().filter_map(|input| {
        if let Source::Mount { path, .. } = &input.source { Some(path.clone()) } else { None }
    });

    let time = RequiredTime::of_stage(stage);
    Demand {
        nodes: stage.nodes,
        network: stage.network.clone(),
        mounts: mounts.collect(),
        needs_container: stage.definitions().any(|it| it.image.is_some()),
        max_duration_ms: time.ms,
        unsaved_ms: time.unsaved_ms,
        ..Demand::new(key, stage.resources.clone())
    }
}

/// Counts by node the replicas of the task's revision that are placed and will stay.
fn sibling_replicas(state: &State, key: &TaskKey) -> BTreeMap<NodeName, u32> {
    let mut counts = BTreeMap::new();
    let Parent::Revision { deployment, revision: number } = &key.parent else { return counts };
    let revision =
        state.deployment(&key.project, deployment).and_then(|found| found.revision(*number));
    let replaced = revision.and_then(|revision| revision.progress.replacing);

    let attempts = state
        .replicas(&key.project, deployment, *number)
        .filter(|replica| replica.key != *key && replica.key.index != replaced)
        .filter_map(|replica| replica.attempts.last())
        .filter(|attempt| attempt.outcome.is_none() && attempt.stop.is_none());
    for worker in attempts.flat_map(|attempt| &attempt.workers) {
        *counts.entry(worker.node.clone()).or_default() += 1;
    }
    counts
}

pub(super) fn preemption_behavior(stage: &Stage) -> PreemptionBehavior {
    // A stage with a lease is exclusive: two of its attempts must never run at once.
    match (stage.lease, &stage.checkpoint) {
        (Some(_), _) => PreemptionBehavior::Forbidden,
        (None, None) => PreemptionBehavior::Restarts,
        (None, Some(_)) => PreemptionBehavior::Resumes,
    }
}

/// Returns the longest time that a task can take until it is killed, or `None` if the stage has no
/// timeout.
fn max_duration_ms(stage: &Stage) -> Option<u64> {
    stage.timeout.map(time_limit_ms)
}

/// Estimates a task's duration. Returns 0 for tasks that can be evicted at any time, such as
/// replicas and stages that save checkpoints.
fn expected_ms(state: &State, key: &TaskKey) -> u64 {
    let Some(stage) = stage_of(state, key).filter(|stage| stage.checkpoint.is_none()) else {
        return 0;
    };
    max_duration_ms(stage).or_else(|| recent_duration_ms(state, key)).unwrap_or(ASSUMED_DURATION_MS)
}

/// Returns the longest recent duration of the task's stage, from this run or the newest run in
/// which the stage had a result.
fn recent_duration_ms(state: &State, key: &TaskKey) -> Option<u64> {
    let Parent::Stage { run, stage } = &key.parent else { return None };
    let runs = state.runs.range(..=(key.project.clone(), run.clone())).rev();
    let runs = runs.take_while(|((project, name), _)| {
        *project == key.project && name.pipeline == run.pipeline
    });
    let mut durations_ms = runs.take(RUNS_MAX).filter_map(|(_, run)| {
        let progress = run.stages.get(stage)?;
        progress.recent_durations_ms.iter().copied().max()
    });
    durations_ms.next()
}

pub(super) fn stage_of<'a>(state: &'a State, key: &TaskKey) -> Option<&'a Stage> {
    state.run(&key.project, key.run()?)?.definition_of(state.tasks.get(key)?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn limit_on_the_queue_hides_neither_a_newcomer_nor_a_reserved_task() {
        let mut env = StateFixture::new();
        let stages: String = (10..40).map(|n| format!("  s{n}: {{ run: x }}\n")).collect();
        env.submit(&format!("version: 3\nname: many\nstages:\n{stages}"));
        (10..40).for_each(|number| env.queue(&format!("many-1/s{number}"), Vec::new()));
        env.crowd();
        let project = "other".parse().expect("a name");
        env.submit_to(&project, "version: 3\nname: late\nstages: { a: { run: x } }\n");
        let late = TaskKey::parse(&project, "late-1/a").expect("a key");
        env.queue_task(late.clone(), Vec::new());
        let reserved = runyard_test_state::task("crowd-1/a[4000]");
        for ms in 0..8 {
            let list = collect_demands(&env.state, DurationMs(ms), 2, 8, &[&reserved]).demands;
            let has = |key: &TaskKey| list.iter().any(|demand| demand.key == *key);
            assert!(has(&late) && has(&reserved) && list.len() == 8, "{list:?}");
        }
    }

    #[test]
    fn oversized_queue_keeps_most_urgent_stages_and_rotates_the_rest() {
        const MOST: usize = 8;
        let mut env = StateFixture::new();
        let stages: String = (10..30).map(|n| format!("  s{n}: {{ run: x }}\n")).collect();
        env.submit(&format!("version: 3\nname: many\nstages:\n{stages}"));
        for number in 10..30 {
            env.queue(&format!("many-1/s{number}"), Vec::new());
        }
        let all: Vec<ReadyTask<'_>> = env.state.tasks.values().map(|task| (0, task)).collect();
        let at = |ms, wanted: Option<&TaskKey>| {
            let taken = select_fairly(all.clone(), MOST, DurationMs(ms), wanted.as_slice());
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
