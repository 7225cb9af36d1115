//! The controller that asks agents to renew their certificates during a CA rotation.

use std::time::Duration;

use runyard_leader::requeue::Requeue;
use runyard_proto::agent::{RenewNow, ToAgent, to_agent};

use super::context::ControllerContext;

/// Agents that are asked to renew their certificates at one time.
const AGENTS_AT_ONCE: usize = 100;
/// The pause before the next of them are asked.
pub(crate) const NEXT_AGENTS: Duration = Duration::from_secs(1);
/// Between two looks at what agents know, where none is behind.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Has agents renew their certificates that don't know yet, or still, whom to believe: with a new one they learn it. Each is
/// asked once in a session, and begins another when it has.
pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, tonic::Status> {
    let (view, held) = (ctx.replicated.local_view(), ctx.group.authorities());
    if view.state.authorities.is_none() {
        return Ok(Requeue::OnChange);
    }
    // Who renewed now would get those of before: `follow` has yet to take up the new ones.
    if held.newer_of(&view.state).is_some() {
        return Ok(Requeue::After(NEXT_AGENTS));
    }
    let pins = held.pins();
    let behind = ctx.live.ask_to_renew(&pins, AGENTS_AT_ONCE);
    for session in &behind {
        let message = ToAgent { message: Some(to_agent::Message::Renew(RenewNow {})) };
        // There was room a moment ago; one that lacks it now is asked in its next session.
        let _ = session.try_send(Box::new(message));
    }
    Ok(Requeue::After(if behind.is_empty() { POLL_INTERVAL } else { NEXT_AGENTS }))
}
