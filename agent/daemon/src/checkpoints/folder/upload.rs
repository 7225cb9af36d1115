//! Uploads a captured snapshot, and retries while the store is unavailable.

use std::sync::{Arc, OnceLock};

use runyard_blobs::{PublishedTree, TransferError, Uploader};
use runyard_types::Digest;

use super::capture::CapturedSnapshot;
use super::shards::ShardRule;
use super::store;
use crate::checkpoints::CheckpointContext;
use crate::checkpoints::restore::is_checkpoint_lost;
use crate::checkpoints::status::UploadFailureReporter;
use crate::fault::WorkerFailure;

/// Stores a captured snapshot, which takes its unchanged files from the trees `previous_roots` of
/// the previous snapshot. Returns `None` if the store has lost that one.
pub(super) async fn publish(
    ctx: &Arc<CheckpointContext>,
    step: &str,
    captured: &CapturedSnapshot,
    previous_roots: Vec<Digest>,
    shards: ShardRule,
) -> Result<Option<PublishedTree>, WorkerFailure> {
    let label = format!("checkpoint {step}");
    let remote = ctx.blobs.remote_store();
    let downloader = ctx.blobs.downloader(&label);
    let (spec, worker_dir) = (ctx.spec(), ctx.worker_dir.clone());
    let (listing, manifest) = (captured.listing.clone(), captured.manifest.clone());
    let warning = UploadFailureReporter::new(ctx, step);
    let previous_lost = Arc::new(OnceLock::new());
    let lost_flag = previous_lost.clone();

    let publish = async move |uploader: Uploader| {
        let loaded = store::load(&downloader, &previous_roots, &shards, &spec, &worker_dir).await;
        let stored = match loaded {
            Ok(previous) => {
                let previous = previous.map(|previous| previous.tree);
                store::store(&remote, uploader, &downloader, listing, &manifest, previous.as_ref())
                    .await
            }
            Err(error) => Err(error),
        };
        if !previous_roots.is_empty() && stored.as_ref().is_err_and(is_checkpoint_lost) {
            lost_flag.get_or_init(|| ());
            // Unlike an error of the store, this one is not retried.
            return Err(TransferError::Aborted);
        }
        stored.inspect_err(|error| warning.report(error))
    };

    match ctx.blobs.retry_until_stored_and_cache(&label, publish).await {
        Err(_) if previous_lost.get().is_some() => Ok(None),
        published => published.map(Some),
    }
}
