//! Copies a store to another directory or bucket, even while the store is being written.
//!
//! Packs and the other files kept with the store are immutable once named, and stage cache files
//! only grow. Most data can therefore be copied while the store is in use, in any number of
//! incremental rounds. Journals are short-lived, so they are copied only after writes have stopped.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;

use super::backend::WriteOptions;
use super::copied_directory::StoredJournal;
use super::durable::{TEMP_PREFIX, create_dir_durably, list, remove, sync_dir};
use super::format::{self, StoreFormat};
use super::journal::JOURNAL_SUFFIX;
use super::parallel::try_map_parallel;
use super::{PackName, StoreError, StoreFiles};
use crate::pack::verify_pack;

/// The number of files in flight.
const COPY_THREADS: usize = 6;

/// A copy of all blobs, and of the files in the directories beside them, such as backups.
///
/// The files in the top directory record who owns and uses the store, and are not copied. Neither
/// is work in progress: clients restart their uploads. Nothing is deleted at the destination.
#[derive(Debug, Clone, Copy)]
pub struct StoreCopy<'a> {
    pub from: &'a StoreFiles,
    pub to: &'a StoreFiles,
    /// Whether the source may be written during the copy. If not, the copy is complete.
    pub is_source_in_use: bool,
}

/// Progress of one round of copying, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Bytes present at the destination, including those from earlier rounds.
    pub copied_bytes: u64,
    /// Size of all files to be copied.
    pub total_bytes: u64,
}

#[derive(Debug, Default)]
struct CopyPlan {
    /// The names and sizes of the files that the destination lacks.
    files: Vec<(String, u64)>,
    dirs: Vec<String>,
    progress: CopyProgress,
}

impl StoreCopy<'_> {
    /// Copies the files that `to` lacks and returns the number of bytes copied. The copies are
    /// durable on return.
    ///
    /// Calls `should_continue` with the progress before the first file and after each, and stops if
    /// it returns `false`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written. The files already copied are complete, and the
    /// next round resumes from them.
    pub fn run(&self, should_continue: impl Fn(CopyProgress) -> bool) -> Result<u64, StoreError> {
        let source_format = format::read(self.from)?;
        let has_unique_names =
            self.to.is_bucket() || source_format == Some(StoreFormat::UniquePackNames);
        if has_unique_names {
            let work_dir = None;
            format::raise(self.to, StoreFormat::UniquePackNames, work_dir)?;
        }

        // Read journals before packs, because data only moves from journals to packs.
        let journal_bytes =
            if self.is_source_in_use { 0 } else { self.copy_journals(has_unique_names)? };
        let mut plan = CopyPlan::default();
        self.plan("", &mut plan)?;
        let copied = self.copy_files(&plan, should_continue)?;

        // Sync even if nothing was copied: an earlier round may have been interrupted before this
        // point.
        if let Some(to) = self.to.location().folder() {
            plan.dirs.iter().try_for_each(|dir| sync_dir(&to.join(dir)))?;
        }

        // A source that was unmounted meanwhile has looked empty.
        if source_format.is_some() && !self.from.has_store()? {
            return Err(StoreError::vanished(self.from.location()));
        }
        Ok(journal_bytes + copied)
    }

    /// Adds `dir` and what is below it to `plan`.
    fn plan(&self, dir: &str, plan: &mut CopyPlan) -> Result<(), StoreError> {
        let path_of =
            |name: &str| if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") };
        self.prepare_dir(dir)?;
        plan.dirs.push(dir.to_owned());

        let source = self.from.backend.list(dir)?;
        if !dir.is_empty() {
            let dest_files = self.to.backend.list(dir)?.files.into_iter();
            let dest_sizes: HashMap<String, u64> =
                dest_files.map(|file| (file.name, file.size)).collect();
            for file in source.files.iter().filter(|file| !file.name.ends_with(JOURNAL_SUFFIX)) {
                plan.progress.total_bytes += file.size;
                if dest_sizes.get(&file.name) == Some(&file.size) {
                    plan.progress.copied_bytes += file.size;
                } else {
                    plan.files.push((path_of(&file.name), file.size));
                }
            }
        }

        let dirs = source.dirs.iter().map(|name| path_of(name));
        dirs.filter(|dir| !is_work_in_progress(dir) && !belongs_to_file_system(dir))
            .try_for_each(|dir| self.plan(&dir, plan))
    }

    /// Creates a directory at the destination, and removes what an interrupted round left in it.
    fn prepare_dir(&self, dir: &str) -> Result<(), StoreError> {
        let Some(dir) = self.to.location().folder().map(|to| to.join(dir)) else { return Ok(()) };
        create_dir_durably(&dir)?;
        for (_, path) in list(&dir)?.iter().filter(|(name, _)| name.starts_with(TEMP_PREFIX)) {
            remove(path).map_err(StoreError::io("remove", path))?;
        }
        Ok(())
    }

    fn copy_files(
        &self,
        plan: &CopyPlan,
        should_continue: impl Fn(CopyProgress) -> bool,
    ) -> Result<u64, StoreError> {
        let mut progress = plan.progress;
        let is_stopped = &AtomicBool::new(!should_continue(progress));
        let (sizes_tx, sizes_rx) = channel();
        let copy = move |(name, size): &(String, u64)| {
            if is_stopped.load(Ordering::Relaxed) {
                return Ok(0);
            }
            let was_copied = self.copy_file(name)?;
            let _ = sizes_tx.send(*size);
            Ok(if was_copied { *size } else { 0 })
        };

        std::thread::scope(|scope| {
            let copying = scope.spawn(move || try_map_parallel(&plan.files, COPY_THREADS, copy));
            for size in sizes_rx {
                progress.copied_bytes += size;
                if !should_continue(progress) {
                    is_stopped.store(true, Ordering::Relaxed);
                }
            }
            let copied = copying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            Ok(copied?.iter().sum())
        })
    }

    /// Copies one file. Returns `false` if it has since been deleted.
    fn copy_file(&self, name: &str) -> Result<bool, StoreError> {
        let pack = name.rsplit('/').next().and_then(PackName::from_file_name);
        if let (None, Some(from)) = (pack, self.from.location().folder()) {
            return match self.to.backend.put_file(name, &from.join(name)) {
                Err(StoreError::Io { operation: "read", source, .. })
                    if source.kind() == ErrorKind::NotFound =>
                {
                    self.confirm_deleted(name)
                }
                copied => copied.map(|()| true),
            };
        }

        let Some(mut data) = self.from.backend.get(name)? else {
            return self.confirm_deleted(name);
        };
        if let Some(pack) = pack.filter(|pack| verify_pack(&data, pack.id).is_err()) {
            // The damage may have happened in transit. If not, the pack's other chunks are still
            // worth copying.
            data = self.from.backend.get(name)?.unwrap_or(data);
            if let Err(error) = verify_pack(&data, pack.id) {
                let path = self.from.location().display_path(name);
                tracing::error!(path = %path.display(), %error, "copying corrupt pack as it is");
            }
        }

        // A bucket has no modes, so the files beside the blobs get the strictest.
        let options = WriteOptions { work_dir: None, is_private: !name.starts_with("projects/") };
        self.to.backend.put(name, &[data], options).map(|()| true)
    }

    /// Handles a file that was listed but cannot be found, and returns `false` for "not copied".
    /// In the last round, which no other can make up for, it fails if the file is still listed.
    fn confirm_deleted(&self, name: &str) -> Result<bool, StoreError> {
        let (dir, file) = name.rsplit_once('/').unwrap_or(("", name));
        if !self.is_source_in_use
            && self.from.backend.names(dir)?.iter().any(|listed| listed == file)
        {
            let path = self.from.location().display_path(name);
            return Err(StoreError::io("copy", path)(ErrorKind::NotFound.into()));
        }
        Ok(false)
    }

    /// Stores the contents of all journals as packs at the destination. Returns their size.
    fn copy_journals(&self, has_unique_names: bool) -> Result<u64, StoreError> {
        if self.from.is_bucket() {
            return Ok(0);
        }

        let mut copied = 0;
        for stored in StoredJournal::list(self.from)? {
            let journal = stored.read(self.from)?;
            let journal = journal.ok_or_else(|| StoreError::vanished(self.from.location()))?;
            copied += stored.write_as_packs(&journal, self.to, has_unique_names)?;
        }
        Ok(copied)
    }
}

/// The root of a mount can have directories such as `.snapshot`, which may be unreadable or large.
fn belongs_to_file_system(dir: &str) -> bool {
    dir == "lost+found" || dir.starts_with('.')
}

fn is_work_in_progress(dir: &str) -> bool {
    let names: Vec<&str> = dir.split('/').collect();
    // `coming` marks the destination of an unfinished migration, and `probe` holds test objects.
    matches!(names.as_slice(), ["writers" | "coming" | "probe"] | ["projects", _, "uploads"])
}
