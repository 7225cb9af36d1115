//! Seals segments of workers' logs and metrics: appends an uploaded segment to the manifest, and
//! commits the new end offset.

use std::ops::ControlFlow;

use runyard_blobs::segment::{SegmentManifest, SegmentRef};
use runyard_leader::logs::check_seal_request;
use runyard_leader::reports::convert;
use runyard_proto::agent::{Channel, SealRequest, SealResponse};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_state::{Command, CommandReply, SealChannel, SealSegment};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::{Digest, NodeName};
use tonic::Status;

use crate::context::ReportContext;

pub(crate) async fn seal(
    ctx: &ReportContext,
    node: NodeName,
    request: SealRequest,
) -> Result<SealResponse, Status> {
    let worker = convert::worker_key(&request.project, &request.worker)?;
    let channel = match Channel::try_from(request.channel) {
        Ok(Channel::Log) => SealChannel::Log,
        Ok(Channel::Metrics) => SealChannel::Metrics,
        _ => return Err(Status::invalid_argument("unknown channel")),
    };

    let _guard = ctx.store.guard_against_collection();
    let view = ctx.replicated.local_view();
    let sealed = match check_seal_request(&view.state, &node, &worker, channel, &request)? {
        ControlFlow::Continue(sealed) => sealed.clone(),
        ControlFlow::Break(sealed_to) => return Ok(SealResponse { sealed_to }),
    };
    // Release the view first: I/O on the blob directory can block indefinitely.
    drop(view);

    let project = worker.attempt.task.project.clone();
    let manifest = if request.to > request.from {
        let segment = Digest::from_slice(&request.segment)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        ctx.store.check_caught_up().map_err(grpc_status::store_status)?;
        let missing = ctx.store.try_find_missing(&project, &[segment]);
        if !missing.map_err(grpc_status::store_status)?.is_empty() {
            return Err(Status::failed_precondition(format!(
                "segment {} is not in the store",
                segment.short()
            )));
        }

        let mut manifest = match sealed.manifest {
            Some(digest) => {
                let bytes =
                    ctx.store.get_blob(&project, &digest).map_err(grpc_status::store_status)?;
                SegmentManifest::decode(&bytes)
                    .map_err(|error| Status::data_loss(error.to_string()))?
            }
            None => SegmentManifest::default(),
        };
        let segment = SegmentRef {
            from: request.from,
            to: request.to,
            digest: segment,
            lines: request.lines,
            last_at_ms: wall_ms(),
        };
        // A chained manifest refers to an earlier one instead of repeating its segments.
        let append_result = if let Some(stored_manifest) = sealed.manifest {
            manifest.append_chained_segment(stored_manifest, segment, request.last)
        } else {
            manifest.push(segment, request.last)
        };
        append_result.map_err(|error| Status::failed_precondition(error.to_string()))?;

        let bytes = manifest.encode();
        let store = ctx.store.clone();
        let digest = blocking(move || store.put_blob(&project, bytes))
            .await
            .map_err(grpc_status::task_failed("store the log manifest"))?
            .map_err(grpc_status::shared_store_status)?;
        Some(digest)
    } else {
        None
    };

    let command = SealSegment {
        node,
        worker,
        channel,
        from: request.from,
        to: request.to,
        manifest,
        complete: request.last,
    };
    let reply = ctx.replicated.propose(Command::Seal(command)).await.map_err(proposal_status)?;
    if channel == SealChannel::Log {
        let dropped_bytes = request.cut_bytes;
        ctx.counters
            .latency
            .record_log_segment(request.to.saturating_sub(request.from), dropped_bytes);
    }

    match reply {
        CommandReply::Sealed(to) => Ok(SealResponse { sealed_to: to }),
        _ => Ok(SealResponse { sealed_to: request.to }),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use runyard_blobs::segment::{SegmentRecord, SegmentWriter};
    use runyard_test_state::StateFixture;
    use runyard_types::WorkerKey;

    use super::*;
    use crate::logs::reader::{LogReadPlan, follow_worker_log};
    use crate::testing::TestPeer;

    /// More segments than fit in one segment list.
    const LINES: u64 = 70;
    const LINE_BYTES: u64 = 8;

    fn line(number: u64) -> String {
        format!("line {number:02}\n")
    }

    #[tokio::test]
    async fn log_with_many_segments_is_readable_from_start_middle_and_end() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: long\nstages: { a: { run: x } }\n");
        env.queue("long-1/a", Vec::new());
        let worker = WorkerKey { attempt: env.place("long-1/a", &["n1"]), rank: 0 };
        let dir = tempfile::tempdir().expect("a folder");
        let stage = TestPeer::start_with_state(env.state, dir).await;
        let ctx = &stage.ctx;
        let project = worker.attempt.task.project.clone();
        for number in 0..LINES {
            let from = number * LINE_BYTES;
            let mut writer = SegmentWriter::new(from).expect("a writer");
            let data = Bytes::from(line(number));
            let record =
                SegmentRecord { offset: from, at_ms: 7, stderr: false, data, dropped_bytes: 0 };
            writer.push(&record).expect("a record");
            let bytes = writer.finish().expect("a segment");
            let segment = ctx.store.put_blob(&project, bytes).expect("written");
            let request = SealRequest {
                project: project.to_string(),
                worker: worker.to_string(),
                channel: Channel::Log as i32,
                from,
                to: from + LINE_BYTES,
                segment: Bytes::copy_from_slice(segment.as_bytes()),
                lines: 1,
                last: number + 1 == LINES,
                cut_bytes: 0,
            };
            seal(&ctx.report_context(), "n1".parse().expect("a name"), request)
                .await
                .expect("sealed");
        }
        let view = ctx.replicated.local_view();
        let sealed = &view.state.worker(&worker).expect("it is there").1.log;
        let newest = ctx.store.get_blob(&project, &sealed.manifest.expect("a list"));
        let newest = SegmentManifest::decode(&newest.expect("it reads")).expect("a list");
        assert!(newest.before.is_some(), "one list has all {} segments", newest.segments.len());
        for first in [0, 30, LINES - 2] {
            let from = first * LINE_BYTES;
            let plan = LogReadPlan {
                worker: worker.clone(),
                from_offset: from,
                since_ms: 0,
                follow: false,
            };
            let (send, mut receive) = tokio::sync::mpsc::channel(2 * LINES as usize);
            assert!(
                follow_worker_log(&ctx.log_reader_context(), &plan, &send).await.expect("it reads")
            );
            drop(send);
            let mut text = String::new();
            while let Some(record) = receive.recv().await {
                text += std::str::from_utf8(&record.expect("a record").data).expect("text");
            }
            assert_eq!(text, (first..LINES).map(line).collect::<String>(), "from line {first}");
        }
    }
}
