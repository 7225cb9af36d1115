//! Copies a store's folder to another one, also while the store is written to.
//!
//! Packs, and what lies beside the store, never change once they have their names, and files of action objects only grow. So
//! most can be copied while the store is in use, in as many rounds as are wanted, each of which copies what is new. Journals
//! come and go: they are copied when nobody writes any more.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fs_err::{self as fs, File};

use super::StoreError;
use super::durable::{TEMP_PREFIX, create, list, make_dir, remove, rename, sync_dir, temp_path};

/// How a store is copied.
#[derive(Debug, Clone, Copy)]
pub struct StoreCopyOptions<'a> {
    /// The store's folder.
    pub from: &'a Path,
    pub to: &'a Path,
    /// What is on its way lies in this folder, on the same file system as `to`.
    pub making: &'a Path,
    /// Somebody may write to the store meanwhile.
    pub in_use: bool,
}

/// How far a round is, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// What is there, with what was there before.
    pub there: u64,
    pub all: u64,
}

impl StoreCopyOptions<'_> {
    /// Copies what `to` lacks; durable when this returns, with the bytes that were copied. `goes_on` is told how far it is after
    /// each file, and ends it there with `false`.
    ///
    /// # Errors
    ///
    /// If a file can't be read or written. What is there then is whole; the next round goes on from it.
    pub fn run(&self, goes_on: impl Fn(CopyProgress) -> bool) -> Result<u64, StoreError> {
        // Whoever was cut off may have had this process's number, and so the names that it gives.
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
        // Also where nothing was missing: an earlier round may have been cut off before it came to this.
        let folders: BTreeSet<&Path> = files.iter().filter_map(|(file, _)| file.parent()).collect();
        folders.iter().try_for_each(|folder| sync_dir(&self.to.join(folder)))?;
        Ok(copied)
    }

    /// The files in a folder of the store and below it, with their sizes; folders are made.
    fn find(&self, folder: &Path, files: &mut Vec<(PathBuf, u64)>) -> Result<(), StoreError> {
        make_dir(&self.to.join(folder))?;
        for (name, path) in list(&self.from.join(folder))? {
            let at = folder.join(&name);
            let found = match fs::metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found.map_err(StoreError::io("look at", &path))?,
            };
            match found.is_dir() {
                true if !is_of_writers(&at) => self.find(&at, files)?,
                false if self.is_wanted(folder, &name) => files.push((at, found.len())),
                true | false => {}
            }
        }
        Ok(())
    }

    fn is_wanted(&self, folder: &Path, name: &str) -> bool {
        // Files in the store's own folder say whose it is, and who uses it.
        let is_below = !folder.as_os_str().is_empty();
        let comes_and_goes = name.starts_with(TEMP_PREFIX) || (self.in_use && is_journal(name));
        is_below && !comes_and_goes
    }

    /// The bytes that had to be copied.
    fn copy(&self, file: &Path, bytes: u64) -> Result<u64, StoreError> {
        let (from, to) = (self.from.join(file), self.to.join(file));
        let is_there = fs::metadata(&to).is_ok_and(|known| known.len() == bytes);
        // A journal's name is given again.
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
            // Its place is taken by another by now.
            let is_gone = error.kind() == ErrorKind::NotFound && !from.exists();
            if is_gone { Ok(0) } else { Err(StoreError::io("copy", &from)(error)) }
        })
    }
}

/// Folders with what is in the making: whoever sends it begins anew.
fn is_of_writers(folder: &Path) -> bool {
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
    use crate::{Chunk, LocalStore};

    #[test]
    fn a_store_is_copied_while_it_is_written_to_and_the_rest_when_it_is_not() {
        let root = tempfile::tempdir().expect("a folder");
        let at = |name: &str| root.path().join(name);
        let (from, to, making) = (at("from"), at("to"), at("making"));
        fs::create_dir(&making).expect("made");
        fs::write(making.join(format!("{TEMP_PREFIX}7-0")), "cut off").expect("written");
        let in_use = StoreCopyOptions { from: &from, to: &to, making: &making, in_use: true };
        // As odd as names may be.
        let projects = ["default", "uploads", "writers"].map(|n| ProjectName::new(n).expect("ok"));
        let store = LocalStore::open(&from).expect("opens");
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
        let store = LocalStore::open(&to).expect("opens");
        for (put, project) in kept.iter().zip(projects.iter().cycle()) {
            for id in put {
                store.get_blob(project, id).expect("it is there");
            }
            assert_eq!(store.ac_get(project, &put[0]), Some(b"an answer".to_vec()));
        }
    }
}
