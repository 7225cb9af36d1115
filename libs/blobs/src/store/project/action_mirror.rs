//! Copies the stage cache's files (action files) to and from a bucket, so that the cache survives a
//! failover.
//!
//! An object cannot be appended to, so the writer appends to local files and uploads those that
//! have grown a moment later. File numbers start with the term, so each file has one author, and of
//! two copies the longer is the newer. What a crash loses is only a cache miss.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use fs_err as fs;

use super::ProjectStore;
use crate::store::actions::{FileNumber, file_name, parse_file_name};
use crate::store::durable::{create_dir_unsynced, write_atomic};
use crate::store::parallel::try_map_parallel;
use crate::store::{StoreError, StoreFiles};

/// How long new cache entries are collected before they are uploaded.
const UPLOAD_DELAY: Duration = Duration::from_secs(2);
/// How often a follower fetches new action files, which shortens its takeover.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(60);

/// File sizes, oldest file first.
type FileSizes = BTreeMap<FileNumber, u64>;

#[derive(Debug, Default)]
pub(super) struct ActionMirror {
    /// The files in the bucket. Locked for the duration of a transfer.
    uploaded: Mutex<FileSizes>,
    fetched_at: Mutex<Option<Instant>>,
    is_upload_scheduled: AtomicBool,
}

impl ProjectStore {
    fn action_file_sizes(&self, files: &StoreFiles) -> Result<FileSizes, StoreError> {
        let listed = files.backend.list(&self.actions_dir)?.files.into_iter();
        Ok(listed.filter_map(|file| Some((parse_file_name(&file.name)?, file.size))).collect())
    }

    fn local_action_files(&self) -> Result<FileSizes, StoreError> {
        self.action_file_sizes(&StoreFiles::folder(&self.store_dir))
    }

    /// Calls [`Self::fetch_stage_cache`], unless that was done recently.
    pub(super) fn fetch_stage_cache_if_due(&self) -> Result<(), StoreError> {
        let Some(mirror) = &self.stage_cache_mirror else { return Ok(()) };
        let fetched_at = *mirror.fetched_at.lock().unwrap_or_else(PoisonError::into_inner);
        if fetched_at.is_some_and(|time| time.elapsed() < FOLLOW_INTERVAL) {
            return Ok(());
        }
        self.fetch_stage_cache()
    }

    /// Downloads the action files that are new or have grown.
    pub(super) fn fetch_stage_cache(&self) -> Result<(), StoreError> {
        let Some(mirror) = &self.stage_cache_mirror else { return Ok(()) };
        let mut uploaded = mirror.uploaded.lock().unwrap_or_else(PoisonError::into_inner);
        let remote = self.action_file_sizes(&self.files)?;
        let local = self.local_action_files()?;

        let dir = self.store_dir.join(&self.actions_dir);
        create_dir_unsynced(&dir)?;
        let newer = remote.iter().filter(|(number, size)| local.get(*number) < Some(*size));
        let newer: Vec<String> = newer.map(|(number, _)| file_name(*number)).collect();
        try_map_parallel(&newer, self.options.scan_threads, |name| {
            let data = self.files.backend.get(&format!("{}/{name}", self.actions_dir))?;
            let is_durable = false;
            data.map_or(Ok(()), |data| write_atomic(&dir.join(name), &dir, &[data], is_durable))
        })?;

        // The writer has evicted everything before its oldest file.
        let oldest = remote.keys().next();
        for number in local.keys().filter(|number| Some(*number) < oldest) {
            let _ = fs::remove_file(dir.join(file_name(*number)));
        }

        *uploaded = remote;
        self.stage_cache.lock().unwrap_or_else(PoisonError::into_inner).unload_index();
        *mirror.fetched_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        Ok(())
    }

    /// Uploads the action files that have grown, and deletes those that were evicted.
    pub(in crate::store) fn upload_stage_cache(&self) -> Result<(), StoreError> {
        let (Some(mirror), Some(writer)) = (&self.stage_cache_mirror, self.writer()) else {
            return Ok(());
        };

        let mut uploaded = mirror.uploaded.lock().unwrap_or_else(PoisonError::into_inner);
        let local = self.local_action_files()?;
        if local == *uploaded {
            return Ok(());
        }

        writer.write_claim.check_not_fenced()?;
        for (number, size) in &local {
            if uploaded.get(number) >= Some(size) {
                continue;
            }
            let file = format!("{}/{}", self.actions_dir, file_name(*number));
            let data = match fs::read(self.store_dir.join(&file)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(StoreError::io("read", self.store_dir.join(&file)))?,
            };
            let size = data.len() as u64;
            self.files.put(&file, data)?;
            uploaded.insert(*number, size);
        }

        let evicted = uploaded.keys().filter(|number| Some(*number) < local.keys().next());
        for number in evicted.copied().collect::<Vec<_>>() {
            self.files.backend.delete(&format!("{}/{}", self.actions_dir, file_name(number)))?;
            uploaded.remove(&number);
        }
        Ok(())
    }

    /// Arranges for [`Self::upload_stage_cache`] to run soon, and to be repeated until it succeeds.
    pub(in crate::store) fn schedule_stage_cache_upload(self: &Arc<Self>) {
        let Some(mirror) = &self.stage_cache_mirror else { return };
        if mirror.is_upload_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }

        let project = Arc::downgrade(self);
        let upload = move || {
            std::thread::sleep(UPLOAD_DELAY);
            let Some(project) = project.upgrade() else { return };
            let Some(mirror) = &project.stage_cache_mirror else { return };
            // Wait for an upload in progress first, so that a slow store cannot pile up threads.
            drop(mirror.uploaded.lock());
            mirror.is_upload_scheduled.store(false, Ordering::Release);

            match project.upload_stage_cache() {
                Ok(()) | Err(StoreError::Fenced { .. } | StoreError::ReadOnly(_)) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to upload the stage cache; will retry");
                    project.schedule_stage_cache_upload();
                }
            }
        };

        if std::thread::Builder::new().name("stage-cache".into()).spawn(upload).is_err() {
            mirror.is_upload_scheduled.store(false, Ordering::Release);
        }
    }
}
