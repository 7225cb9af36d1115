//! Prefetches short tasks: places a task on a node in advance, to take over the allocation of
//! another task of its stage. The attempts that hold and wait for one allocation form a *chain*.
//! An attempt's *predecessor* is the one just ahead of it in the chain.
//!
//! Otherwise a freed allocation would stay idle for two commits, one to finish a task and one to
//! place the next. For long tasks that is negligible and late placement is better. So only stages
//! whose recent tasks were short are prefetched, and only behind attempts that have just started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use runyard_state::entity::{Attempt, Node, ResolvedInput, ResolvedSource, Task};
use runyard_state::{Command, PREFETCH_CHAIN_MAX, Placement, State, StopAttempt, WorkerPlacement};
use runyard_types::{
    AttemptKey, Cause, DurationMs, NodeName, Parent, ProjectName, Resources, TaskKey,
};

/// A stage is prefetched if its recent tasks took less than this, and only behind attempts that
/// have held their allocation for less than this.
const SHORT_TASK_MS: u64 = 1_000;
/// Prefetched attempts are requeued once the attempt they wait for has held its allocation this
/// long.
pub(super) const PREFETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of tasks that wait for one allocation when its chain is full.
const CHAIN_DEPTH: usize = 4;
/// Tasks shorter than this finish before the next log entry. Their chains are longer, so that one
/// entry finishes and places many of them.
const TINY_TASK_MS: u64 = 100;

/// The tails of a stage's chains: the number of waiting attempts, the node, and the last attempt.
type ChainTails = BTreeSet<(usize, NodeName, AttemptKey)>;

/// Returns prefetch placements for the first of the `waiting` tasks, which did not fit.
///
/// Tasks are taken in queue order, stopping at the first one that cannot be prefetched: that task
/// is entitled to the next freed capacity, if it fits.
pub(super) fn prefetch_placements<'a>(
    state: &State,
    now: DurationMs,
    placed: &[Placement],
    waiting: impl Iterator<Item = &'a TaskKey>,
    reserved_nodes: &[NodeName],
) -> Vec<Placement> {
    let mut placements = Vec::new();
    let mut tails_by_stage: BTreeMap<(&ProjectName, &Parent), ChainTails> = BTreeMap::new();
    for key in waiting {
        let Some(task) = state.tasks.get(key).filter(|task| may_prefetch(state, task)) else {
            break;
        };
        let stage = (&key.project, &key.parent);
        let tails = tails_by_stage
            .entry(stage)
            .or_insert_with(|| chain_tails(state, now, placed, task, reserved_nodes));

        // Refill chains in batches, because each log entry and each desired set has a cost.
        let full_depth = chain_depth(state, task);
        let limit = if placements.is_empty() { refill_limit(full_depth) } else { full_depth };
        let Some((waiting_count, node, predecessor)) =
            tails.pop_first().filter(|(waiting_count, ..)| *waiting_count < limit)
        else {
            break;
        };

        tails.insert((waiting_count + 1, node.clone(), state.next_attempt_key(task)));
        placements.push(Placement {
            task: key.clone(),
            workers: vec![WorkerPlacement { node, devices: Vec::new() }],
            predecessor: Some(predecessor),
        });
    }
    placements
}

/// Returns commands that requeue prefetched attempts whose predecessor is taking too long.
pub(super) fn overdue_requeue_commands(state: &State, now: DurationMs) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes.values().filter(|node| !node.prefetch_successors.is_empty()) {
        for chain in attempt_chains(state, node) {
            let held_ms = chain.head_attempt.allocation_time(state.clock, now).0;
            if held_ms < PREFETCH_TIMEOUT.as_millis() as u64 {
                continue;
            }

            for key in attempts_queued_behind(node, chain.head) {
                if state.attempt(key).is_none_or(|(_, attempt)| attempt.stop.is_some()) {
                    continue;
                }
                commands.push(Command::StopAttempt(StopAttempt {
                    attempt: key.clone(),
                    cause: Cause::Error,
                    reason: format!(
                        "{} has already held the allocation for {} s",
                        chain.head,
                        held_ms / 1_000
                    ),
                    requeue: true,
                }));
            }
        }
    }
    commands
}

/// Returns whether the chain of the attempt `key` of `task` is due for a refill once that is released.
pub(crate) fn needs_refill_after(
    state: &State,
    node: &Node,
    task: &Task,
    key: &AttemptKey,
) -> bool {
    // The first successor then holds the allocation.
    let waiting_count = attempts_queued_behind(node, key).skip(1).count();
    waiting_count < refill_limit(chain_depth(state, task))
}

/// Returns the number of waiting attempts below which a chain is refilled.
fn refill_limit(full_depth: usize) -> usize {
    full_depth / 2 + 1
}

/// Returns how many tasks like `task` may wait for one allocation.
fn chain_depth(state: &State, task: &Task) -> usize {
    if recent_tasks_shorter_than(state, task, TINY_TASK_MS) {
        PREFETCH_CHAIN_MAX
    } else {
        CHAIN_DEPTH
    }
}

/// Returns whether the recent tasks of the task's stage took less than `ms`.
fn recent_tasks_shorter_than(state: &State, task: &Task, ms: u64) -> bool {
    let Parent::Stage { run, stage } = &task.key.parent else { return false };
    state
        .run(&task.key.project, run)
        .and_then(|run| run.stages.get(stage))
        .is_some_and(|progress| progress.is_shorter_than(ms))
}

/// Returns whether a task is eligible to be prefetched behind another task of its stage.
fn may_prefetch(state: &State, task: &Task) -> bool {
    // Only the scheduler knows which nodes provide a mount or run containers.
    let restricts_nodes = |input: &ResolvedInput| {
        !matches!(input.source, ResolvedSource::Tree(_) | ResolvedSource::Git { .. })
    };
    let needs_specific_node = task.inputs.iter().any(restricts_nodes);
    // An attempt on a lost node may keep running until its replacement has an actual allocation,
    // not just a prefetch.
    let is_queued = !state.replaceable_tasks.contains_key(&task.key);

    is_queued
        && recent_tasks_shorter_than(state, task, SHORT_TASK_MS)
        && task.nodes == 1
        && task.resources.gpu.count == 0
        && !needs_specific_node
        // An exclusive task starts when the cluster allows it, not when an allocation becomes free.
        && state.exclusive_lease_of(&task.key).is_none()
}

/// Returns the tails of the stage's chains that are recent enough to extend, including placements
/// from this pass.
fn chain_tails(
    state: &State,
    now: DurationMs,
    placed: &[Placement],
    task: &Task,
    reserved_nodes: &[NodeName],
) -> ChainTails {
    let mut tails = ChainTails::new();
    // Skip nodes with an end time: whether a task finishes before then is known only if it starts
    // at once.
    let is_usable = |node: &Node| {
        node.supports_prefetch
            && node.accepts_new_work()
            && node.ends_at.is_none()
            && !reserved_nodes.contains(&node.name)
            && node.all_taints().into_iter().all(|taint| task.resources.tolerates(taint))
            && has_labels(node, &task.resources)
    };
    let is_interchangeable = |key: &TaskKey| {
        key.parent == task.key.parent
            && key.project == task.key.project
            && state.tasks.get(key).is_some_and(|sibling| sibling.resources == task.resources)
    };

    for node in state.nodes.values().filter(|node| is_usable(node)) {
        // All attempts in a chain belong to one stage.
        for chain in
            attempt_chains(state, node).filter(|chain| is_interchangeable(&chain.head.task))
        {
            let is_extensible = state.attempt(chain.last).is_some_and(|(_, last)| !is_ending(last));
            if is_extensible
                && chain.head_attempt.allocation_time(state.clock, now).0 < SHORT_TASK_MS
            {
                tails.insert((chain.waiting_count, node.name.clone(), chain.last.clone()));
            }
        }
    }

    for placement in placed.iter().filter(|placement| is_interchangeable(&placement.task)) {
        let (Some(placed_task), [worker]) =
            (state.tasks.get(&placement.task), placement.workers.as_slice())
        else {
            continue;
        };
        if state.nodes.get(&worker.node).is_some_and(|node| is_usable(node)) {
            tails.insert((0, worker.node.clone(), state.next_attempt_key(placed_task)));
        }
    }
    tails
}

/// Returns whether the node has the required labels. An operator may have removed one since the
/// preceding task was placed.
fn has_labels(node: &Node, resources: &Resources) -> bool {
    let constraints = resources.constraints.as_ref();
    constraints
        .is_none_or(|required| required.missing_labels(|key| node.label(key)).next().is_none())
}

/// An attempt that holds an allocation, and the prefetched attempts that wait for it.
struct AttemptChain<'a> {
    head: &'a AttemptKey,
    head_attempt: &'a Attempt,
    /// Number of waiting attempts.
    waiting_count: usize,
    /// The last waiting attempt, or the head if none is waiting.
    last: &'a AttemptKey,
}

/// Returns the chains on a node.
fn attempt_chains<'a>(state: &'a State, node: &'a Node) -> impl Iterator<Item = AttemptChain<'a>> {
    node.workers.iter().filter_map(move |worker| {
        let head = &worker.attempt;
        let (_, head_attempt) =
            state.attempt(head).filter(|(_, attempt)| attempt.predecessor.is_none())?;
        let (waiting_count, last) = attempts_queued_behind(node, head)
            .fold((0, head), |(waiting_count, _), successor| (waiting_count + 1, successor));
        Some(AttemptChain { head, head_attempt, waiting_count, last })
    })
}

/// Returns the attempts that wait behind `key`, in order.
fn attempts_queued_behind<'a>(
    node: &'a Node,
    key: &'a AttemptKey,
) -> impl Iterator<Item = &'a AttemptKey> {
    std::iter::successors(node.prefetch_successors.get(key), |successor| {
        node.prefetch_successors.get(*successor)
    })
    .take(PREFETCH_CHAIN_MAX)
}

fn is_ending(attempt: &Attempt) -> bool {
    attempt.outcome.is_some()
        || attempt.stop.is_some()
        || attempt.workers.len() != 1
        || attempt.workers.iter().any(|worker| worker.wedged.is_some())
}
