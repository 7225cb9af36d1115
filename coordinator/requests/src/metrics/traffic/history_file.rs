//! Keeps the last day's traffic in a file beside the blobs, where the next leader finds it.

use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::{BlobStore, StoreError};
use runyard_replication::ReplicatedState;
use runyard_support::{error_chain, wall_ms};
use runyard_transport::task::blocking;
use runyard_types::{decode, encode};
use tokio_util::sync::CancellationToken;

use super::{StoredSample, TrafficMeter};

const FILE: &str = "traffic/last-day";
/// A crash or a failover loses the requests of at most this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const LOAD_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Loads the stored history, and then saves it regularly and when the term ends.
pub async fn run(
    meter: Arc<TrafficMeter>,
    replicated: ReplicatedState,
    store: Arc<BlobStore>,
    stop: CancellationToken,
) {
    let mut saved_version = meter.history_version();

    // Saving before the load would replace the stored history. Without deployments, there is none.
    let mut is_loaded = replicated.local_view().state.deployments.is_empty();
    while !is_loaded && !stop.is_cancelled() {
        match stop.run_until_cancelled(on_store(&store, "load", load)).await.flatten() {
            Some(samples) if !stop.is_cancelled() => {
                meter.add_samples(samples);
                is_loaded = true;
            }
            _ => {
                stop.run_until_cancelled(tokio::time::sleep(LOAD_RETRY_INTERVAL)).await;
            }
        }
        meter.prune(&replicated.local_view().state, wall_ms());
    }

    let mut is_leading = is_loaded;
    while is_leading {
        is_leading = stop.run_until_cancelled(tokio::time::sleep(SAVE_INTERVAL)).await.is_some();
        meter.prune(&replicated.local_view().state, wall_ms());

        let version = meter.history_version();
        if version != saved_version && store.is_writer() {
            let samples = meter.samples();
            if on_store(&store, "save", move |store| save(store, &samples)).await.is_some() {
                saved_version = version;
            }
        }
    }
}

/// Runs `work` on a blocking thread, and logs its failure.
async fn on_store<T: Send + 'static>(
    store: &Arc<BlobStore>,
    operation: &'static str,
    work: impl FnOnce(&BlobStore) -> Result<T, StoreError> + Send + 'static,
) -> Option<T> {
    let store = Arc::clone(store);
    // An unmounted directory would look empty.
    let result =
        blocking(move || store.check_reachable().and_then(|()| work(&store))).await.ok()?;
    result
        .inspect_err(|error| {
            let error = error_chain(error);
            tracing::warn!(operation, error, "failed to access the traffic history; will retry");
        })
        .ok()
}

pub(super) fn load(store: &BlobStore) -> Result<Vec<StoredSample>, StoreError> {
    let Some(compressed) = store.raw_files().get(FILE)? else { return Ok(Vec::new()) };
    let plain = zstd::decode_all(&compressed[..]).ok();

    Ok(plain.and_then(|plain| decode("the traffic history", &plain).ok()).unwrap_or_else(|| {
        tracing::warn!(file = FILE, "the traffic history is corrupt; starting a new one");
        Vec::new()
    }))
}

pub(super) fn save(store: &BlobStore, samples: &[StoredSample]) -> Result<(), StoreError> {
    let plain = encode(&samples);
    let compressed = zstd::encode_all(plain.as_slice(), zstd::DEFAULT_COMPRESSION_LEVEL)
        .expect("compressing from memory to memory cannot fail");
    store.raw_files().put(FILE, compressed)
}
