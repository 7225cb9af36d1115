//! Reports the order of the queue, its reservations and each user's share.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_scheduler::{
    AccountShare, PassOptions, ReasonCount, Reservation, account_shares, schedule,
};
use runyard_state::State;
use runyard_types::{DurationMs, TaskKey};

use super::demands::whole_queue;
use super::input_space::add_input_space;
use super::placement::{connected_cluster, pass_options};
use crate::soft_state::LeaderSoftState;

/// The queue as the next scheduling pass would see it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueReport {
    /// The tasks that may be placed, in the order in which they are expected to start.
    pub waiting: Vec<TaskKey>,
    /// How many of the first tasks in `waiting` fit now.
    pub starting_count: usize,
    /// Why each of the others does not.
    pub reasons: BTreeMap<TaskKey, Arc<[ReasonCount]>>,
    /// The number of queued tasks that may not be placed yet, for example because of `max-parallel`
    /// or a retry's backoff.
    pub omitted_count: usize,
    pub reservations: Vec<Reservation>,
    /// One entry for each user with recent use or waiting tasks, ordered by project and user.
    pub shares: Vec<AccountShare>,
}

/// Runs a pass over the whole queue at `now`, on the state's elapsed clock, and changes nothing.
pub fn queue_report(soft_state: &LeaderSoftState, state: &State, now: DurationMs) -> QueueReport {
    let mut fleet = connected_cluster(soft_state, state, now);
    let mut queue = whole_queue(state, now);
    add_input_space(soft_state, state, &mut fleet.nodes, &mut queue);
    let options = PassOptions { computes_wait_reasons: true, ..pass_options(state, now) };
    let plan = schedule(&fleet, &queue, &options);

    let considered_count =
        queue.iter().filter(|demand| state.queued_tasks.contains(&demand.key)).count();
    let starting = plan.placements.len();
    let placed = plan.placements.into_iter().map(|placement| placement.task);
    QueueReport {
        waiting: placed.chain(plan.waiting.iter().map(|waiting| waiting.task.clone())).collect(),
        reasons: plan.waiting.into_iter().map(|waiting| (waiting.task, waiting.reasons)).collect(),
        starting_count: starting,
        omitted_count: state.queued_tasks.size().saturating_sub(considered_count),
        reservations: plan.reservations,
        shares: account_shares(&fleet, &queue),
    }
}
