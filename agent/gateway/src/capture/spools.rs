//! All spools of a gateway, each a folder under `capture/` in its state directory. The writer
//! thread fills them, and the daemon empties them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use fs_err as fs;
use runyard_support::wall_ms;
use runyard_types::{CaptureSettings, TimestampMs};
use tokio::sync::Notify;

use super::spool::{SegmentUpload, Spool, SpoolName, UploadResult};

const FOLDER: &str = "capture";
const SPOOL_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The records that wait for their upload. Methods that are not async may wait for the disk.
#[derive(Debug)]
pub struct CaptureSpools {
    folder: PathBuf,
    spools: Mutex<BTreeMap<SpoolName, Spool>>,
    upload_due: Notify,
}

/// Removes the records that a gateway has spooled in `state_dir`, and returns whether it had spools.
///
/// # Errors
/// Fails if the files cannot be removed.
pub fn remove_capture_spools(state_dir: &Path) -> io::Result<bool> {
    match fs::remove_dir_all(state_dir.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true),
    }
}

impl CaptureSpools {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let folder = state_dir.join(FOLDER);
        Self { folder, spools: Mutex::default(), upload_due: Notify::new() }
    }

    /// Waits until a spool may have something to upload.
    pub async fn upload_due(&self) {
        self.upload_due.notified().await;
    }

    pub fn names(&self) -> Vec<SpoolName> {
        self.lock().keys().cloned().collect()
    }

    /// Returns a spool's oldest segment, if one is due. It is returned again until it is passed to
    /// [`Self::finish_upload`].
    pub fn next_upload(&self, name: &SpoolName) -> Option<SegmentUpload> {
        self.lock().get_mut(name)?.next_upload(Instant::now(), TimestampMs(wall_ms()))
    }

    /// Makes all records due for upload now.
    pub fn close_segments(&self) {
        self.lock().values_mut().for_each(Spool::close_segment);
    }

    /// Deletes a segment that the leader has answered for good.
    pub fn finish_upload(&self, upload: &SegmentUpload, result: UploadResult) {
        if let Some(spool) = self.lock().get_mut(&upload.name) {
            spool.finish_upload(upload, result);
        }
    }

    /// Opens the spools of earlier gateways with their stored settings, so that their records
    /// expire even if no routes arrive.
    pub(super) fn load(&self) {
        let mut spools = self.lock();
        for folder in self.subfolders() {
            match Spool::stored_settings(&folder) {
                Ok((name, settings)) => {
                    spools
                        .insert(name.clone(), Spool::open(folder, name, settings, SPOOL_BYTES_MAX));
                }
                Err(error) => tracing::warn!(%error, "failed to read a capture spool's settings"),
            }
        }
    }

    /// Applies the settings of all deployments that capture, and deletes every other spool.
    pub(super) fn set_settings(&self, wanted: BTreeMap<SpoolName, CaptureSettings>) {
        let mut spools = self.lock();
        for (name, spool) in spools.iter().filter(|(name, _)| !wanted.contains_key(name)) {
            tracing::info!(
                deployment = %name.deployment, dataset = %name.dataset, bytes = spool.used_bytes(),
                "capture has ended; deleting the records that were not uploaded"
            );
        }
        spools.retain(|name, _| wanted.contains_key(name));

        let kept_folders: Vec<PathBuf> = wanted.keys().map(|name| self.folder_of(name)).collect();
        for folder in self.subfolders().filter(|folder| !kept_folders.contains(folder)) {
            if let Err(error) = fs::remove_dir_all(folder) {
                tracing::warn!(%error, "failed to delete a capture spool that is no longer wanted");
            }
        }

        for (name, settings) in wanted {
            match spools.get_mut(&name) {
                Some(spool) => spool.set_settings(settings),
                None => {
                    let folder = self.folder_of(&name);
                    spools
                        .insert(name.clone(), Spool::open(folder, name, settings, SPOOL_BYTES_MAX));
                }
            }
        }
    }

    /// Expires records, and wakes the daemon if an upload is due.
    pub(super) fn maintain(&self, now: Instant, wall_time: TimestampMs) {
        for spool in self.lock().values_mut() {
            spool.maintain(now, wall_time);
            if spool.is_upload_due(now) {
                self.upload_due.notify_one();
            }
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<SpoolName, Spool>> {
        self.spools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn folder_of(&self, name: &SpoolName) -> PathBuf {
        self.folder.join(format!("{}@{}@{}", name.dataset, name.deployment, name.project))
    }

    fn subfolders(&self) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|entry| entry.path())
    }
}
