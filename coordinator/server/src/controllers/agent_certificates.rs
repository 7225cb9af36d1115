//! The controller that asks agents to renew their certificates during a CA rotation.

use std::time::Duration;

use runyard_leader::requeue::Requeue;
use runyard_proto::agent::{RenewNow, ToAgent, to_agent};

use super::context::ControllerContext;

/// Number of agents asked to renew per batch.
const BATCH_SIZE: usize = 100;
/// Delay between batches.
pub(crate) const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Polling interval when no agent is outdated.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Asks agents whose trusted CAs are outdated to renew their certificates, which also updates their
/// CAs. Each agent is asked once per session, and opens a new session after renewing.
pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, tonic::Status> {
    let view = ctx.replicated.local_view();
    let authorities = ctx.identity.authorities();
    if view.state.authorities.is_none() {
        return Ok(Requeue::OnChange);
    }
    // This coordinator has not adopted the new CAs yet (see `authority_updates::follow`), so a
    // renewal now would hand out the old ones.
    if authorities.newer_ca_bundle(&view.state).is_some() {
        return Ok(Requeue::After(BATCH_INTERVAL));
    }

    let pins = authorities.pins();
    let outdated = ctx.soft_state.select_agents_for_renewal(&pins, BATCH_SIZE);
    for session in &outdated {
        let message = ToAgent { message: Some(to_agent::Message::Renew(RenewNow {})) };
        // The queue had space a moment ago. If it is full now, the agent is asked in its next
        // session.
        let _ = session.try_send(Box::new(message));
    }

    Ok(Requeue::After(if outdated.is_empty() { POLL_INTERVAL } else { BATCH_INTERVAL }))
}
