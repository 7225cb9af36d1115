//! Reads a worker's log from an offset to its end, from both sealed segments and the agent's live
//! tail.
//!
//! *Sealed* segments are in the blob store. The agent *claims* a tail request by opening a stream
//! with the request's ticket.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use runyard_blobs::BlobStore;
use runyard_blobs::manifest_chain::segments_from;
use runyard_blobs::segment::{Segment, SegmentRecord};
use runyard_leader::soft_state::SessionSender;
use runyard_proto::agent::{TailRequest, ToAgent, to_agent};
use runyard_proto::v1::LogRecord;
use runyard_requests::grpc_status;
use runyard_state::entity::{Liveness, SealProgress};
use runyard_transport::task::blocking;
use runyard_types::{Digest, WorkerKey};
use tokio::sync::mpsc;
use tonic::Status;

use crate::context::LogReaderContext;

/// A request to read one worker's log.
#[derive(Debug, Clone)]
pub struct LogReadPlan {
    pub worker: WorkerKey,
    pub from_offset: u64,
    pub since_ms: u64,
    /// Whether to wait for new output.
    pub follow: bool,
}

/// A log that is complete, and short enough to be read into memory with others.
#[derive(Debug)]
pub struct ShortLog {
    plan: LogReadPlan,
    manifest: Option<Digest>,
}

/// The channel that delivers log records to the reader.
pub type LogSink = mpsc::Sender<Result<LogRecord, Status>>;

/// Retry delay when the agent cannot be reached.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a live tail may be idle before checking whether the log is complete or the session has
/// closed.
const IDLE_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 2_000 });
/// Number of idle timeouts after which a tail request that the agent has not claimed is sent again.
const IDLE_TIMEOUTS_BEFORE_RESEND: u32 = 15;

/// Short logs are read in groups, several at once. That takes at most 4 MiB for a request.
const SHORT_LOG_BYTES_MAX: u64 = 64 << 10;
const SHORT_LOGS_PER_GROUP: usize = 16;
const CONCURRENT_GROUPS: usize = 4;

/// A reader's position in one log.
pub(super) struct LogReadCursor<'a> {
    /// The log's name, as sent in its records.
    pub(super) log_name: String,
    pub(super) since_ms: u64,
    pub(super) offset: u64,
    pub(super) sink: &'a LogSink,
}

/// Sends a worker's log records in order, without gaps or duplicates, then an `end` record once the
/// log is complete.
///
/// Returns `false` if the reader has disconnected.
pub async fn follow_worker_log(
    ctx: &LogReaderContext,
    plan: &LogReadPlan,
    sink: &LogSink,
) -> Result<bool, Status> {
    let mut cursor = LogReadCursor::new(plan, sink);
    let mut changes = ctx.replicated.watch();
    loop {
        changes.mark_unchanged();
        let view = ctx.replicated.local_view();
        let Some((attempt, worker)) = view.state.worker(&plan.worker) else {
            return Err(Status::not_found(format!("worker {} not found", plan.worker)));
        };
        let sealed = worker.log.clone();
        let node = worker.node.clone();
        let has_ended = attempt.outcome.is_some();
        // A removed node does not count as lost: the leader closes its logs, so wait for that.
        let liveness = view.state.nodes.get(&node).map(|node| node.liveness);
        let is_lost = liveness == Some(Liveness::Lost);
        drop(view);

        if !read_sealed(ctx, plan, &sealed, &mut cursor).await? {
            return Ok(false);
        }
        if sealed.complete {
            return Ok(cursor.send_end().await);
        }

        // After a failover, resume following as soon as the agent reconnects.
        let session = if plan.follow && liveness.is_some() && !is_lost {
            ctx.soft_state.wait_for_session(&node).await
        } else {
            ctx.soft_state.session(&node)
        };
        match session {
            Some(session) => {
                let request = TailRequest {
                    project: plan.worker.attempt.task.project.to_string(),
                    worker: plan.worker.to_string(),
                    follow: plan.follow,
                    ..Default::default()
                };
                let is_complete = || {
                    let view = ctx.replicated.local_view();
                    view.state.worker(&plan.worker).is_none_or(|(_, worker)| worker.log.complete)
                };
                if !read_live(ctx, &session.sender, request, &mut cursor, is_complete).await {
                    return Ok(false);
                }
                // Do not read until no new data arrives: that never happens if the stage keeps
                // writing.
                if !plan.follow && (has_ended || cursor.offset >= sealed_to(ctx, plan)) {
                    return Ok(true);
                }
            }
            // Output that a lost node did not seal may never arrive.
            None if !plan.follow || has_ended && is_lost => return Ok(true),
            None => {}
        }

        tokio::select! {
            // Cancel-safe: no branch consumes data.
            changed = changes.changed() => if changed.is_err() { return Ok(false) },
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            () = sink.closed() => return Ok(false),
        }
    }
}

/// Sends what [`follow_worker_log`] would send for each of `logs` in turn, but reads ahead.
///
/// Returns `false` if the reader has disconnected.
pub async fn send_short_logs(
    ctx: &LogReaderContext,
    logs: Vec<ShortLog>,
    sink: &LogSink,
) -> Result<bool, Status> {
    let mut logs = logs.into_iter().peekable();
    let mut reads = Vec::new();
    while logs.peek().is_some() {
        let group: Vec<ShortLog> = logs.by_ref().take(SHORT_LOGS_PER_GROUP).collect();
        let store = ctx.store.clone();
        let read = move || group.into_iter().map(|log| (log.read(&store), log)).collect::<Vec<_>>();
        // The block keeps the read from starting before its turn.
        reads.push(async move {
            blocking(read).await.map_err(grpc_status::task_failed("read a log segment"))
        });
    }

    let mut groups = stream::iter(reads).buffered(CONCURRENT_GROUPS);
    while let Some(group) = groups.next().await {
        for (segments, log) in group? {
            let mut cursor = LogReadCursor::new(&log.plan, sink);
            for bytes in segments? {
                if !cursor.send_segment(bytes).await? {
                    return Ok(false);
                }
            }
            if !cursor.send_end().await {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

impl ShortLog {
    /// Returns `None` if the log is incomplete or long.
    pub fn new(plan: LogReadPlan, sealed: &SealProgress) -> Option<Self> {
        let is_short = sealed.complete && sealed.sealed_to <= SHORT_LOG_BYTES_MAX;
        let manifest = if plan.from_offset < sealed.sealed_to { sealed.manifest } else { None };
        is_short.then_some(Self { plan, manifest })
    }

    /// Returns the encoded segments from the plan's offset on.
    fn read(&self, store: &BlobStore) -> Result<Vec<Bytes>, Status> {
        let project = &self.plan.worker.attempt.task.project;
        let segments = segments_from(store, project, self.manifest, self.plan.from_offset)
            .map_err(grpc_status::manifest_chain_status)?;
        let blobs = segments.iter().map(|segment| store.get_blob(project, &segment.digest));
        blobs.collect::<Result<Vec<_>, _>>().map_err(grpc_status::store_status)
    }
}

/// Returns the log's current sealed offset. Earlier data may already be gone from the agent's
/// spool.
fn sealed_to(ctx: &LogReaderContext, plan: &LogReadPlan) -> u64 {
    ctx.replicated
        .local_view()
        .state
        .worker(&plan.worker)
        .map_or(0, |(_, worker)| worker.log.sealed_to)
}

async fn read_sealed(
    ctx: &LogReaderContext,
    plan: &LogReadPlan,
    sealed: &SealProgress,
    cursor: &mut LogReadCursor<'_>,
) -> Result<bool, Status> {
    if cursor.offset >= sealed.sealed_to {
        return Ok(true);
    }

    let project = plan.worker.attempt.task.project.clone();
    let segments = segments_from(&ctx.store, &project, sealed.manifest, cursor.offset);
    for segment_ref in segments.map_err(grpc_status::manifest_chain_status)? {
        let store = ctx.store.clone();
        let project = project.clone();
        let digest = segment_ref.digest;
        let bytes = blocking(move || store.get_blob(&project, &digest))
            .await
            .map_err(grpc_status::task_failed("read a log segment"))?
            .map_err(grpc_status::store_status)?;
        if !cursor.send_segment(bytes).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Streams the live tail that `template` selects from the agent. Returns `false` if the reader has
/// disconnected.
pub(super) async fn read_live(
    ctx: &LogReaderContext,
    session: &SessionSender,
    template: TailRequest,
    cursor: &mut LogReadCursor<'_>,
    is_complete: impl Fn() -> bool,
) -> bool {
    // The agent's `Tail` request may get lost, so ask again after a timeout.
    let mut idle_timeouts_max = IDLE_TIMEOUTS_BEFORE_RESEND;
    loop {
        let mut tail = ctx.log_tails.open();
        let request =
            TailRequest { ticket: tail.id.clone(), from: cursor.offset, ..template.clone() };
        let message = ToAgent { message: Some(to_agent::Message::Tail(request)) };
        if session.send(Box::new(message)).await.is_err() {
            return true;
        }

        let mut idle_timeouts = 0;
        while idle_timeouts < idle_timeouts_max || tail.is_claimed() {
            tokio::select! {
                // Cancel-safe: a part that was not received stays in the channel.
                part = tail.responses.recv() => {
                    let Some(part) = part else { return true };
                    let record = SegmentRecord {
                        offset: part.offset,
                        at_ms: part.at_ms,
                        stderr: part.stderr,
                        data: part.data,
                        dropped_bytes: part.cut_bytes,
                    };
                    if !cursor.send(record).await {
                        return false;
                    }
                }
                () = cursor.sink.closed() => return false,
                // An agent that never connected, or died while connecting, must not block the
                // reader forever.
                () = tokio::time::sleep(IDLE_TIMEOUT) => {
                    idle_timeouts += 1;
                    if is_complete() || session.is_closed() {
                        return true;
                    }
                }
            }
        }

        // Back off: the request may instead be stuck behind data that other readers have not
        // consumed, and retries would queue there too.
        idle_timeouts_max = idle_timeouts_max.saturating_mul(2);
    }
}

impl<'a> LogReadCursor<'a> {
    fn new(plan: &LogReadPlan, sink: &'a LogSink) -> Self {
        let log_name = plan.worker.to_string();
        Self { log_name, since_ms: plan.since_ms, offset: plan.from_offset, sink }
    }

    /// Sends an encoded segment's records from the cursor on. Returns `false` if the reader has
    /// disconnected.
    async fn send_segment(&mut self, bytes: Bytes) -> Result<bool, Status> {
        let segment = Segment::open(bytes).map_err(|error| Status::data_loss(error.to_string()))?;
        for record in segment.records_from(self.offset) {
            let record = record.map_err(|error| Status::data_loss(error.to_string()))?;
            if !self.send(record).await {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Marks the log as complete. Returns `false` if the reader has disconnected.
    async fn send_end(self) -> bool {
        let Self { log_name: worker, offset, sink, .. } = self;
        sink.send(Ok(LogRecord { worker, offset, end: true, ..Default::default() })).await.is_ok()
    }

    /// Sends the part of `record` at or after the cursor, and advances the cursor to the record's
    /// end. Returns `false` if the reader has disconnected.
    async fn send(&mut self, mut record: SegmentRecord) -> bool {
        let cursor_offset = self.offset;
        let end = record.end();
        self.offset = cursor_offset.max(end);
        if record.at_ms < self.since_ms || end <= cursor_offset && record.dropped_bytes == 0 {
            return !self.sink.is_closed();
        }

        if record.offset < cursor_offset && record.dropped_bytes == 0 {
            let skip = usize::try_from(cursor_offset - record.offset).unwrap_or(usize::MAX);
            record.data = record.data.slice(skip.min(record.data.len())..);
            record.offset = cursor_offset;
        }
        let record = LogRecord {
            worker: self.log_name.clone(),
            offset: record.offset,
            at_ms: record.at_ms,
            stderr: record.stderr,
            data: record.data,
            cut_bytes: record.dropped_bytes,
            end: false,
        };
        self.sink.send(Ok(record)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use futures::poll;
    use runyard_leader::soft_state::LeaderSoftState;
    use runyard_state::entity::TaskResult;
    use runyard_state::{Command, FinishAttempt, RemoveNode, SetLiveness};
    use runyard_test_state::StateFixture;
    use runyard_testkit::scaled_timeout;
    use runyard_types::{NodeName, Outcome};

    use super::*;
    use crate::testing::TestPeer;

    /// Returns a leader with a frozen clock, which would therefore wait for a node forever, and a
    /// plan to follow a log that this node has not sealed yet.
    async fn new_leader(then: impl FnOnce(&mut StateFixture, NodeName)) -> (TestPeer, LogReadPlan) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: one\nstages: { a: { run: x } }\n");
        env.queue("one-1/a", Vec::new());
        let attempt = env.place("one-1/a", &["n1"]);
        env.ok(Command::FinishAttempt(Box::new(FinishAttempt {
            attempt: attempt.clone(),
            outcome: Outcome::Succeeded,
            exit: None,
            decisive_rank: None,
            result: TaskResult::default(),
            log_ends: vec![350],
            device_usage: Vec::new(),
        })));
        then(&mut env, "n1".parse().expect("a name"));
        let mut stage =
            TestPeer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
        stage.ctx.soft_state = Arc::new(LeaderSoftState::with_clock(|| 0));
        let worker = WorkerKey { attempt, rank: 0 };
        (stage, LogReadPlan { worker, from_offset: 0, since_ms: 0, follow: true })
    }

    #[tokio::test]
    async fn a_new_leader_does_not_wait_for_a_lost_node_to_end_a_log() {
        let (stage, plan) = new_leader(|env, node| {
            for liveness in [Liveness::Unreachable, Liveness::Lost] {
                env.ok(Command::SetLiveness(SetLiveness { node: node.clone(), liveness }));
                env.pass(120_000);
            }
        })
        .await;
        let (sink, reader) = mpsc::channel(4);
        let followed =
            poll!(pin!(follow_worker_log(&stage.ctx.log_reader_context(), &plan, &sink)));
        assert!(matches!(followed, std::task::Poll::Ready(Ok(true))), "{followed:?}");
        assert!(reader.is_empty(), "it is not said to be complete");
    }

    #[tokio::test]
    async fn a_new_leader_does_not_wait_for_a_removed_node_on_behalf_of_a_reader_that_left() {
        let (stage, plan) = new_leader(|env, node| {
            env.ok(Command::RemoveNode(RemoveNode { node, force: true, principal: "ops".into() }));
        })
        .await;
        let (sink, reader) = mpsc::channel(4);
        let ctx = stage.ctx.log_reader_context();
        let mut following = pin!(follow_worker_log(&ctx, &plan, &sink));
        assert!(poll!(&mut following).is_pending(), "the log's end is still to come");
        drop(reader);
        let followed =
            tokio::time::timeout(scaled_timeout(Duration::from_secs(20)), following).await;
        assert!(matches!(followed, Ok(Ok(false))), "{followed:?}");
    }

    #[tokio::test]
    async fn f17_log_tail_request_is_resent_only_if_agent_never_calls_back() {
        let peer = TestPeer::new().await;
        let ctx = peer.ctx.clone();
        let (session, mut agent) = mpsc::channel::<Box<ToAgent>>(4);
        let (sink, _reader) = mpsc::channel(4);
        let mut reading =
            LogReadCursor { log_name: "w-1/a.1:0".into(), since_ms: 0, offset: 7, sink: &sink };
        let mut asked = async || {
            let message = agent.recv().await.expect("the reader is there").message;
            let Some(to_agent::Message::Tail(request)) = message else { panic!("{message:?}") };
            assert_eq!(request.from, 7);
            request.ticket
        };
        let come = async {
            let lost = asked().await;
            let next = tokio::time::timeout(scaled_timeout(Duration::from_secs(60)), asked()).await;
            let next = next.expect("nobody asks again");
            assert!(ctx.log_tails.claim(&lost).is_none(), "it would tell all twice");
            let _way = ctx.log_tails.claim(&next).expect("somebody reads");
            // A stage may be silent for a long time. Elapsed time is the input here.
            let again =
                tokio::time::timeout(IDLE_TIMEOUT * IDLE_TIMEOUTS_BEFORE_RESEND * 3, asked()).await;
            assert!(again.is_err(), "it was there");
        };
        let reader = ctx.log_reader_context();
        tokio::select! {
            _ = read_live(&reader, &session, TailRequest::default(), &mut reading, || false) => {
                panic!("the log goes on")
            }
            () = come => {}
        }
    }
}
