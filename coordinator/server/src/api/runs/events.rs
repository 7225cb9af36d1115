//! Streams events, starting at a given event number.

use std::sync::Arc;
use std::time::Duration;

use runyard_history::event_filter::is_about;
use runyard_history::lookup::{self, run_events};
use runyard_proto::v1::{Event, EventsRequest};
use runyard_state::EventNumber;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::event_view;
use crate::api::names;
use crate::auth::{authentication, authorization};
use crate::context::ServerContext;

/// Maximum number of events read from one state view.
const BATCH: usize = 1_000;
/// Minimum interval between reads of the state when following. A burst of changes then costs one
/// read, however many watchers there are.
const INTERVAL: Duration = Duration::from_millis(20);
/// Minimum interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the events that `token` is authorized to see. With `follow`, continues until the client
/// disconnects; otherwise stops at the newest event.
pub(super) async fn events(
    ctx: ServerContext,
    token: String,
    request: EventsRequest,
    send: mpsc::Sender<Result<Event, Status>>,
) {
    let project = match names::project(&request.project) {
        Ok(project) => project,
        Err(error) => return drop(send.send(Err(error)).await),
    };
    let mut changes = ctx.replicated.watch();
    // The start position is inclusive.
    let mut next = (request.from_index, request.from_n);
    if request.from_index == 0 && request.limit > 0 {
        next = last(&ctx, &token, &project, &request).await;
    }
    // A following client that falls behind gets an error and must list again, because the read
    // model lacks the events of archived runs.
    let mut looks_back = !request.follow || request.from_index == 0;
    let mut marked: Option<Instant> = None;
    loop {
        let looked = Instant::now();
        changes.mark_unchanged();
        let view = ctx.replicated.local_view();
        let (index, floor) = (view.index, view.state.events_floor);
        let grants = authentication::current_token_grants(&view.state, &token);
        let here = view.state.events.range(next..).take(BATCH);
        let here: Vec<_> = here.map(|(number, event)| (*number, Arc::clone(event))).collect();
        // Drop the view before sending. Otherwise each stalled client would keep a whole state in
        // memory.
        drop(view);
        if looks_back && floor != (0, 0) && next <= floor {
            let found =
                lookup::events(&ctx.history_context(), &project, &request.subject, next, BATCH)
                    .await;
            if let Ok(found) = found.as_ref().map_err(drop)
                && found.next > next
            {
                for event in found.items.iter().filter(|event| authorization::sees(&grants, event))
                {
                    if send.send(Ok(event_view::event(event))).await.is_err() {
                        return;
                    }
                }
                next = found.next;
                continue;
            }
        }
        if next != (0, 0) && next <= floor {
            let (index, n) = floor;
            let text = format!(
                "events up to {index}.{n} are no longer retained on this coordinator; list again and resume \
                 from {}",
                index + 1
            );
            return drop(send.send(Err(Status::out_of_range(text))).await);
        }
        let full = here.len() == BATCH;
        for (number, event) in here {
            next = (number.0, number.1 + 1);
            if event.project.as_ref().is_some_and(|own| *own != project)
                || !is_about(&event, &request.subject)
                || !authorization::sees(&grants, &event)
            {
                continue;
            }
            if send.send(Ok(event_view::event(&event))).await.is_err() {
                return;
            }
        }
        if full {
            continue;
        }
        if !request.follow {
            return;
        }
        looks_back = false;
        if marked.is_none_or(|at| looked.duration_since(at) >= BOOKMARK_INTERVAL) {
            marked = Some(looked);
            let bookmark = Event { index, bookmark: true, ..Event::default() };
            if send.send(Ok(bookmark)).await.is_err() {
                return;
            }
        }
        let next_look = async {
            let changed = changes.changed().await;
            sleep_until(looked + INTERVAL).await;
            changed
        };
        tokio::select! {
            // Cancel-safe: a watch channel, a timer, and waiting for a channel to close.
            changed = next_look => if changed.is_err() { return },
            () = send.closed() => return,
        }
    }
}

/// Returns the number of the first of the last `limit` matching events, as far as it can be
/// determined.
async fn last(
    ctx: &ServerContext,
    token: &str,
    project: &runyard_types::ProjectName,
    request: &EventsRequest,
) -> EventNumber {
    let (view, limit) = (ctx.replicated.local_view(), request.limit as usize);
    let (floor, grants) =
        (view.state.events_floor, authentication::current_token_grants(&view.state, token));
    let here = view.state.events.iter().rev().filter(|(_, event)| {
        event.project.as_ref().is_none_or(|own| own == project)
            && is_about(event, &request.subject)
            && authorization::sees(&grants, event)
    });
    let here: Vec<EventNumber> = here.take(limit).map(|(number, _)| *number).collect();
    let first = here.last().copied().unwrap_or((floor.0, floor.1 + 1));
    if here.len() == limit || floor == (0, 0) {
        return first;
    }
    drop(view);
    let (project, subject) = (project.clone(), request.subject.clone());
    let ctx = ctx.clone();
    let found = tokio::task::spawn_blocking(move || {
        match run_events(&ctx.history_context(), &project, &subject) {
            Some(past) => past.map(|mut past| past.split_off(past.len().saturating_sub(limit))),
            None => ctx.read_model.newest(&project, &subject, limit),
        }
    });
    let older = found.await.ok().and_then(Result::ok).and_then(|all| Some(all.first()?.number));
    older.map_or(first, |older| older.min(first))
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
        let watch = events(stage.ctx.clone(), stage.pass().token, request, send);
        let mut watch = std::pin::pin!(watch);
        assert!(futures::poll!(&mut watch).is_pending());
        stage.wait_for_old_state_dropped().await;
    }
}
