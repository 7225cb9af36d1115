//! Pushes each node's desired set, which lists what the node should be running, to its agent.

use std::time::Duration;

use runyard_leader::push::PushState;
use runyard_leader::soft_state::SessionSender;
use runyard_proto::agent::{InputPrefetch, ToAgent, to_agent};
use runyard_types::NodeName;

use crate::context::SessionContext;

/// Sends the node its full desired set, and the inputs to prefetch, whenever they change. Changes made
/// while the connection is busy are coalesced.
pub(crate) async fn push_desired(ctx: SessionContext, node: NodeName, sender: SessionSender) {
    let mut changes = ctx.replicated.watch();
    let mut push_state = PushState::default();
    let mut prefetches = ctx.soft_state.watch_input_prefetches();
    let mut sent_prefetch = InputPrefetch::default();

    loop {
        let Ok(permit) = sender.reserve().await else { return };
        changes.mark_unchanged();
        let now_ms = ctx.soft_state.leadership_age_ms();
        let update = {
            let view = ctx.replicated.local_view();
            push_state.next_update(
                &ctx.soft_state,
                &view,
                ctx.identity.generation,
                &node,
                now_ms,
                || ctx.identity.encryption_key_for_state(&view.state).ok(),
            )
        };
        if let Some(desired_set) = update {
            permit
                .send(Box::new(ToAgent { message: Some(to_agent::Message::Desired(desired_set)) }));
        }

        let prefetch = prefetches.borrow_and_update().get(&node).cloned().unwrap_or_default();
        if prefetch != sent_prefetch {
            sent_prefetch.clone_from(&prefetch);
            let message = Some(to_agent::Message::InputPrefetch(prefetch));
            let Ok(()) = sender.send(Box::new(ToAgent { message })).await else { return };
        }

        let delay = push_state
            .recheck_at_ms
            .map(|until_ms| Duration::from_millis(until_ms.saturating_sub(now_ms)));
        tokio::select! {
            // Cancel-safe: no branch consumes data.
            changed = changes.changed() => if changed.is_err() { return },
            changed = prefetches.changed() => if changed.is_err() { return },
            () = sleep_or_wait_forever(delay) => {}
            () = sender.closed() => return,
        }
    }
}

async fn sleep_or_wait_forever(delay: Option<Duration>) {
    match delay {
        Some(delay) => tokio::time::sleep(delay).await,
        None => std::future::pending().await,
    }
}
