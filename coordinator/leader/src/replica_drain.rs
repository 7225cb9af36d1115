//! Delays the stop of a replica until no gateway has a request on it.
//!
//! A stop request takes the replica out of the routes at once. Its agent would send SIGTERM at the
//! same moment, so the tombstone (the order to stop) is withheld until the gateways have caught up.

use std::collections::BTreeMap;

use runyard_proto::agent::DesiredSet;
use runyard_state::State;
use runyard_state::entity::WorkerPhase;
use runyard_types::{NodeName, Parent, Protocol, WorkerKey};

use crate::routes;
use crate::soft_state::{LeaderSoftState, RECONNECT_TIMEOUT_MS};

/// Time for a route to reach the gateways, in addition to the drain timeout.
const ROUTE_DELAY_MS: u64 = 1_000;

/// The stopping replicas of one node, each with the time after which its stop is no longer delayed.
#[derive(Debug, Default)]
pub(crate) struct ReplicaDrains(BTreeMap<WorkerKey, u64>);

impl ReplicaDrains {
    /// Removes the tombstones of draining replicas from `set`. Returns whether there are any.
    pub(crate) fn withhold_tombstones(
        &mut self,
        set: &mut DesiredSet,
        soft_state: &LeaderSoftState,
        state: &State,
        node: &NodeName,
        now_ms: u64,
    ) -> bool {
        let previous_deadlines = std::mem::take(&mut self.0);
        let tombstone_count = set.tombstones.len();

        for key in state.nodes.get(node).into_iter().flat_map(|node| &node.workers) {
            let Some((address, drain_ms)) = stopping_replica(state, key) else { continue };
            let new_deadline = now_ms.saturating_add(drain_ms).saturating_add(ROUTE_DELAY_MS);
            let deadline = previous_deadlines.get(key).copied().unwrap_or(new_deadline);
            let is_draining = now_ms < deadline && is_in_use(soft_state, state, &address);

            // A deadline of 0 has passed, so a stop that was sent is never withheld again.
            self.0.insert(key.clone(), if is_draining { deadline } else { 0 });
            if is_draining {
                let project = key.attempt.task.project.as_str();
                let key = key.to_string();
                set.tombstones
                    .retain(|tombstone| tombstone.project != project || tombstone.key != key);
            }
        }

        set.tombstones.len() < tombstone_count
    }
}

/// Returns the address and drain timeout of a worker that is a routed replica and is asked to stop.
fn stopping_replica(state: &State, key: &WorkerKey) -> Option<(String, u64)> {
    let task = &key.attempt.task;
    let Parent::Revision { deployment, revision } = &task.parent else { return None };
    let (_, attempt) = state.attempt(&key.attempt)?;
    let spec = &state.deployment(&task.project, deployment)?.revision(*revision)?.spec;

    let is_running =
        attempt.outcome.is_none() && attempt.workers.first()?.phase == WorkerPhase::Running;
    if attempt.stop.is_none() || !is_running || spec.protocol == Protocol::None {
        return None;
    }
    Some((routes::replica_address(state, attempt)?, spec.drain_timeout.0))
}

/// Returns whether a gateway may still have requests on the replica at `address`.
///
/// A gateway that is cut off keeps its last routes, so its last report counts until it is lost. A
/// new leader first lets the gateways report.
fn is_in_use(soft_state: &LeaderSoftState, state: &State, address: &str) -> bool {
    let is_new_leader = soft_state.leadership_age_ms() < RECONNECT_TIMEOUT_MS;
    soft_state.with_serving_memory(|memory| {
        routes::gateways(state).any(|node| {
            let in_use = memory.replicas_in_use.get(&node.name);
            in_use.map_or(is_new_leader, |in_use| in_use.contains(address))
        })
    })
}
