//! Sends upgrade requests to the agents whose turn it is.

use runyard_proto::agent::{ToAgent, UpgradeOrder, to_agent};
use runyard_state::State;
use runyard_state::entity::NodeUpgrade;

use crate::context::ControllerContext;

/// Sends the upgrade request to each agent that is due to upgrade and has not acknowledged it.
pub(crate) fn send_requests(ctx: &ControllerContext, state: &State) {
    let Some(upgrade) = state.upgrade.as_deref() else { return };
    for (name, progress) in &upgrade.nodes {
        let (NodeUpgrade::Asked(order), Some(node)) = (progress, state.nodes.get(name)) else {
            continue;
        };
        let is_acknowledged =
            ctx.soft_state.upgrade_report(name).is_some_and(|report| report.order == order.number);
        if is_acknowledged {
            continue;
        }
        let Some(program) = upgrade.binary_for(&node.platform) else { continue };

        let message = to_agent::Message::Upgrade(UpgradeOrder {
            order: order.number,
            project: runyard_proto::PROGRAMS_PROJECT.to_owned(),
            root: program.root.to_string(),
            version: upgrade.version.clone(),
            within_ms: upgrade.takeover_timeout.0,
        });
        if let Some(session) = ctx.soft_state.session(name) {
            // If the agent's queue is full, the next pass sends the request again.
            let _ = session.sender.try_send(Box::new(ToAgent { message: Some(message) }));
        }
    }
}
