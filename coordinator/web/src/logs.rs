//! Streams logs as server-sent events, resuming where a browser was disconnected.

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::Event;
use runyard_proto::v1::{LogRecord, LogsRequest};
use runyard_requests::auth::authorization::AuthzContext;
use runyard_requests::http_error::ApiError;
use runyard_requests::names;
use runyard_types::WorkerKey;
use serde::Deserialize;
use serde_json::json;

use crate::context::WebContext;
use crate::login::authenticated_request;
use crate::sse;
use crate::utf8::Utf8Decoder;

/// The query parameters for logs.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct LogFilter {
    project: String,
    follow: bool,
    /// Approximate number of trailing lines to return, or 0 for all.
    tail: u64,
    since_ms: u64,
    /// Whether to include only the tasks that did not succeed.
    failed: bool,
    /// The attempt's number, or 0 for the latest.
    attempt: u32,
    /// The worker's rank.
    worker: Option<u32>,
}

/// Streams the log records of a run, stage, task, attempt or worker. Each event's ID is
/// `WORKER@END`, where `END` is the offset after the record.
pub(crate) async fn stream(
    State(ctx): State<WebContext>,
    Extension(authorization): Extension<AuthzContext>,
    headers: HeaderMap,
    Path(target): Path<String>,
    Query(filter): Query<LogFilter>,
) -> Result<Response, ApiError> {
    let project = names::parse_project(&filter.project)?;
    let last_position =
        headers.get("last-event-id").and_then(|value| value.to_str().ok()).and_then(parse_event_id);
    let is_worker = WorkerKey::parse(&project, &target).is_ok();
    let from_offset = match &last_position {
        Some((_, offset)) if is_worker => *offset,
        _ => 0,
    };

    let request = LogsRequest {
        project: filter.project,
        target,
        follow: filter.follow,
        tail_lines: if last_position.is_some() { 0 } else { filter.tail },
        since_ms: filter.since_ms,
        failed: filter.failed,
        attempt: filter.attempt,
        worker: filter.worker,
        from_offset,
        // Read the workers' logs, not an agent's.
        system: false,
        // Do not interleave workers, because a stream resumes from a single worker's offset.
        together: false,
        without_trials: false,
    };
    let ctx = ctx.host.with_archived(&request.project, &request.target).await?;
    let source =
        ctx.host.runs().logs(authenticated_request(&headers, request)?).await?.into_inner();

    let placed_at = {
        let ctx = ctx.clone();
        move |worker: &str| {
            let view = ctx.replicated.local_view();
            let (attempt, _) = view.state.worker(&WorkerKey::parse(&project, worker).ok()?)?;
            Some(attempt.placed_at.0)
        }
    };
    let mut encoder = LogEventEncoder {
        resume: last_position
            .map(|(worker, offset)| LogResumePoint::new(worker, offset, &placed_at)),
        ..LogEventEncoder::default()
    };
    sse::respond(&ctx.replicated, authorization, source, move |record| {
        encoder.encode(record, &placed_at)
    })
}

fn parse_event_id(id: &str) -> Option<(String, u64)> {
    let (worker, offset) = id.rsplit_once('@')?;
    Some((worker.to_owned(), offset.parse().ok()?))
}

/// The position at which a browser was disconnected.
#[derive(Debug)]
struct LogResumePoint {
    worker: String,
    offset: u64,
    /// When that worker was placed. Workers are streamed in placement order.
    placed_at: Option<u64>,
    is_reached: bool,
}

impl LogResumePoint {
    fn new(worker: String, offset: u64, placed_at: impl Fn(&str) -> Option<u64>) -> Self {
        Self { placed_at: placed_at(&worker), worker, offset, is_reached: false }
    }

    /// Returns the part of a record that the browser has not received yet.
    fn unseen(
        &mut self,
        mut record: LogRecord,
        placed_at: impl Fn(&str) -> Option<u64>,
    ) -> Option<LogRecord> {
        if record.worker != self.worker {
            // A worker that was placed later has not been sent yet, whether or not the request
            // still covers the resumed worker.
            let was_sent = !self.is_reached && placed_at(&record.worker) <= self.placed_at;
            return (!was_sent).then_some(record);
        }

        self.is_reached = true;
        // Dropped output (`cut_bytes`) counts towards offsets too.
        let end = record.offset + record.cut_bytes + record.data.len() as u64;
        let is_end_of_log = record.end;
        if end <= self.offset && !is_end_of_log {
            return None;
        }

        if record.offset < self.offset && record.cut_bytes == 0 {
            let skip = usize::try_from(self.offset - record.offset)
                .unwrap_or(usize::MAX)
                .min(record.data.len());
            record.data = record.data.slice(skip..);
            record.offset = self.offset;
        }
        Some(record)
    }
}

/// Encodes log records as server-sent events.
#[derive(Debug, Default)]
struct LogEventEncoder {
    resume: Option<LogResumePoint>,
    worker: String,
    utf8: Utf8Decoder,
}

impl LogEventEncoder {
    fn encode(
        &mut self,
        record: LogRecord,
        placed_at: impl Fn(&str) -> Option<u64>,
    ) -> Option<Event> {
        let (id, data) = self.json(record, placed_at)?;
        Some(Event::default().event("record").id(id).data(data.to_string()))
    }

    fn json(
        &mut self,
        record: LogRecord,
        placed_at: impl Fn(&str) -> Option<u64>,
    ) -> Option<(String, serde_json::Value)> {
        let record = match &mut self.resume {
            Some(resume) => resume.unseen(record, placed_at)?,
            None => record,
        };

        if record.worker != self.worker {
            self.worker.clone_from(&record.worker);
            self.utf8 = Utf8Decoder::default();
        }
        let mut text = self.utf8.push(&record.data);
        if record.end || record.cut_bytes > 0 {
            text += &self.utf8.finish();
        }

        let end = record.offset + record.cut_bytes + record.data.len() as u64;
        // Exclude an incomplete character from the ID, so that it is sent again on resume.
        let id =
            format!("{}@{}", record.worker, end.saturating_sub(self.utf8.pending_len() as u64));
        let data = json!({
            "worker": record.worker, "offset": record.offset, "at_ms": record.at_ms, "stderr": record.stderr,
            "text": text, "cut_bytes": record.cut_bytes, "end": record.end,
        });
        Some((id, data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKERS: [&str; 3] = ["d-1/a.1:0", "d-1/b.1:0", "d-1/c.1:0"];

    fn placed_at(worker: &str) -> Option<u64> {
        WORKERS.iter().position(|candidate| *candidate == worker).map(|at| at as u64)
    }

    fn records() -> Vec<LogRecord> {
        let mut all = Vec::new();
        for worker in WORKERS {
            // Two of the record boundaries split a character.
            let bytes = "eins €zwei 🙂\ndrei\n".as_bytes();
            for (from, to) in [(0, 6), (6, 15), (15, 18), (18, 23)] {
                all.push(LogRecord {
                    worker: worker.to_owned(),
                    offset: from as u64,
                    data: bytes[from..to].into(),
                    ..LogRecord::default()
                });
            }
            all.push(LogRecord {
                worker: worker.to_owned(),
                offset: 23,
                end: true,
                ..LogRecord::default()
            });
        }
        all
    }

    #[test]
    fn log_stream_resumes_without_gaps_or_duplicates() {
        let mut uninterrupted = LogEventEncoder::default();
        let shown: Vec<_> = records()
            .into_iter()
            .filter_map(|record| uninterrupted.json(record, placed_at))
            .collect();
        let text = |shown: &[(String, serde_json::Value)]| {
            shown
                .iter()
                .map(|(_, data)| data["text"].as_str().unwrap_or_default().to_owned())
                .collect::<String>()
        };
        let expected = "eins €zwei 🙂\ndrei\n".repeat(3);
        assert_eq!(text(&shown), expected);
        for cut in 0..shown.len() {
            let (worker, offset) = parse_event_id(&shown[cut].0).expect("an id");
            let mut rest = LogEventEncoder {
                resume: Some(LogResumePoint::new(worker, offset, placed_at)),
                ..LogEventEncoder::default()
            };
            let after: Vec<_> =
                records().into_iter().filter_map(|record| rest.json(record, placed_at)).collect();
            assert_eq!(
                text(&shown[..=cut]) + &text(&after),
                expected,
                "cut behind {}",
                shown[cut].0
            );
        }
    }

    #[test]
    fn a_new_attempt_is_shown_from_its_beginning() {
        let mut lines = LogEventEncoder {
            resume: Some(LogResumePoint::new("d-1/a.1:0".to_owned(), 8, placed_at)),
            ..LogEventEncoder::default()
        };
        let new = records().into_iter().filter(|record| record.worker == WORKERS[1]);
        assert_eq!(new.filter_map(|record| lines.json(record, placed_at)).count(), 5);
    }
}
