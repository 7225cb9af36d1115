//! Streams events, starting at a given event number.
//!
//! An event number is a Raft log index and a position among that entry's events; `(0, 0)` precedes
//! all events. The state drops old events, which are then read from the read model or the archive.

use std::sync::Arc;
use std::time::Duration;

use runyard_history::event_filter::{is_about, matches_search};
use runyard_history::lookup::{self, run_events};
use runyard_proto::v1::{Event, EventsRequest};
use runyard_requests::auth::{authentication, authorization};
use runyard_requests::{event_view, names};
use runyard_state::EventNumber;
use runyard_state::entity::Grants;
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use crate::context::ServerContext;

/// Maximum number of events read from one state view.
const BATCH_EVENTS_MAX: usize = 1_000;
/// Minimum interval between reads of the state when following. A burst of changes then costs one
/// read, however many watchers there are.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum interval between bookmarks: empty events that tell the client the current log index.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the events that `token` is authorized to see. With `follow`, continues until the client
/// disconnects; otherwise stops at the newest event.
pub(super) async fn events(
    ctx: ServerContext,
    token: String,
    request: EventsRequest,
    sender: mpsc::Sender<Result<Event, Status>>,
) {
    let project = match names::parse_project(&request.project) {
        Ok(project) => project,
        Err(error) => return drop(sender.send(Err(error)).await),
    };

    let mut changes = ctx.replicated.watch();
    // The start position is inclusive.
    let mut next_number = (request.from_index, request.from_n);
    if request.from_index == 0 && request.limit > 0 {
        next_number = tail_start(&ctx, &token, &project, &request).await;
    }

    // A following client that falls behind gets an error and must list again, because the read
    // model lacks the events of archived runs.
    let mut may_read_history = !request.follow || request.from_index == 0;
    let mut last_bookmark_at: Option<Instant> = None;

    loop {
        let read_at = Instant::now();
        changes.mark_unchanged();
        let view = ctx.replicated.local_view();
        let index = view.index;
        let last_dropped = view.state.events_floor;
        let grants = authentication::current_token_grants(&view.state, &token);
        let batch = view.state.events.range(next_number..).take(BATCH_EVENTS_MAX);
        let batch: Vec<_> = batch.map(|(number, event)| (*number, Arc::clone(event))).collect();
        // Drop the view before sending. Otherwise each stalled client would keep a whole state in
        // memory.
        drop(view);

        if may_read_history && last_dropped != (0, 0) && next_number <= last_dropped {
            let history_page = lookup::events(
                &ctx.history_context(),
                &project,
                &request.subject,
                next_number,
                BATCH_EVENTS_MAX,
            )
            .await;
            if let Ok(history_page) = history_page.as_ref().map_err(drop)
                && history_page.next > next_number
            {
                for event in history_page
                    .items
                    .iter()
                    .filter(|event| authorization::may_see_event(&grants, event))
                    .filter(|event| matches_search(event, &request.search))
                {
                    if sender.send(Ok(event_view::event(event))).await.is_err() {
                        return;
                    }
                }
                next_number = history_page.next;
                continue;
            }
        }

        if next_number != (0, 0) && next_number <= last_dropped {
            return drop(sender.send(Err(not_retained(last_dropped))).await);
        }

        let is_batch_full = batch.len() == BATCH_EVENTS_MAX;
        for (number, event) in batch {
            next_number = (number.0, number.1 + 1);
            if !is_selected(&event, &project, &request, &grants) {
                continue;
            }
            if sender.send(Ok(event_view::event(&event))).await.is_err() {
                return;
            }
        }
        if is_batch_full {
            continue;
        }
        if !request.follow {
            return;
        }

        may_read_history = false;
        if last_bookmark_at.is_none_or(|at| read_at.duration_since(at) >= BOOKMARK_INTERVAL) {
            last_bookmark_at = Some(read_at);
            let bookmark = Event { index, bookmark: true, ..Event::default() };
            if sender.send(Ok(bookmark)).await.is_err() {
                return;
            }
        }

        let next_change = async {
            let changed = changes.changed().await;
            sleep_until(read_at + READ_INTERVAL).await;
            changed
        };
        tokio::select! {
            // Cancel-safe: a watch channel, a timer, and waiting for a channel to close.
            changed = next_change => if changed.is_err() { return },
            () = sender.closed() => return,
        }
    }
}

/// Returns whether `request` in `project` covers the event, and `grants` may see it.
fn is_selected(
    event: &runyard_state::Event,
    project: &ProjectName,
    request: &EventsRequest,
    grants: &Grants,
) -> bool {
    event.project.as_ref().is_none_or(|event_project| event_project == project)
        && is_about(event, &request.subject)
        && authorization::may_see_event(grants, event)
        && matches_search(event, &request.search)
}

/// Returns the error for a stream that needs events up to `last_dropped`, which the state has dropped.
fn not_retained(last_dropped: EventNumber) -> Status {
    let (index, n) = last_dropped;
    Status::out_of_range(format!(
        "events up to {index}.{n} are no longer retained on this coordinator; list again and resume \
         from {}",
        index + 1
    ))
}

/// Returns the number of the first of the last `limit` matching events, as far as it can be
/// determined.
async fn tail_start(
    ctx: &ServerContext,
    token: &str,
    project: &ProjectName,
    request: &EventsRequest,
) -> EventNumber {
    let view = ctx.replicated.local_view();
    let limit = request.limit as usize;
    let last_dropped = view.state.events_floor;
    let grants = authentication::current_token_grants(&view.state, token);

    let in_state = view
        .state
        .events
        .iter()
        .rev()
        .filter(|(_, event)| is_selected(event, project, request, &grants));
    let in_state: Vec<EventNumber> = in_state.take(limit).map(|(number, _)| *number).collect();
    let first_in_state = in_state.last().copied().unwrap_or((last_dropped.0, last_dropped.1 + 1));
    if in_state.len() == limit || last_dropped == (0, 0) {
        return first_in_state;
    }
    drop(view);

    let (ctx, project, request) = (ctx.clone(), project.clone(), request.clone());
    let history = blocking(move || {
        // A hidden event must not count toward the limit, or the result would betray its text.
        let is_wanted =
            |event: &runyard_state::Event| is_selected(event, &project, &request, &grants);
        match run_events(&ctx.history_context(), &project, &request.subject) {
            Some(archived) => archived.map(|mut archived| {
                archived.retain(is_wanted);
                archived.split_off(archived.len().saturating_sub(limit))
            }),
            None => ctx.read_model.search_events(&project, &request.subject, limit, is_wanted),
        }
    });
    let first_in_history =
        history.await.ok().and_then(Result::ok).and_then(|events| Some(events.first()?.number));
    first_in_history.map_or(first_in_state, |first_in_history| first_in_history.min(first_in_state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestServer;

    #[tokio::test]
    async fn stalled_event_watcher_does_not_retain_old_state() {
        let stage = TestServer::new().await;
        let (send, _unread) = mpsc::channel(1);
        send.try_send(Ok(Event::default())).expect("there is room for one");
        let request = EventsRequest { follow: true, ..EventsRequest::default() };
        let watch = events(stage.ctx.clone(), stage.pass().token_id, request, send);
        let mut watch = std::pin::pin!(watch);
        assert!(futures::poll!(&mut watch).is_pending());
        stage.peer.wait_for_old_state_dropped().await;
    }
}
