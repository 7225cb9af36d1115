//! All spools of a gateway, each a folder under `capture/` in its state directory. The writer
//! thread fills them, and the daemon empties them.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use fs_err as fs;
use runyard_support::wall_ms;
use runyard_types::{CaptureSettings, TimestampMs};
use tokio::sync::Notify;

use super::spool::{SegmentUpload, Spool, SpoolName, UploadResult};

const FOLDER: &str = "capture";
/// The bounds of [`CaptureSpools::bytes_max`]. A restarted gateway reads all that is spooled.
const SPOOL_BYTES_MIN: u64 = 256 << 20;
const SPOOL_BYTES_MAX: u64 = 4 << 30;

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

    /// Deletes a segment that the leader has answered for good, or the whole of an ended spool that
    /// it does not want.
    pub fn finish_upload(&self, upload: &SegmentUpload, result: UploadResult) {
        let (mut spools, name) = (self.lock(), &upload.name);
        let Some(spool) = spools.get_mut(name) else { return };
        if result != UploadResult::Unwanted || !spool.has_ended() {
            return spool.finish_upload(upload, result);
        }

        tracing::info!(
            deployment = %name.deployment, dataset = %name.dataset, bytes = spool.used_bytes(),
            "the deployment or its captured rows were removed; deleting what was not uploaded"
        );
        spools.remove(name);
        delete_folder(&self.folder_of(name));
    }

    /// Opens the spools of earlier gateways with their stored settings, so that their records
    /// expire even if no routes arrive.
    pub(super) fn load(&self) {
        let mut spools = self.lock();
        for folder in self.subfolders() {
            match Spool::stored_settings(&folder) {
                Ok((name, settings)) => {
                    let bytes_max = self.bytes_max();
                    spools.insert(name.clone(), Spool::open(folder, name, settings, bytes_max));
                }
                Err(error) => tracing::warn!(%error, "failed to read a capture spool's settings"),
            }
        }
    }

    /// Applies the settings of all deployments that capture, and ends every other spool. Only the
    /// leader can tell whether the records of such a spool are still wanted.
    pub(super) fn set_settings(&self, wanted: BTreeMap<SpoolName, CaptureSettings>) {
        let mut spools = self.lock();
        for (name, spool) in spools.iter_mut().filter(|(name, _)| !wanted.contains_key(name)) {
            let later = wanted.iter().find(|(other, _)| are_siblings(name, other));
            spool.end(later.map(|(_, settings)| settings), Instant::now());
        }

        // Without its settings, a folder could neither be uploaded nor expire.
        let names = spools.keys().chain(wanted.keys());
        let known_folders: Vec<PathBuf> = names.map(|name| self.folder_of(name)).collect();
        for folder in self.subfolders().filter(|folder| !known_folders.contains(folder)) {
            delete_folder(&folder);
        }

        for (name, settings) in wanted {
            match spools.get_mut(&name) {
                Some(spool) => spool.resume(settings),
                None => {
                    let (folder, bytes_max) = (self.folder_of(&name), self.bytes_max());
                    spools.insert(name.clone(), Spool::open(folder, name, settings, bytes_max));
                }
            }
        }
    }

    /// Expires records, wakes the daemon if an upload is due, and deletes the finished spools.
    pub(super) fn maintain(&self, now: Instant, wall_time: TimestampMs) {
        let bytes_max = self.bytes_max();
        self.lock().retain(|name, spool| {
            spool.bytes_max = bytes_max;
            spool.maintain(now, wall_time);
            let is_finished = spool.is_finished(now);
            if is_finished {
                delete_folder(&self.folder_of(name));
            } else if spool.is_upload_due(now) {
                self.upload_due.notify_one();
            }
            !is_finished
        });
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<SpoolName, Spool>> {
        self.spools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the size limit of all spools of one deployment: half of the disk's free space.
    fn bytes_max(&self) -> u64 {
        let disk = self.folder.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok());
        let free_bytes = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        (free_bytes / 2).clamp(SPOOL_BYTES_MIN, SPOOL_BYTES_MAX)
    }

    fn folder_of(&self, name: &SpoolName) -> PathBuf {
        self.folder.join(format!("{}@{}@{}", name.dataset, name.deployment, name.project))
    }

    fn subfolders(&self) -> impl Iterator<Item = PathBuf> {
        fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|entry| entry.path())
    }
}

/// Returns a spool that is about to get a record, and tells it how much of its limit is taken by others.
pub(super) fn spool_to_fill<'a>(
    spools: &'a mut BTreeMap<SpoolName, Spool>,
    name: &SpoolName,
) -> Option<&'a mut Spool> {
    let is_sibling = |(other, _): &(&SpoolName, &Spool)| are_siblings(name, other);
    let before = spools.range::<SpoolName, _>(..name).rev().take_while(is_sibling);
    let after = spools.range::<SpoolName, _>((Bound::Excluded(name), Bound::Unbounded));
    let siblings = before.chain(after.take_while(is_sibling));
    let sibling_bytes = siblings.map(|(_, spool)| spool.used_bytes()).sum();

    let spool = spools.get_mut(name)?;
    spool.sibling_bytes = sibling_bytes;
    Some(spool)
}

/// Returns whether two spools belong to one deployment.
fn are_siblings(first: &SpoolName, second: &SpoolName) -> bool {
    first.deployment == second.deployment && first.project == second.project
}

fn delete_folder(folder: &Path) {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "failed to delete a capture spool that is no longer wanted");
        }
        _ => {}
    }
}
