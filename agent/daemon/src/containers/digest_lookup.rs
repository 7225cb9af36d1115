//! Resolves an image name to its digest at the coordinator's request.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{SurveyReport, SurveyRequest};
use runyard_types::ImageRef;
use tokio_util::sync::CancellationToken;

use super::{ContainerManager, fault};
use crate::client::AgentChannels;
use crate::fault::{WorkerFailure, blocking};

/// Interval between progress reports to the coordinator while the registry has not responded.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Resolves an image name to its current digest and reports it to the coordinator.
pub(crate) async fn handle_digest_request(
    containers: &Arc<ContainerManager>,
    channels: &AgentChannels,
    request: SurveyRequest,
) {
    let (containers, name) = (containers.clone(), request.image.clone());
    // Cancel the lookup however this function exits: docker may be pulling the whole image for it.
    let over = CancellationToken::new();
    let _ends = over.clone().drop_guard();
    let looked = blocking(move || {
        let image =
            ImageRef::parse(&name).map_err(|error| WorkerFailure::failure(error.to_string()))?;
        let log = |_: &str| match over.is_cancelled() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        };

        Ok(containers.names.digest(&containers.engine()?, &image, log))
    });
    // A registry gives every node the same digest, but a locally built image is specific to its
    // node.
    let is_shared =
        ImageRef::parse(&request.image).is_ok_and(|image| image.registry() != "localhost");
    let mut looked = std::pin::pin!(looked);
    let mut client = AgentClient::new(channels.unary());
    loop {
        let answer = tokio::time::timeout(PROGRESS_INTERVAL, &mut looked).await.ok();
        let is_over = answer.is_some();
        let mut report = SurveyReport {
            ticket: request.ticket.clone(),
            shared: is_shared,
            ..SurveyReport::default()
        };
        match answer {
            None => {}
            Some(Ok(Ok(digest))) => report.digest = digest.to_string(),
            Some(Ok(Err(error))) => {
                (report.refused, report.passing) = (fault(&error).reason, !error.is_final());
            }
            Some(Err(fault)) => (report.refused, report.passing) = (fault.reason, true),
        }
        match client.surveyed(report).await {
            Ok(done) if !is_over && !done.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // The next leader repeats the request.
                tracing::debug!(%status, "failed to report image digest");
                return;
            }
        }
    }
}
