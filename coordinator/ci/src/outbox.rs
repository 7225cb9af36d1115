//! Delivers the outbox: commit statuses, pull request comments and notifications.
//!
//! Each destination has its own queue and at most one delivery in flight, so one that is down or
//! hangs delays no other. An item is cleared only after it was sent. A new leader may therefore
//! send it again, which is harmless: statuses and comments are overwritten, and a signed
//! notification keeps its ID.

mod comment;
mod destination;
mod headline;
mod link;
mod markup;
mod notification;
mod pull_remarks;
mod queue;
mod rechecks;
pub(crate) mod reply;
mod run_details;
mod run_summary;
mod send;
mod status;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use runyard_state::{ClearOutbox, Command, State};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::destination::{Destination, DestinationId};
use crate::context::CiContext;

/// Delay between a state change and the pass over the outbox, which coalesces a burst of changes.
const COALESCE_DELAY: Duration = Duration::from_millis(50);
/// How often waiting items are checked. Nothing is checked while the outbox is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the end of a poll is looked for while there are statuses to [recheck](rechecks).
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of items per `ClearOutbox` command.
const CLEAR_ITEMS_MAX: usize = 500;

type Destinations = BTreeMap<DestinationId, Destination>;

/// Delivers the outbox until `stop` is cancelled, which abandons the deliveries in flight.
pub async fn run(ctx: CiContext, stop: CancellationToken) {
    let started = Instant::now();
    let now_ms = || u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut changes = ctx.replicated.watch();
    let mut outbox = State::default().ci.outbox;
    let mut repositories = State::default().ci.repositories;
    let mut has_rechecks = false;
    let mut destinations = Destinations::new();
    let mut sending = FuturesUnordered::new();
    let mut clearing = FuturesUnordered::new();

    loop {
        changes.mark_unchanged();
        let view = ctx.replicated.local_view();
        if !outbox.ptr_eq(&view.state.ci.outbox) {
            outbox = view.state.ci.outbox.clone();
            distribute(&mut destinations, &view.state, now_ms());
        }

        if !repositories.ptr_eq(&view.state.ci.repositories) {
            repositories = view.state.ci.repositories.clone();
            has_rechecks = add_rechecked_repositories(&mut destinations, &view.state);
        }

        if !outbox.is_empty() || has_rechecks {
            for (id, destination) in &mut destinations {
                if let Some(delivery) = destination.start_delivery(&ctx, &view.state, now_ms()) {
                    let (ctx, id) = (&ctx, id.clone());
                    sending
                        .push(async move { (id, send::deliver(ctx, &delivery).await, delivery) });
                }
            }
            if clearing.is_empty() {
                clearing.extend(clear_command(&destinations).map(|command| clear(&ctx, command)));
            }
        }
        drop(view);

        tokio::select! {
            // Cancel-safe: unfinished futures stay in their sets, and each pass rereads the state.
            () = stop.cancelled() => return,
            Some((id, outcome, delivery)) = sending.next() => {
                if let Some(destination) = destinations.get_mut(&id) {
                    destination.finish_delivery(&ctx, &delivery, outcome, now_ms());
                }
            }
            Some(()) = clearing.next() => {}
            is_open = next_change(&mut changes) => if !is_open { return },
            () = sleep(POLL_INTERVAL), if !outbox.is_empty() => {}
            () = sleep(RECHECK_INTERVAL), if has_rechecks => {}
        }
    }
}

/// Gives each destination its items of the outbox.
fn distribute(destinations: &mut Destinations, state: &State, now_ms: u64) {
    let mut items: BTreeMap<DestinationId, Vec<_>> = BTreeMap::new();
    for (key, item) in &state.ci.outbox {
        if let Some(id) = DestinationId::for_item(key, item) {
            items.entry(id).or_default().push((key.clone(), item.clone()));
        }
    }

    for id in items.keys() {
        destinations.entry(id.clone()).or_insert_with(|| Destination::new(id.clone()));
    }
    destinations.retain(|id, destination| {
        destination.queue.set_items(items.remove(id).unwrap_or_default(), now_ms);
        destination.is_needed(state)
    });
}

/// Adds the repositories that have statuses to recheck, and returns whether there are any.
fn add_rechecked_repositories(destinations: &mut Destinations, state: &State) -> bool {
    let repositories = state.ci.repositories.iter();
    let mut has_rechecks = false;
    for (key, _) in repositories.filter(|(_, repository)| rechecks::are_needed(repository)) {
        let id = DestinationId::Repository(key.clone());
        destinations.entry(id.clone()).or_insert_with(|| Destination::new(id));
        has_rechecks = true;
    }
    has_rechecks
}

/// Returns the command that clears the items that were delivered or given up, if there are any.
fn clear_command(destinations: &Destinations) -> Option<ClearOutbox> {
    let finished = destinations.values().flat_map(|destination| destination.queue.finished());
    let items: Vec<_> = finished.take(CLEAR_ITEMS_MAX).collect();
    (!items.is_empty()).then_some(ClearOutbox { items })
}

/// Proposes `command`, and then waits so that the next batch can fill. After a failure the items
/// are part of that batch.
async fn clear(ctx: &CiContext, command: ClearOutbox) {
    if let Err(error) = ctx.replicated.propose(Command::ClearOutbox(command)).await {
        tracing::debug!(%error, "failed to clear delivered outbox items");
    }
    sleep(POLL_INTERVAL).await;
}

/// Waits for a state change and those that follow it at once. Returns `false` on shutdown.
async fn next_change(changes: &mut watch::Receiver<u64>) -> bool {
    let is_open = changes.changed().await.is_ok();
    sleep(COALESCE_DELAY).await;
    is_open
}
