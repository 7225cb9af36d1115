//! Short tasks that are placed one ahead: each waits on a node for the room of another of its stage.
//!
//! A freed room would else stay empty for two commits, the one that ends a task and the one that places the next.
//! Where tasks take long that is nothing, and where to run is better decided late: so only stages whose last
//! tasks were short are placed ahead, and only behind what has just begun.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use runyard_state::entity::{Attempt, Node, ResolvedInput, ResolvedSource, Task};
use runyard_state::{CHAIN_MAX, Command, Placement, State, StopAttempt, WorkerPlacement};
use runyard_types::{
    AttemptKey, Cause, DurationMs, NodeName, Parent, ProjectName, Resources, TaskKey,
};

/// A stage whose last tasks took less is placed ahead, behind what has had its room for less.
const SHORT_MS: u64 = 1_000;
/// What waits behind an attempt that has had its room for so long is given back to the queue.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// Tasks that wait for one room, once it is filled up.
const DEPTH: usize = 4;
/// What took less at the last is over before the next entry of the log: of such tasks more wait, so that one entry ends
/// and places many.
const MOMENT_MS: u64 = 100;

/// The ends of the chains of a stage: how many wait there, the node, the last.
type ChainTails = BTreeSet<(usize, NodeName, AttemptKey)>;

/// Placements behind what has a room, for the first of the tasks that found none.
///
/// They are taken in their order, and the first that can't wait behind anything ends it: a room that is freed is
/// its, if it fits.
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
        // Several at a time: each entry, and each set that is sent, has its price.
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

/// What is given back, because the one that it waits for takes long.
pub(super) fn overdue(state: &State, now: DurationMs) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes.values().filter(|node| !node.next.is_empty()) {
        for line in lines(state, node) {
            let had_room = line.room.had_room(state.clock, now).0;
            if had_room < TIMEOUT.as_millis() as u64 {
                continue;
            }
            for key in behind_one(node, line.head) {
                if state.attempt(key).is_none_or(|(_, attempt)| attempt.stop.is_some()) {
                    continue;
                }
                commands.push(Command::StopAttempt(StopAttempt {
                    attempt: key.clone(),
                    cause: Cause::Error,
                    reason: format!(
                        "{} has its room for {} s already",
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

/// How many tasks like this one may wait for one room.
fn depth(state: &State, task: &Task) -> usize {
    if took_less(state, task, MOMENT_MS) { CHAIN_MAX } else { DEPTH }
}

/// Whether the last tasks of its stage took less.
fn took_less(state: &State, task: &Task, ms: u64) -> bool {
    let Parent::Stage { run, stage } = &task.key.parent else { return false };
    state
        .run(&task.key.project, run)
        .and_then(|run| run.stages.get(stage))
        .is_some_and(|progress| progress.is_shorter_than(ms))
}

/// Whether a task may wait behind another of its stage at all.
fn may_wait(state: &State, task: &Task) -> bool {
    // Which nodes give a mount, or run containers, is decided by the scheduler.
    let is_picky = |input: &ResolvedInput| !matches!(input.source, ResolvedSource::Tree(_));
    let picky = task.inputs.iter().any(is_picky);
    // One on a lost node may run on until another has its room, not only the hope of one.
    let is_queued = !state.replaceable.contains_key(&task.key);
    is_queued
        && took_less(state, task, SHORT_MS)
        && task.nodes == 1
        && task.resources.gpu.count == 0
        && !picky
        // An exclusive one starts by the group's word, not when a room is free.
        && state.lease_of(&task.key).is_none()
}

/// The ends of the chains of the task's stage that are young enough, those of this very pass included.
fn ends(
    state: &State,
    now: DurationMs,
    placed: &[Placement],
    task: &Task,
    reserved: &[NodeName],
) -> ChainTails {
    let mut ends = ChainTails::new();
    // Whether one would end before a node goes is known when it can begin at once.
    let usable = |node: &Node| {
        node.chains
            && node.takes_work()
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
        // All of a line are of one stage.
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

/// An operator may have taken one back since the task before it was placed there.
fn has_labels(node: &Node, wanted: &Resources) -> bool {
    let wanted = wanted.constraints.as_ref();
    wanted.is_none_or(|wanted| wanted.missing_labels(|key| node.label(key)).next().is_none())
}

/// An attempt that has a room, and those that wait for it.
struct AttemptChain<'a> {
    head: &'a AttemptKey,
    room: &'a Attempt,
    /// How many wait.
    waits: usize,
    /// The one that waits behind all others; the head itself if none does.
    last: &'a AttemptKey,
}

/// The lines on a node.
fn lines<'a>(state: &'a State, node: &'a Node) -> impl Iterator<Item = AttemptChain<'a>> {
    node.workers.iter().filter_map(move |worker| {
        let head = &worker.attempt;
        let (_, room) = state.attempt(head).filter(|(_, attempt)| attempt.after.is_none())?;
        let (waits, last) =
            behind_one(node, head).fold((0, head), |(waits, _), behind| (waits + 1, behind));
        Some(AttemptChain { head, room, waits, last })
    })
}

/// Those that wait behind an attempt, one behind the other.
fn behind_one<'a>(node: &'a Node, key: &'a AttemptKey) -> impl Iterator<Item = &'a AttemptKey> {
    std::iter::successors(node.next.get(key), |behind| node.next.get(*behind)).take(CHAIN_MAX)
}

fn is_ending(attempt: &Attempt) -> bool {
    attempt.outcome.is_some()
        || attempt.stop.is_some()
        || attempt.workers.len() != 1
        || attempt.workers.iter().any(|worker| worker.wedged.is_some())
}
