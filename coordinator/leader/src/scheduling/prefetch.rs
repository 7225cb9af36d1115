//! Prefetches short tasks: places a task on a node in advance, to take over the allocation of
//! another task of its stage.
//!
//! Otherwise a freed allocation would stay idle for two commits, one to finish a task and one to
//! place the next. For long tasks that is negligible and late placement is better. So only stages
//! whose recent tasks were short are prefetched, and only behind attempts that have just started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use runyard_state::entity::{Attempt, Node, ResolvedInput, ResolvedSource, Task};
use runyard_state::{CHAIN_MAX, Command, Placement, State, StopAttempt, WorkerPlacement};
use runyard_types::{
    AttemptKey, Cause, DurationMs, NodeName, Parent, ProjectName, Resources, TaskKey,
};

/// A stage is prefetched if its recent tasks took less than this, and only behind attempts that
/// have held their allocation for less than this.
const SHORT_MS: u64 = 1_000;
/// Prefetched attempts are requeued once the attempt they wait for has held its allocation this
/// long.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// Number of tasks that wait for one allocation when its chain is full.
const DEPTH: usize = 4;
/// Tasks shorter than this finish before the next log entry. Their chains are longer, so that one
/// entry finishes and places many of them.
const MOMENT_MS: u64 = 100;

/// The tails of a stage's chains: the number of waiting attempts, the node, and the last attempt.
type ChainTails = BTreeSet<(usize, NodeName, AttemptKey)>;

/// Returns prefetch placements for the first of the `waiting` tasks, which did not fit.
///
/// Tasks are taken in queue order, stopping at the first one that cannot be prefetched: that task
/// is entitled to the next freed capacity, if it fits.
pub(super) fn behind<'a>(
    state: &State,
    now: DurationMs,
    placed: &[Placement],
    waiting: impl Iterator<Item = &'a TaskKey>,
    reserved: &[NodeName],
) -> Vec<Placement> {
    let mut placements = Vec::new();
    let mut known: BTreeMap<(&ProjectName, &Parent), ChainTails> = BTreeMap::new();
    for key in waiting {
        let Some(task) = state.tasks.get(key).filter(|task| may_wait(state, task)) else { break };
        let stage = (&key.project, &key.parent);
        let ends = known.entry(stage).or_insert_with(|| ends(state, now, placed, task, reserved));
        // Refill chains in batches, because each log entry and each desired set has a cost.
        let full = depth(state, task);
        let limit = if placements.is_empty() { full / 2 + 1 } else { full };
        let Some((waits, node, before)) = ends.pop_first().filter(|(waits, ..)| *waits < limit)
        else {
            break;
        };
        ends.insert((waits + 1, node.clone(), state.next_attempt(task)));
        placements.push(Placement {
            task: key.clone(),
            workers: vec![WorkerPlacement { node, devices: Vec::new() }],
            after: Some(before),
        });
    }
    placements
}

/// Returns commands that requeue prefetched attempts whose predecessor is taking too long.
pub(super) fn overdue(state: &State, now: DurationMs) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes.values().filter(|node| !node.next.is_empty()) {
        for line in lines(state, node) {
            let had_room = line.room.had_room(state.clock, now).0;
            if had_room < TIMEOUT.as_millis() as u64 {
                continue;
            }
            for key in attempts_queued_behind(node, line.head) {
                if state.attempt(key).is_none_or(|(_, attempt)| attempt.stop.is_some()) {
                    continue;
                }
                commands.push(Command::StopAttempt(StopAttempt {
                    attempt: key.clone(),
                    cause: Cause::Error,
                    reason: format!(
                        "{} has already held the allocation for {} s",
                        line.head,
                        had_room / 1_000
                    ),
                    give_back: true,
                }));
            }
        }
    }
    commands
}

/// Returns how many tasks like `task` may wait for one allocation.
fn depth(state: &State, task: &Task) -> usize {
    if recent_tasks_shorter_than(state, task, MOMENT_MS) { CHAIN_MAX } else { DEPTH }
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
fn may_wait(state: &State, task: &Task) -> bool {
    // Only the scheduler knows which nodes provide a mount or run containers.
    let is_picky = |input: &ResolvedInput| {
        !matches!(input.source, ResolvedSource::Tree(_) | ResolvedSource::Git { .. })
    };
    let picky = task.inputs.iter().any(is_picky);
    // An attempt on a lost node may keep running until its replacement has an actual allocation,
    // not just a prefetch.
    let is_queued = !state.replaceable.contains_key(&task.key);
    is_queued
        && recent_tasks_shorter_than(state, task, SHORT_MS)
        && task.nodes == 1
        && task.resources.gpu.count == 0
        && !picky
        // An exclusive task starts when the cluster allows it, not when an allocation becomes free.
        && state.lease_of(&task.key).is_none()
}

/// Returns the tails of the stage's chains that are recent enough to extend, including placements
/// from this pass.
fn ends(
    state: &State,
    now: DurationMs,
    placed: &[Placement],
    task: &Task,
    reserved: &[NodeName],
) -> ChainTails {
    let mut ends = ChainTails::new();
    // Skip nodes with an end time: whether a task finishes before then is known only if it starts
    // at once.
    let usable = |node: &Node| {
        node.chains
            && node.accepts_new_work()
            && node.until.is_none()
            && !reserved.contains(&node.name)
            && node.all_taints().into_iter().all(|taint| task.resources.tolerates(taint))
            && has_labels(node, &task.resources)
    };
    let alike = |other: &TaskKey| {
        other.parent == task.key.parent
            && other.project == task.key.project
            && state.tasks.get(other).is_some_and(|other| other.resources == task.resources)
    };
    for node in state.nodes.values().filter(|node| usable(node)) {
        // All attempts in a chain belong to one stage.
        for line in lines(state, node).filter(|line| alike(&line.head.task)) {
            let open = state.attempt(line.last).is_some_and(|(_, last)| !is_ending(last));
            if open && line.room.had_room(state.clock, now).0 < SHORT_MS {
                ends.insert((line.waits, node.name.clone(), line.last.clone()));
            }
        }
    }
    for placement in placed.iter().filter(|placement| alike(&placement.task)) {
        let (Some(other), [worker]) =
            (state.tasks.get(&placement.task), placement.workers.as_slice())
        else {
            continue;
        };
        if state.nodes.get(&worker.node).is_some_and(|node| usable(node)) {
            ends.insert((0, worker.node.clone(), state.next_attempt(other)));
        }
    }
    ends
}

/// Returns whether the node has the required labels. An operator may have removed one since the
/// preceding task was placed.
fn has_labels(node: &Node, wanted: &Resources) -> bool {
    let wanted = wanted.constraints.as_ref();
    wanted.is_none_or(|wanted| wanted.missing_labels(|key| node.label(key)).next().is_none())
}

/// An attempt that holds an allocation, and the prefetched attempts that wait for it.
struct AttemptChain<'a> {
    head: &'a AttemptKey,
    room: &'a Attempt,
    /// Number of waiting attempts.
    waits: usize,
    /// The last waiting attempt, or the head if none is waiting.
    last: &'a AttemptKey,
}

/// Returns the chains on a node.
fn lines<'a>(state: &'a State, node: &'a Node) -> impl Iterator<Item = AttemptChain<'a>> {
    node.workers.iter().filter_map(move |worker| {
        let head = &worker.attempt;
        let (_, room) = state.attempt(head).filter(|(_, attempt)| attempt.after.is_none())?;
        let (waits, last) = attempts_queued_behind(node, head)
            .fold((0, head), |(waits, _), behind| (waits + 1, behind));
        Some(AttemptChain { head, room, waits, last })
    })
}

/// Returns the attempts that wait behind `key`, in order.
fn attempts_queued_behind<'a>(
    node: &'a Node,
    key: &'a AttemptKey,
) -> impl Iterator<Item = &'a AttemptKey> {
    std::iter::successors(node.next.get(key), |behind| node.next.get(*behind)).take(CHAIN_MAX)
}

fn is_ending(attempt: &Attempt) -> bool {
    attempt.outcome.is_some()
        || attempt.stop.is_some()
        || attempt.workers.len() != 1
        || attempt.workers.iter().any(|worker| worker.wedged.is_some())
}
