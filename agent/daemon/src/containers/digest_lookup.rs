//! Resolves an image name to its digest at the coordinator's request.
//!
//! The protocol calls this a survey. In its report, `ticket` identifies the request, `refused` is
//! the error message, and `passing` marks the error as transient. A report with neither digest nor
//! error means that the lookup still runs.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{SurveyReport, SurveyRequest};
use runyard_runtime::container::{ContainerEngine, ImagePullError};
use runyard_transport::task::blocking;
use runyard_types::{Digest, ImageRef};
use tokio_util::sync::CancellationToken;

use super::{ContainerManager, ImageTracker, NodeWorkers, pull_failure};
use crate::client::AgentChannels;
use crate::fault::WorkerFailure;

/// Interval between progress reports to the coordinator while the registry has not responded.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Resolves an image name to its current digest and reports it to the coordinator.
pub(crate) async fn handle_digest_request(
    containers: Arc<ContainerManager>,
    images: Arc<ImageTracker>,
    workers: Arc<dyn NodeWorkers>,
    channels: &AgentChannels,
    request: SurveyRequest,
) {
    let name = request.image.clone();
    // Cancel the lookup however this function exits: docker may be pulling the whole image for it.
    let cancel = CancellationToken::new();
    let _cancel_on_exit = cancel.clone().drop_guard();
    let mut lookup = blocking(move || {
        let image = ImageRef::parse(&name)
            .map_err(|error| WorkerFailure::user_failure(error.to_string()))?;
        let check_cancelled = |_progress_line: &str| {
            if cancel.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };

        Ok(resolve(&containers, &images, &*workers, &containers.engine()?, &image, check_cancelled))
    });

    // A registry gives every node the same digest, but a locally built image is specific to its
    // node.
    let is_shared =
        ImageRef::parse(&request.image).is_ok_and(|image| image.registry() != "localhost");

    let mut client = AgentClient::new(channels.unary());

    loop {
        let result = tokio::time::timeout(PROGRESS_INTERVAL, &mut lookup).await.ok();
        let is_finished = result.is_some();
        let mut report = SurveyReport {
            ticket: request.ticket.clone(),
            shared: is_shared,
            ..SurveyReport::default()
        };
        match result.map(WorkerFailure::flatten) {
            None => {}
            Some(Ok(Ok(digest))) => report.digest = digest.to_string(),
            Some(Ok(Err(error))) => {
                let is_transient = !error.is_permanent();
                report.refused = pull_failure(&error).reason;
                report.passing = is_transient;
            }
            Some(Err(fault)) => (report.refused, report.passing) = (fault.reason, true),
        }

        match client.surveyed(report).await {
            // `unwanted` means that nobody waits for the result any more.
            Ok(response) if !is_finished && !response.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // The next leader repeats the request.
                tracing::debug!(%status, "failed to report image digest");
                return;
            }
        }
    }
}

/// Returns the digest of `tag`. If that takes a pull, it counts like a worker's. Blocks.
fn resolve(
    containers: &ContainerManager,
    images: &ImageTracker,
    workers: &dyn NodeWorkers,
    engine: &ContainerEngine,
    tag: &ImageRef,
    log: impl Fn(&str) -> ControlFlow<()>,
) -> Result<Digest, ImagePullError> {
    let stored_before = engine.pulls_to_resolve().then(|| engine.stored_digest(tag));
    // Even podman's query writes to the image store.
    let look_up = || containers.digests.digest(engine, tag, &log);
    let digest = images.pull_with_eviction(engine, || workers.by_image(), look_up)?;

    if stored_before.is_some_and(|stored| stored != Some(digest)) {
        images.record_use(&tag.at(digest));
        images.retention.record_pull(&tag.at(digest), Some(tag.clone()));
    }
    Ok(digest)
}
