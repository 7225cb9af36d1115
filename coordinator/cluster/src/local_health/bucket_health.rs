//! Monitors a bucket that holds the blobs. A bucket reports no free space, so only a write shows that
//! it is full.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_blobs::{BlobStore, StoreError};
use runyard_support::error_chain;
use runyard_transport::task::blocking;

const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between probes of a healthy bucket. They write and list, which costs more.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// A request that has taken this long is reported.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What is wrong with a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BucketTrouble {
    pub(super) is_full: bool,
    /// The cause and the remedy.
    pub(super) reason: String,
}

#[derive(Debug)]
pub(super) struct BucketHealth {
    pub(super) location: String,
    reading: Mutex<BucketReading>,
}

#[derive(Debug, Default)]
struct BucketReading {
    trouble: Option<BucketTrouble>,
    /// When the check in progress began.
    check_started_at: Option<Instant>,
}

impl BucketHealth {
    pub(super) fn new(location: String) -> Self {
        Self { location, reading: Mutex::default() }
    }

    fn reading(&self) -> MutexGuard<'_, BucketReading> {
        self.reading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn trouble(&self) -> Option<BucketTrouble> {
        let reading = self.reading();
        let waited = reading
            .check_started_at
            .map(|at| at.elapsed())
            .filter(|waited| *waited > RESPONSE_TIMEOUT);

        reading.trouble.clone().or_else(|| {
            let reason = format!(
                "it has not answered for {} s; check its server and the network",
                waited?.as_secs()
            );
            Some(BucketTrouble { is_full: false, reason })
        })
    }

    /// Checks the bucket until the future is dropped.
    pub(super) async fn watch(&self, store: &Arc<BlobStore>) {
        let mut probed_at: Option<Instant> = None;
        loop {
            let must_probe = self.trouble().is_some()
                || probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
            if must_probe {
                probed_at = Some(Instant::now());
            }

            self.reading().check_started_at = Some(Instant::now());
            let store = Arc::clone(store);
            let check = move || -> Result<(), StoreError> {
                store.check_reachable()?;
                if must_probe { store.raw_files().probe() } else { Ok(()) }
            };
            let Ok(result) = blocking(check).await else { return };

            let trouble = result.err().map(|error| BucketTrouble {
                is_full: error.is_full(),
                reason: error_chain(&error),
            });
            if let Some(BucketTrouble { reason, .. }) = &trouble
                && self.reading().trouble.is_none()
            {
                tracing::warn!(why = %reason, "the bucket of the blobs is failing");
            }
            *self.reading() = BucketReading { trouble, check_started_at: None };

            tokio::time::sleep(READ_INTERVAL).await;
        }
    }
}
