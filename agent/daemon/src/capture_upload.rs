//! Uploads the segments that the gateway has captured, and deletes each once the leader has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_gateway::{CaptureSpools, SegmentUpload, SpoolName, UploadResult};
use runyard_proto::agent::CaptureUpload;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_transport::retry::{self, Backoff};
use runyard_transport::task::blocking;
use tonic::{Code, Status};

use crate::client::CoordinatorClient;

/// Enough for a full segment at 25 kB/s.
const RPC_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a stopping agent waits for its last uploads.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));

/// The failures in a row of one spool's uploads. Other spools are not held up by them.
#[derive(Debug, Clone, Copy)]
struct UploadFailures {
    count: u32,
    retry_at: Instant,
}

pub(crate) async fn run(spools: Arc<CaptureSpools>, client: Arc<CoordinatorClient>) {
    let mut connected = client.connected.subscribe();
    let mut failures = BTreeMap::new();
    loop {
        spools.upload_due().await;
        if connected.wait_for(|connected| *connected).await.is_err() {
            return;
        }
        while upload_round(&spools, &client, &mut failures).await {}
    }
}

/// Uploads what a stopped gateway has left, since its node may never return. [`run`] has ended by then.
pub(crate) async fn finish(spools: &Arc<CaptureSpools>, client: &CoordinatorClient) {
    let upload_all = async {
        on_spools(spools, CaptureSpools::close_segments).await;
        let mut failures = BTreeMap::new();
        while upload_round(spools, client, &mut failures).await {}
        failures.is_empty()
    };

    if tokio::time::timeout(FINISH_TIMEOUT, upload_all).await != Ok(true) {
        tracing::warn!(
            "captured requests and labels are not all uploaded; start this agent again with \
             `--gateway` to upload the rest"
        );
    }
}

/// Uploads one segment of each spool that has one. Returns whether any upload was answered.
async fn upload_round(
    spools: &Arc<CaptureSpools>,
    client: &CoordinatorClient,
    failures: &mut BTreeMap<SpoolName, UploadFailures>,
) -> bool {
    let names = on_spools(spools, CaptureSpools::names).await.unwrap_or_default();
    failures.retain(|name, _| names.contains(name));

    let mut has_progressed = false;
    for name in names {
        let earlier = failures.get(&name).copied();
        if earlier.is_some_and(|earlier| Instant::now() < earlier.retry_at) {
            continue;
        }
        let next = on_spools(spools, move |spools| spools.next_upload(&name)).await;
        let Some(upload) = next.flatten() else { continue };

        match send(client, &upload).await {
            Ok(result) => {
                failures.remove(&upload.name);
                on_spools(spools, move |spools| spools.finish_upload(&upload, result)).await;
                has_progressed = true;
            }
            Err(status) => {
                let count = earlier.map_or(1, |earlier| earlier.count.saturating_add(1));
                if count.is_power_of_two() {
                    tracing::warn!(
                        deployment = %upload.name.deployment, reason = status.message(),
                        "failed to upload captured requests; retrying"
                    );
                }
                let retry_at = Instant::now() + RETRY_BACKOFF.delay(count, rand::random());
                failures.insert(upload.name, UploadFailures { count, retry_at });
            }
        }
    }
    has_progressed
}

/// Calls a method of the spools, which may wait for the disk. Returns `None` if it panics.
async fn on_spools<T: Send + 'static>(
    spools: &Arc<CaptureSpools>,
    call: impl FnOnce(&CaptureSpools) -> T + Send + 'static,
) -> Option<T> {
    let spools = Arc::clone(spools);
    blocking(move || call(&spools)).await.ok()
}

/// Returns the leader's final answer, or an error after which the upload is to be repeated.
async fn send(client: &CoordinatorClient, upload: &SegmentUpload) -> Result<UploadResult, Status> {
    let request = CaptureUpload {
        project: upload.name.project.to_string(),
        deployment: upload.name.deployment.to_string(),
        dataset: upload.name.dataset.to_string(),
        spool: upload.spool_id.clone(),
        sequence: upload.sequence,
        segment: upload.segment.clone(),
        skipped: upload.skipped.clone(),
        applied_drop: upload.applied_drop.clone(),
        matched_drop: upload.matched_drop.clone(),
        requests: upload.requests,
        labels: upload.labels,
    };
    let mut rpc = AgentClient::new(client.channels.bulk());
    let answer = rpc.upload_capture(retry::request_with_timeout(request, RPC_TIMEOUT)).await;

    match answer.map(tonic::Response::into_inner) {
        Ok(receipt) if receipt.is_unwanted => Ok(UploadResult::Unwanted),
        Ok(receipt) if receipt.is_duplicate => Ok(UploadResult::Duplicate),
        Ok(_) => Ok(UploadResult::Accepted),
        Err(status) if status.code() == Code::InvalidArgument => {
            tracing::warn!(
                deployment = %upload.name.deployment, reason = status.message(),
                "the leader refused captured requests; deleting them"
            );
            Ok(UploadResult::Refused)
        }
        Err(status) => Err(status),
    }
}
