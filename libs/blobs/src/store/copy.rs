//! Copies a store's directory to another location, even while the store is being written.
//!
//! Packs and the other files kept with the store are immutable once named, and action object files
//! only grow. Most data can therefore be copied while the store is in use, in any number of
//! incremental rounds. Journals are short-lived, so they are copied only after writes have stopped.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fs_err::{self as fs, File};

use super::StoreError;
use super::durable::{
    TEMP_PREFIX, create, create_dir_durably, list, remove, rename, sync_dir, temp_path,
};

/// Options for copying a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreCopyOptions<'a> {
    /// The source store's directory.
    pub from: &'a Path,
    pub to: &'a Path,
    /// Directory for temporary files. Must be on the same file system as `to`.
    pub making: &'a Path,
    /// Whether the store may be written during the copy.
    pub in_use: bool,
}

/// Progress of one round of copying, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Bytes present at the destination, including those from earlier rounds.
    pub there: u64,
    pub all: u64,
}

impl StoreCopyOptions<'_> {
    /// Copies the files that `to` lacks and returns the number of bytes copied. The copies are
    /// durable on return.
    ///
    /// Calls `goes_on` with the progress after each file, and stops if it returns `false`.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written. The files already copied are complete, and the
    /// next round resumes from them.
    pub fn run(&self, goes_on: impl Fn(CopyProgress) -> bool) -> Result<u64, StoreError> {
        // An interrupted process may have had the same PID, and therefore the same temporary file
        // names.
        let left = list(self.making)?;
        for (_, path) in left.iter().filter(|(name, _)| name.starts_with(TEMP_PREFIX)) {
            remove(path).map_err(StoreError::io("remove", path))?;
        }
        let mut files = Vec::new();
        self.find(Path::new(""), &mut files)?;
        let all = files.iter().map(|(_, bytes)| bytes).sum();
        let (mut copied, mut progress) = (0, CopyProgress { there: 0, all });
        for (file, bytes) in &files {
            copied += self.copy(file, *bytes)?;
            progress.there += bytes;
            if !goes_on(progress) {
                break;
            }
        }
        // Sync even if nothing was copied: an earlier round may have been interrupted before this
        // point.
        let folders: BTreeSet<&Path> = files.iter().filter_map(|(file, _)| file.parent()).collect();
        folders.iter().try_for_each(|folder| sync_dir(&self.to.join(folder)))?;
        Ok(copied)
    }

    /// Recursively collects the files to copy from `folder`, with their sizes, and creates the
    /// destination directories.
    fn find(&self, folder: &Path, files: &mut Vec<(PathBuf, u64)>) -> Result<(), StoreError> {
        create_dir_durably(&self.to.join(folder))?;
        for (name, path) in list(&self.from.join(folder))? {
            let at = folder.join(&name);
            let found = match fs::metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found.map_err(StoreError::io("stat", &path))?,
            };
            match found.is_dir() {
                true if !is_work_in_progress_dir(&at) => self.find(&at, files)?,
                false if self.is_wanted(folder, &name) => files.push((at, found.len())),
                true | false => {}
            }
        }
        Ok(())
    }

    fn is_wanted(&self, folder: &Path, name: &str) -> bool {
        // Skip the top-level files, which record who owns and uses the store.
        let is_below = !folder.as_os_str().is_empty();
        let comes_and_goes = name.starts_with(TEMP_PREFIX) || (self.in_use && is_journal(name));
        is_below && !comes_and_goes
    }

    /// Copies a file unless the destination already has it. Returns the number of bytes copied.
    fn copy(&self, file: &Path, bytes: u64) -> Result<u64, StoreError> {
        let (from, to) = (self.from.join(file), self.to.join(file));
        let is_there = fs::metadata(&to).is_ok_and(|known| known.len() == bytes);
        // Journal names are reused, so the same name and size do not imply the same content.
        if is_there && !is_journal(&file.to_string_lossy()) {
            return Ok(0);
        }
        let temp = temp_path(self.making);
        let copied = (|| {
            let (source, target) = (File::open(&from)?, create(&temp)?);
            let copied = io::copy(&mut source.file(), &mut target.file())?;
            target.sync_all()?;
            rename(&temp, &to)?;
            Ok(copied)
        })();
        copied.or_else(|error: io::Error| {
            let _ = remove(&temp);
            // The source file has since been removed and superseded by another.
            let is_gone = error.kind() == ErrorKind::NotFound && !from.exists();
            if is_gone { Ok(0) } else { Err(StoreError::io("copy", &from)(error)) }
        })
    }
}

/// Returns whether `folder` holds work in progress. It is not copied; clients restart their
/// uploads.
fn is_work_in_progress_dir(folder: &Path) -> bool {
    let names: Vec<&OsStr> = folder.iter().collect();
    match names.as_slice() {
        [writers] => *writers == "writers",
        [projects, _, uploads] => *projects == "projects" && *uploads == "uploads",
        _ => false,
    }
}

fn is_journal(name: &str) -> bool {
    name.ends_with(".journal")
}

#[cfg(test)]
mod tests {
    use runyard_types::{Digest, ProjectName};

    use super::*;
    use crate::pack::PackBuilder;
    use crate::{BlobStore, Chunk};

    #[test]
    fn store_copy_runs_during_writes_and_final_pass_copies_the_rest() {
        let root = tempfile::tempdir().expect("a folder");
        let at = |name: &str| root.path().join(name);
        let (from, to, making) = (at("from"), at("to"), at("making"));
        fs::create_dir(&making).expect("made");
        fs::write(making.join(format!("{TEMP_PREFIX}7-0")), "cut off").expect("written");
        let in_use = StoreCopyOptions { from: &from, to: &to, making: &making, in_use: true };
        // Include project names that match the store's own directory names.
        let projects = ["default", "uploads", "writers"].map(|n| ProjectName::new(n).expect("ok"));
        let store = BlobStore::open(&from).expect("opens");
        let mut kept: Vec<Vec<Digest>> = Vec::new();
        for round in 0..3 {
            let put = |project: &ProjectName| {
                let small = store.put_blob(project, format!("small {round}")).expect("written");
                let mut builder = PackBuilder::new().expect("zstd has memory");
                let packed = Chunk::new(format!("packed {round}").into_bytes().into());
                builder.push(&packed);
                let pack = builder.finish();
                let upload = store.upload_pack(project, pack.id, &pack.index, pack.size);
                let upload = upload.expect("begins");
                upload.append(0, &pack.parts.concat()).expect("takes it");
                upload.finish().expect("is whole");
                store.ac_put(project, &small, b"an answer").expect("written");
                vec![small, packed.id]
            };
            kept.extend(projects.iter().map(put));
            assert!(in_use.run(|_| true).expect("copied") > 0);
            assert_eq!(in_use.run(|_| true).expect("copied"), 0, "all is there");
        }
        fs::create_dir(from.join("backups")).expect("made");
        fs::write(from.join("backups/one.backup"), "a backup").expect("written");
        drop(store);

        let rest = StoreCopyOptions { in_use: false, ..in_use };
        let seen = std::cell::Cell::default();
        rest.run(|progress| {
            seen.set(progress);
            false
        })
        .expect("ended at once");
        assert!(seen.get().there < seen.get().all);
        rest.run(|progress| {
            seen.set(progress);
            true
        })
        .expect("copied");
        assert_eq!(seen.get().there, seen.get().all);
        assert_eq!(fs::read(to.join("backups/one.backup")).expect("read"), b"a backup");
        assert_eq!(list(&making).expect("listed"), []);
        fs::remove_dir_all(&from).expect("removed");
        let store = BlobStore::open(&to).expect("opens");
        for (put, project) in kept.iter().zip(projects.iter().cycle()) {
            for id in put {
                store.get_blob(project, id).expect("it is there");
            }
            assert_eq!(store.ac_get(project, &put[0]), Some(b"an answer".to_vec()));
        }
    }
}
