//! Monitors free space on the coordinator's WAL disk and blob disk.
//!
//! The figures are for operators. Requests are rejected for lack of space based on the writes
//! themselves, not on these figures.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use runyard_blobs::BlobStore;
use runyard_blobs::pack::PACK_BYTES_MAX;
use runyard_blobs::store::{reserve_bytes, store_exists};
use runyard_consensus::DiskState;
use runyard_history::read_model::store::ReadModel;
use runyard_proto::v1::DiskRoom;
use runyard_transport::task::blocking;
use runyard_types::states::DiskStatus;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::bucket_health::BucketHealth;

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The blob directory is reported as unreachable if it could not be polled for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The blob disk is full when a maximum-size pack no longer fits beside the store's reserve. For a
/// small disk, `1 / MIN_FREE_DIVISOR` of its size takes the place of that pack.
const MIN_FREE_DIVISOR: u64 = 20;

/// The latest free-space readings of the WAL disk and the blob disk.
#[derive(Debug, Default)]
pub struct DiskMonitor {
    log: CachedDiskSpace,
    blobs: CachedDiskSpace,
    /// Takes the place of `blobs` if they are in a bucket.
    bucket: OnceLock<BucketHealth>,
    /// The read model is stored next to the WAL, and is the first to reveal that the disk corrupts
    /// data.
    read_model: Option<Arc<ReadModel>>,
}

/// A reading and the time it was taken; `None` before the first poll.
type CachedDiskSpace = Mutex<Option<(DiskSpace, Instant)>>;

/// Total size of a file system and the space available to unprivileged users, in bytes.
#[derive(Debug, Clone, Copy)]
struct DiskSpace {
    total: u64,
    free: u64,
}

impl DiskSpace {
    fn has_space_for_packs(self) -> bool {
        self.free >= reserve_bytes(self.total) + PACK_BYTES_MAX.min(self.total / MIN_FREE_DIVISOR)
    }
}

#[cfg(test)]
impl DiskMonitor {
    /// Returns a monitor that reports a full blob disk.
    pub(crate) fn with_full_blob_disk() -> Self {
        let space = DiskSpace { total: 1 << 40, free: 0 };
        Self { blobs: Mutex::new(Some((space, Instant::now()))), ..Self::default() }
    }

    /// Returns a monitor whose blob directory last responded `duration` ago.
    pub(crate) fn with_blob_dir_unresponsive_for(duration: Duration) -> Self {
        let read_at = Instant::now()
            .checked_sub(duration)
            .expect("the host's uptime exceeds the silent period");
        let space = DiskSpace { total: 1 << 40, free: 1 << 40 };
        Self { blobs: Mutex::new(Some((space, read_at))), ..Self::default() }
    }
}

impl DiskMonitor {
    /// Creates a monitor that also reports when `read_model` had to be rebuilt.
    pub fn with_read_model(read_model: &Arc<ReadModel>) -> Self {
        Self { read_model: Some(Arc::clone(read_model)), ..Self::default() }
    }

    /// Polls both disks until `stop` is cancelled. They are polled independently, because one may
    /// hang (an unreachable file server, for example).
    pub async fn run(
        self: Arc<Self>,
        wal_dir: PathBuf,
        store: Arc<BlobStore>,
        stop: CancellationToken,
    ) {
        let poll_blobs = async {
            let new_health = || BucketHealth::new(store.location().to_string());
            match store.location().folder() {
                Some(dir) => poll_disk(&self.blobs, dir.to_owned(), store_exists).await,
                None => self.bucket.get_or_init(new_health).watch(&store).await,
            }
        };
        let wal_dir_exists: fn(&Path) -> bool = |_| true;

        tokio::select! {
            // Cancel-safe: a hung poll is simply abandoned.
            () = stop.cancelled() => {}
            _ = futures::future::join(
                poll_disk(&self.log, wal_dir, wal_dir_exists),
                poll_blobs,
            ) => {}
        }
    }

    /// Returns the status of the WAL disk, given the `state` that consensus reports for it.
    pub fn wal_status(&self, state: DiskState) -> Option<DiskRoom> {
        let (space, _) = last_reading(&self.log)?;
        let rebuilt_ms = self.read_model.as_ref().map_or(0, |model| model.rebuilt_ms());
        Some(DiskRoom {
            state: disk_status(state).into(),
            free_bytes: space.free,
            rebuilt_ms,
            ..DiskRoom::default()
        })
    }

    /// Returns the status of the blob disk.
    pub fn blob_status(&self) -> Option<DiskRoom> {
        if let Some(bucket) = self.bucket.get() {
            let (state, trouble) = match bucket.trouble() {
                None => (DiskStatus::Ok, String::new()),
                Some(trouble) => (
                    if trouble.is_full { DiskStatus::Full } else { DiskStatus::Away },
                    trouble.reason,
                ),
            };
            return Some(DiskRoom {
                state: state.into(),
                bucket: bucket.location.clone(),
                trouble,
                ..DiskRoom::default()
            });
        }

        let (space, read_at) = last_reading(&self.blobs)?;
        let state = if read_at.elapsed() > RESPONSE_TIMEOUT {
            DiskStatus::Away
        } else if space.has_space_for_packs() {
            DiskStatus::Ok
        } else {
            DiskStatus::Full
        };
        Some(DiskRoom { state: state.into(), free_bytes: space.free, ..DiskRoom::default() })
    }
}

/// Returns the label under which a WAL disk state is reported.
pub fn disk_status(state: DiskState) -> DiskStatus {
    match state {
        DiskState::Ready => DiskStatus::Ok,
        DiskState::Reserve => DiskStatus::Reserve,
        DiskState::ReadOnly => DiskStatus::Full,
    }
}

fn last_reading(disk: &CachedDiskSpace) -> Option<(DiskSpace, Instant)> {
    *disk.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn poll_disk(cache: &CachedDiskSpace, dir: PathBuf, exists: fn(&Path) -> bool) {
    loop {
        let dir = dir.clone();
        let result = blocking(move || exists(&dir).then(|| statvfs(&dir))).await;
        // If the poll fails, keep the previous reading.
        if let Ok(Some(Ok(stats))) = result {
            let bytes = |blocks: u64| blocks.saturating_mul(stats.fragment_size());
            let space =
                DiskSpace { total: bytes(stats.blocks()), free: bytes(stats.blocks_available()) };
            *cache.lock().unwrap_or_else(PoisonError::into_inner) = Some((space, Instant::now()));
        }

        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f10_read_model_rebuild_is_reported_in_log_disk_status() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("read-model");
        fs_err::write(&path, "it should be a folder").expect("written");
        let log = Mutex::new(Some((DiskSpace { total: 7, free: 7 }, Instant::now())));
        let disks =
            DiskMonitor { log, ..DiskMonitor::with_read_model(&Arc::new(ReadModel::open(&path))) };
        let room = disks.wal_status(DiskState::Ready).expect("it was looked at");
        assert_ne!(room.rebuilt_ms, 0);
    }

    #[test]
    fn f12_blob_disk_is_reported_unreachable_when_probe_stalls() {
        for (silent, state) in
            [(Duration::ZERO, DiskStatus::Ok), (RESPONSE_TIMEOUT * 2, DiskStatus::Away)]
        {
            let room = DiskMonitor::with_blob_dir_unresponsive_for(silent)
                .blob_status()
                .expect("it was looked at");
            assert_eq!(room.state, state);
        }
    }

    #[test]
    fn blob_disk_is_full_when_a_pack_may_not_fit() {
        for (total, free, takes) in [
            (1 << 40, 320 << 20, true),
            (1 << 40, (320 << 20) - 1, false),
            (64 << 20, 20 << 20, true),
            (64 << 20, 19 << 20, false),
        ] {
            assert_eq!(DiskSpace { total, free }.has_space_for_packs(), takes, "{free} of {total}");
        }
    }
}
