//! Decides which agents upgrade next, and evaluates the outcome.
//!
//! A node is first *asked* to upgrade, by a numbered *order*. It then *settles*: it must stay
//! healthy for a while before the next batch starts.

#[cfg(test)]
mod tests;

use runyard_state::entity::{Liveness, Node, NodeUpgrade, NodeUpgradeOrder, Upgrade, UpgradeState};
use runyard_state::{Command, State, StepUpgrade, UpgradeStep};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{DurationMs, NodeName};

use crate::soft_state::LeaderSoftState;

/// Time allowed for an agent to download the new binary, on top of the time allowed to start
/// running it. The agent's link may be slow.
const FETCH_TIMEOUT_MS: u64 = 30 * 60_000;
/// Time allowed for an upgraded node to become stably healthy, on top of the settling period.
const HEALTHY_TIMEOUT_MS: u64 = 10 * 60_000;

/// Returns the commands that advance the upgrade in progress.
pub(crate) fn due_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Vec<Command> {
    let Some(upgrade) = state.upgrade.as_deref() else { return Vec::new() };
    let mut steps: Vec<(&NodeName, UpgradeStep)> = upgrade
        .nodes
        .iter()
        .filter_map(|(name, node)| {
            let step = match node {
                NodeUpgrade::Asked(order) => {
                    step_for_asked_node(soft_state, upgrade, state, name, order, now)
                }
                NodeUpgrade::Settling(order) => {
                    step_for_settling_node(upgrade, state, name, order, now)
                }
                _ => None,
            };
            Some((name, step?))
        })
        .collect();

    // Start the next batch only when the whole previous batch is healthy, because a faulty binary
    // may take a moment to show.
    if upgrade.state == UpgradeState::Running && upgrade.upgrading_nodes().next().is_none() {
        steps.extend(next_batch(soft_state, state, upgrade));
    }

    let command = |(node, step): (&NodeName, _)| {
        Command::StepUpgrade(StepUpgrade { node: node.clone(), step })
    };
    steps.into_iter().map(command).collect()
}

/// Returns the next step for a node that was asked to upgrade, once its agent has reported the
/// outcome or timed out.
fn step_for_asked_node(
    soft_state: &LeaderSoftState,
    upgrade: &Upgrade,
    state: &State,
    name: &NodeName,
    order: &NodeUpgradeOrder,
    now: DurationMs,
) -> Option<UpgradeStep> {
    let fail = |reason: String| Some(UpgradeStep::Fail { order: order.number, reason });
    let Some(node) = state.nodes.get(name) else { return fail("the node was removed".into()) };
    match soft_state.upgrade_report(name).filter(|report| report.order == order.number) {
        Some(report) if report.done => return Some(UpgradeStep::Settle { order: order.number }),
        Some(report) if !report.failed.is_empty() => {
            return fail(truncate_with_ellipsis(&report.failed, 1_000));
        }
        _ => {}
    }
    if node.liveness == Liveness::Lost {
        return fail("the node was lost after it was asked to upgrade".into());
    }

    // Allow twice the time, because the agent may also have to restore the old binary.
    let timeout_ms = upgrade.takeover_timeout.0.saturating_mul(2).saturating_add(FETCH_TIMEOUT_MS);
    if now.0.saturating_sub(order.since.0) <= timeout_ms {
        return None;
    }
    fail(format!(
        "timed out after {} waiting for the agent to report the outcome",
        DurationMs(timeout_ms)
    ))
}

fn step_for_settling_node(
    upgrade: &Upgrade,
    state: &State,
    name: &NodeName,
    order: &NodeUpgradeOrder,
    now: DurationMs,
) -> Option<UpgradeStep> {
    let problem = match state.nodes.get(name) {
        Some(node) => unhealthy_reason(node, order.unhealthy_devices),
        None => Some("the node was removed".to_owned()),
    };
    let liveness_since = state.nodes.get(name).map_or(order.since, |node| node.liveness_since);
    let healthy_since = order.since.max(liveness_since);
    if problem.is_none() && now.0.saturating_sub(healthy_since.0) >= upgrade.settle_time.0 {
        return Some(UpgradeStep::Finish { order: order.number });
    }

    let timeout_ms = HEALTHY_TIMEOUT_MS.saturating_add(upgrade.settle_time.0);
    (now.0.saturating_sub(order.since.0) > timeout_ms).then(|| {
        let problem = problem.unwrap_or_else(|| "its liveness is flapping".to_owned());
        let reason = format!(
            "on version {}, the node did not stay healthy for {}: {problem}",
            upgrade.version, upgrade.settle_time
        );
        UpgradeStep::Fail { order: order.number, reason }
    })
}

/// Returns why a node is unhealthy. `unhealthy_before` is the number of its devices that were
/// already unhealthy before the upgrade.
fn unhealthy_reason(node: &Node, unhealthy_before: u32) -> Option<String> {
    if node.liveness != Liveness::Ready {
        return Some(format!("the node is {}", node.liveness.as_str()));
    }

    let faults = node.devices.iter().filter_map(|device| device.unhealthy.as_ref());
    let faults: Vec<&String> = faults.collect();
    let new_fault = if faults.len() > unhealthy_before as usize {
        faults.last().map(ToString::to_string)
    } else {
        None
    };
    node.health_problem.clone().or(new_fault)
}

/// Time allowed for agents to open their sessions after a leader change.
const RECONNECT_TIMEOUT_MS: u64 = 15_000;

/// Selects the next batch of nodes. Nodes that cannot be upgraded now are deferred, and are skipped
/// for good once no other nodes remain.
fn next_batch<'a>(
    soft_state: &LeaderSoftState,
    state: &'a State,
    upgrade: &'a Upgrade,
) -> Vec<(&'a NodeName, UpgradeStep)> {
    // Devices that are already unhealthy do not keep a node from upgrading.
    let reason_to_defer = |node: &Node| unhealthy_reason(node, u32::MAX);
    let waiting = upgrade.nodes.iter().filter(|(_, node)| **node == NodeUpgrade::Waiting);
    let mut ready = Vec::new();
    let mut deferred = Vec::new();
    let mut skipped = Vec::new();
    for (name, _) in waiting {
        // `Leave` leaves the node on its current version.
        let skip = |reason: String| (name, UpgradeStep::Leave { reason });
        let Some(node) = state.nodes.get(name) else {
            skipped.push(skip("the node was removed".into()));
            continue;
        };
        match soft_state.session(name) {
            Some(session) if !session.upgrades_itself => skipped.push(skip(
                "its agent does not accept remote upgrades, because they are disabled; run \
                 `runyard agent upgrade` on the host"
                    .into(),
            )),
            Some(_) if reason_to_defer(node).is_none() => ready.push((name, UpgradeStep::Ask)),
            // Give the agents time to find a new leader first.
            None if soft_state.leadership_age_ms() < RECONNECT_TIMEOUT_MS
                && node.liveness == Liveness::Ready =>
            {
                return skipped;
            }
            _ => {
                let reason =
                    reason_to_defer(node).unwrap_or_else(|| "its agent is not connected".into());
                deferred.push(skip(format!("{reason}; upgrade it when it is healthy")));
            }
        }
    }

    if ready.is_empty() {
        skipped.extend(deferred);
    }
    ready.truncate(upgrade.batch_size as usize);
    ready.into_iter().chain(skipped).collect()
}

/// Returns whether a node has been asked to download a new binary, and so may read from where the
/// binaries are stored.
pub fn is_downloading_binary(state: &State, node: &NodeName) -> bool {
    let upgrade = state.upgrade.as_deref();
    upgrade.is_some_and(|upgrade| matches!(upgrade.nodes.get(node), Some(NodeUpgrade::Asked(_))))
}
