//! The controller that asks agents to renew their certificates during a CA rotation.

use std::time::Duration;

use runyard_leader::requeue::Requeue;
use runyard_proto::agent::{RenewNow, ToAgent, to_agent};

use crate::context::ControllerContext;

/// Number of agents asked to renew per batch.
const BATCH_SIZE: usize = 100;
/// Delay between batches.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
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

#[cfg(test)]
mod tests {
    use runyard_state::State;
    use runyard_state::entity::{CaBundle, Ciphertext, StoredCa};

    use super::*;
    use crate::testing::TestPeer;

    #[tokio::test]
    async fn agent_certificate_check_is_requeued_soon_until_leader_loads_new_cas() {
        let ca = || StoredCa { certificates: String::new(), key: Ciphertext(Vec::new()) };
        let bundle = CaBundle { revision: 1, active: ca(), next: Some(ca()), previous: None };
        let mut state = State::default();
        state.authorities = Some(bundle.into());
        let folder = tempfile::tempdir().expect("a folder");
        let stage = TestPeer::start_with_state(state, folder).await;
        let again = pass(stage.ctx.clone()).await.expect("it leads");
        // Under the old CAs no agent looks outdated, so the next pass would otherwise be scheduled
        // late.
        assert!(matches!(again, Requeue::After(pause) if pause == BATCH_INTERVAL));
    }
}
