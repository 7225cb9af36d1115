//! Receives the reports of an open session, and applies them in batches.
//!
//! A *prefetched* task waits on its node to start as soon as another ends.

use std::net::IpAddr;
use std::time::Duration;

use prost::Message as _;
use runyard_leader::reports::delay::may_delay;
use runyard_proto::agent::{FromAgent, Hello, Report, from_agent};
use runyard_requests::auth::revocation::StreamOwner;
use runyard_support::wall_ms;
use runyard_types::NodeName;
use tokio_stream::StreamExt as _;
use tonic::Streaming;

use crate::context::SessionContext;
use crate::{ingest, repeated_hello};

/// Size limit for one batch of reports. The resulting commands must fit in one log entry.
const REPORTS_BYTES_MAX: usize = 256 << 10;
/// Minimum interval between two batches of a node's reports. Workers that end within it share one
/// log entry.
const REPORT_BATCH_INTERVAL: Duration = Duration::from_millis(3);
/// The batch interval for a node with prefetched tasks. It can be longer, because the next tasks
/// start without waiting for the reports.
const PREFETCHED_BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// How long reports that only announce started work are held for batching.
const PROGRESS_BATCH_INTERVAL: Duration = Duration::from_millis(15);
/// How long reports are held while the node's prefetched tasks advance without the leader.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// How long the uncommitted part of a report waits for the next report before it is retried alone.
const UNCOMMITTED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A message on an open session. It is boxed, so that each agent's waiting task stays small.
enum SessionMessage {
    Report {
        report: Box<Report>,
        length: usize,
    },
    Hello(Box<Hello>),
    /// A message from a newer agent.
    Unknown,
}

impl From<FromAgent> for SessionMessage {
    fn from(message: FromAgent) -> Self {
        let length = message.encoded_len();
        match message.message {
            Some(from_agent::Message::Report(report)) => {
                Self::Report { report: Box::new(report), length }
            }
            Some(from_agent::Message::Hello(hello)) => Self::Hello(Box::new(hello)),
            None => Self::Unknown,
        }
    }
}

/// Receives and applies a node's reports, in batches, until its session ends.
pub(crate) async fn receive_agent_reports(
    ctx: SessionContext,
    node: NodeName,
    session: u64,
    caller: StreamOwner,
    peer_ip: Option<IpAddr>,
    incoming: Streaming<FromAgent>,
) {
    let mut incoming = incoming.map(|message| message.map(SessionMessage::from));
    let mut pending_reports: Vec<Report> = Vec::new();
    let mut last_ingested_at: Option<tokio::time::Instant> = None;
    'session: loop {
        let mut bytes = 0;
        let mut new_hello = None;
        let mut next = if pending_reports.is_empty() {
            Some(incoming.next().await)
        } else {
            // Part of a report awaits a retry. Cancel-safe: the stream keeps a partly received
            // message.
            tokio::time::timeout(UNCOMMITTED_RETRY_DELAY, incoming.next()).await.ok()
        };
        let is_retry_only = next.is_none();
        let batch_started_at = tokio::time::Instant::now();
        let mut may_wait = pending_reports.is_empty();

        while let Some(message) = next.take() {
            match message {
                Some(Ok(SessionMessage::Report { report, length })) => {
                    bytes += length;
                    may_wait =
                        may_wait && may_delay(&ctx.replicated.local_view().state, &node, &report);
                    pending_reports.push(*report);
                }
                // A hello ends the batch, so that it is applied in order.
                Some(Ok(SessionMessage::Hello(hello))) => {
                    new_hello = Some(hello);
                    break;
                }
                Some(Ok(SessionMessage::Unknown)) => may_wait = false,
                Some(Err(error)) => {
                    tracing::info!(%node, session, %error, "session failed");
                    break 'session;
                }
                None => {
                    tracing::info!(%node, session, "session closed");
                    break 'session;
                }
            }

            // Batch further reports into the same log entry. A worker that just started may finish
            // soon.
            let deadline = if may_wait {
                batch_started_at + DELAY_MAX
            } else if pending_reports.iter().all(ingest::has_only_progress_updates) {
                batch_started_at + PROGRESS_BATCH_INTERVAL
            } else {
                last_ingested_at.map_or(batch_started_at, |at| at + batch_interval(&ctx, &node))
            };
            if bytes < REPORTS_BYTES_MAX {
                // Cancel-safe: the stream keeps a partly received message. Messages that have
                // already arrived are taken even after the deadline.
                next = tokio::time::timeout_at(deadline, incoming.next()).await.ok();
            }
        }

        // If a newer session has taken over, this session's reports are stale.
        let is_newest = if is_retry_only {
            ctx.soft_state.session(&node).is_some_and(|newest| newest.id == session)
        } else {
            ctx.soft_state.record_heartbeat(&node, session)
        };
        if !is_newest {
            break;
        }
        // The response stream ends when the certificate expires or the node is removed; stop
        // accepting reports then too.
        if caller.check_access(&ctx.replicated, wall_ms()).is_err() {
            pending_reports.clear();
            break;
        }

        let report = ingest::merge_reports(pending_reports.drain(..));
        // Boxed to keep this future small: there are many sessions, and they are mostly idle.
        pending_reports
            .extend(Box::pin(ingest::ingest(&ctx.report_context(), &node, report)).await);
        last_ingested_at = Some(tokio::time::Instant::now());

        if let Some(hello) = new_hello
            && let Err(error) = Box::pin(repeated_hello::apply(&ctx, &node, &hello, peer_ip)).await
        {
            tracing::info!(%node, session, %error, "failed to apply repeated hello; ending the session");
            break;
        }
    }

    // Apply the reports that arrived just before the session ended.
    if ctx.soft_state.record_heartbeat(&node, session) && !pending_reports.is_empty() {
        let report = ingest::merge_reports(pending_reports);
        drop(Box::pin(ingest::ingest(&ctx.report_context(), &node, report)).await);
    }
    ctx.soft_state.close_session(&node, session);
    ctx.soft_state.wake_controllers();
}

/// Returns the batch interval for `node`'s reports.
fn batch_interval(ctx: &SessionContext, node: &NodeName) -> Duration {
    let view = ctx.replicated.local_view();
    let has_prefetched_tasks =
        view.state.nodes.get(node).is_some_and(|node| !node.prefetch_successors.is_empty());
    if has_prefetched_tasks { PREFETCHED_BATCH_INTERVAL } else { REPORT_BATCH_INTERVAL }
}
