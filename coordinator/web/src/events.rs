//! The event endpoints: past events from the read model, and new events as a server-sent event
//! stream.

use axum::extract::{Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::Event;
use axum::{Extension, Json};
use runyard_history::event_filter::matches_search;
use runyard_history::lookup;
use runyard_proto::v1;
use runyard_requests::auth::authentication;
use runyard_requests::auth::authorization::{self, AuthzContext};
use runyard_requests::auth::credentials::credentials;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::http_error::{API_VERSION, ApiError};
use runyard_requests::{event_view, names};
use runyard_state::EventNumber;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;
use tonic::Status;

use crate::context::WebContext;
use crate::json::{JsonResult, message_to_json};
use crate::login::authenticated_request;
use crate::{api, sse};

/// Maximum number of events per page.
const PAGE_EVENTS_MAX: u32 = 1_000;

/// The query parameters for events.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct EventFilter {
    project: String,
    /// The first event number to return, as `index.n`: a Raft log index and a position among that
    /// entry's events. Empty means the oldest retained event.
    from: String,
    /// What the events must be about, such as a run or a node. Empty selects all.
    subject: String,
    /// Text that the subject, kind or message must contain, ignoring case.
    search: String,
    /// The page size; 0 means the maximum.
    limit: u32,
    /// If non-zero, return this many of the newest events instead of starting at `from`.
    last: u32,
}

/// Returns a page of events, oldest first, with the cursor for the next page.
pub(crate) async fn list(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Query(filter): Query<EventFilter>,
) -> JsonResult {
    let principal = authentication::authenticate_header(
        &ctx.replicated.local_view().state,
        &credentials(&headers)?,
    )?;
    if filter.last > 0 {
        return newest(ctx, &headers, filter).await;
    }

    let project = names::parse_project(&filter.project)?;
    let from = match filter.from.as_str() {
        "" => (0, 0),
        text => parse_event_number(text)?,
    };
    let limit = if filter.limit == 0 { PAGE_EVENTS_MAX } else { filter.limit.min(PAGE_EVENTS_MAX) }
        as usize;

    let index = ctx.replicated.linearizable_view().await.map_err(proposal_status)?.index;
    let page = lookup::events(&ctx.history, &project, &filter.subject, from, limit).await;
    let page = page.map_err(api::read_model_error)?;

    let items = page
        .items
        .iter()
        .filter(|event| authorization::may_see_event(&principal.grants, event))
        .filter(|event| matches_search(event, &filter.search))
        .map(|event| event_json(&event_view::event(event)))
        .collect::<Result<Vec<_>, _>>()?;
    let (next_index, next_n) = page.next;
    let next = format!("{next_index}.{next_n}");
    Ok(Json(json!({ "api_version": API_VERSION, "index": index, "items": items, "next": next })))
}

async fn newest(ctx: WebContext, headers: &HeaderMap, filter: EventFilter) -> JsonResult {
    let index = ctx.replicated.local_view().index;
    let request = v1::EventsRequest {
        project: filter.project,
        subject: filter.subject,
        search: filter.search,
        limit: filter.last.min(PAGE_EVENTS_MAX),
        ..v1::EventsRequest::default()
    };

    let mut source =
        ctx.host.runs().events(authenticated_request(headers, request)?).await?.into_inner();
    let mut items = Vec::new();
    while let Some(event) = source.next().await {
        items.push(event_json(&event?)?);
    }
    Ok(Json(json!({ "api_version": API_VERSION, "index": index, "items": items })))
}

fn event_json(event: &v1::Event) -> Result<Value, ApiError> {
    message_to_json("runyard.v1.Event", event)
}

fn parse_event_number(text: &str) -> Result<EventNumber, Status> {
    let parse = || {
        let (index, n) = text.split_once('.').unwrap_or((text, "0"));
        Some((index.parse().ok()?, n.parse().ok()?))
    };
    parse().ok_or_else(|| {
        Status::invalid_argument(format!(
            "invalid event number `{text}`; expected a number such as 1234.0"
        ))
    })
}

/// Returns the event number after the last one that a browser received. It saturates.
fn next_event_number(last: EventNumber) -> EventNumber {
    match last {
        (u64::MAX, u32::MAX) => last,
        (index, u32::MAX) => (index + 1, 0),
        (index, n) => (index, n + 1),
    }
}

/// Streams new events, starting now or resuming where a browser was disconnected. A bookmark is a
/// progress marker: its ID means that no more events with its log index follow.
pub(crate) async fn stream(
    State(ctx): State<WebContext>,
    Extension(authorization): Extension<AuthzContext>,
    headers: HeaderMap,
    Query(filter): Query<EventFilter>,
) -> Result<Response, ApiError> {
    let last_event_id = headers.get("last-event-id").and_then(|value| value.to_str().ok());
    let (from_index, from_n) = match (last_event_id, filter.from.as_str()) {
        (Some(last_event_id), _) => next_event_number(parse_event_number(last_event_id)?),
        (None, "") => (ctx.replicated.local_view().index + 1, 0),
        (None, from) => parse_event_number(from)?,
    };

    let request = v1::EventsRequest {
        project: filter.project,
        from_index,
        from_n,
        follow: true,
        subject: filter.subject,
        search: filter.search,
        limit: 0,
    };
    let source =
        ctx.host.runs().events(authenticated_request(&headers, request)?).await?.into_inner();

    sse::respond(&ctx.replicated, authorization, source, |event| {
        let n = if event.bookmark { u32::MAX } else { event.n };
        let name = if event.bookmark { "bookmark" } else { "event" };
        let json = event_json(&event).ok()?;
        Some(Event::default().event(name).id(format!("{}.{n}", event.index)).data(json.to_string()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_stream_resumes_after_last_event_id() {
        assert_eq!(parse_event_number("12.3").map(next_event_number).expect("a number"), (12, 4));
        assert_eq!(parse_event_number("12").expect("a number"), (12, 0));
        assert_eq!(next_event_number((12, u32::MAX)), (13, 0), "behind a bookmark");
        for bad in ["", "x", "1.x", "1.2.3", "-1.0"] {
            assert!(parse_event_number(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn largest_last_event_id_does_not_overflow() {
        let last = parse_event_number("18446744073709551615.4294967295").expect("a number");
        assert_eq!(next_event_number(last), last);
        assert_eq!(next_event_number((u64::MAX, 0)), (u64::MAX, 1));
    }
}
