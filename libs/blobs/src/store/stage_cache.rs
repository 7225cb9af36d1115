//! The store's methods for the stage cache, which maps a task's cache key to its result.
//!
//! Only the process with the store's *write claim* may write. It has a *writer* for each project.
//! A new leader is *catching up* while it still indexes the store.

use std::sync::{Arc, PoisonError};

use runyard_types::{Digest, ProjectName};

use super::blocking::run_blocking;
use super::prefetch::BackgroundJob;
use super::{BlobStore, StoreError};

impl BlobStore {
    /// Returns the entry for `key`, if it is still cached. Never waits for a bucket.
    pub fn get_stage_cache_entry(&self, project: &ProjectName, key: &Digest) -> Option<Vec<u8>> {
        let project = self.existing_project(project)?;
        let may_write = project.writer().is_some()
            && !self.is_catching_up()
            && self.raw_files().write_ban().is_none();
        run_blocking(|| {
            project.stage_cache.lock().unwrap_or_else(PoisonError::into_inner).get(key, may_write)
        })
    }

    /// Stores the entry for `key`, evicting the least recently used entries if the size limit is
    /// exceeded. It reaches a bucket a moment later.
    pub fn put_stage_cache_entry(
        &self,
        project: &ProjectName,
        key: &Digest,
        value: &[u8],
    ) -> Result<(), StoreError> {
        if let Some(store) = self.non_waiting_handle()
            && !self.has_writer(project)
        {
            let (key, value) = (*key, value.to_vec());
            store.start_job(
                project,
                BackgroundJob::WriteStageCacheEntry(key),
                move |store, project| {
                    store.put_stage_cache_entry(project, &key, &value).map_err(Arc::new)
                },
            );
            return Ok(());
        }

        let (project, writer) = self.project_and_writer(project)?;
        // For a bucket, the later upload checks that this process is still the writer.
        if !project.files.is_bucket() {
            writer.write_claim.check_not_fenced()?;
        }

        project.stage_cache.lock().unwrap_or_else(PoisonError::into_inner).put(key, value)?;
        project.schedule_stage_cache_upload();
        Ok(())
    }

    /// Returns whether [`Self::project_and_writer`] would answer without a request to the bucket.
    fn has_writer(&self, project: &ProjectName) -> bool {
        let writer = self.existing_project(project).and_then(|project| project.writer());
        let is_ready = writer
            .zip(self.write_claim())
            .is_some_and(|(writer, claim)| writer.can_serve_claim(&claim));
        is_ready || self.is_catching_up()
    }

    /// Returns all stage cache entries of a project, without counting that as a use.
    ///
    /// # Errors
    /// Fails rather than omit an entry. Only the writer has all entries of a bucket.
    pub fn list_stage_cache_entries(
        &self,
        project: &ProjectName,
    ) -> Result<Vec<(Digest, Vec<u8>)>, StoreError> {
        // A read-only store collects nothing, so an omitted entry does no harm.
        if self.raw_files().is_bucket() && self.raw_files().write_ban().is_none() {
            self.require_write_claim()?;
        }
        let Some(project) = self.existing_project(project) else { return Ok(Vec::new()) };
        run_blocking(|| {
            project.stage_cache.lock().unwrap_or_else(PoisonError::into_inner).entries()
        })
    }

    /// Uploads the stage cache entries that have not reached the bucket yet. Does nothing for a
    /// directory, or if this process is not the writer.
    pub fn flush_stage_cache(&self) -> Result<(), StoreError> {
        if self.write_claim().is_none() {
            return Ok(());
        }
        let names = self.project_names();
        let mut projects = names.iter().filter_map(|name| self.existing_project(name));
        projects.try_for_each(|project| project.upload_stage_cache())
    }
}
