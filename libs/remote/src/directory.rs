//! Manifests of data on a mounted file system. All functions block.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::num::NonZero;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use ring::digest::{Context, SHA256};

use crate::error::{RemoteError, RemoteErrorKind};
use crate::listed_files::ListedFiles;
use crate::manifest::{RemoteFile, RemoteManifest};
use crate::partial_file::PartialFile;

pub(crate) const MOUNT_SCHEME: &str = "mount:";
const READ_BYTES: u64 = 1 << 20;

/// Lists and hashes a directory or one file. Links are followed, as a stage would follow them.
pub fn pin_directory(path: &Path) -> Result<RemoteManifest, RemoteError> {
    let path =
        std::path::absolute(path).map_err(|error| RemoteError::disk("read", path, &error))?;
    let path: PathBuf = path.components().collect();
    let source = format!("{MOUNT_SCHEME}{}", as_utf8(&path, &path)?);

    let (is_file, mut files) = list(&path)?;
    let mut manifest = if is_file {
        RemoteManifest::for_file(source, files.remove(0))?
    } else {
        RemoteManifest::for_folder(source, files)?
    };

    in_parallel(manifest.files.iter_mut(), |file| {
        let (size, sha256) = read_file(&path_of(&path, is_file, file), |_, _| Ok(()))?;
        file.size = size;
        file.sha256 = Some(sha256);
        Ok(())
    })?;
    Ok(manifest)
}

/// Checks that the data at `path` is what was pinned. It reads every byte, because sizes and times do not
/// prove that. An added file is a change too.
pub fn verify_directory(manifest: &RemoteManifest, path: &Path) -> Result<(), RemoteError> {
    manifest.check_paths()?;
    let is_file =
        fs::metadata(path).map_err(|error| RemoteError::disk("read", path, &error))?.is_file();
    if is_file != manifest.is_file {
        let change = if is_file { "it is now a file" } else { "it is now a directory" };
        return Err(RemoteError::changed(&manifest.source, change));
    }
    if let Some(added) = ListedFiles::of(manifest)?.first_addition(path) {
        return Err(RemoteError::changed(
            &manifest.source,
            &format!("`{}` was added", added.display()),
        ));
    }

    in_parallel(manifest.files.iter(), |file| {
        read_pinned(
            &path_of(path, is_file, file),
            &manifest.display_name_of(&file.path),
            file,
            |_, _| Ok(()),
        )
    })
}

/// Copies a pinned file to its path below `root`, if it is unchanged.
pub(crate) fn copy_pinned(
    from: &Path,
    name: &str,
    file: &RemoteFile,
    root: &Path,
) -> Result<(), RemoteError> {
    let copy = PartialFile::create(root, &file.path)?;
    read_pinned(from, name, file, |data, offset| copy.write_at(data, offset))?;
    copy.finish()
}

pub(crate) fn path_of(source: &Path, is_file: bool, file: &RemoteFile) -> PathBuf {
    if is_file { source.to_owned() } else { source.join(&file.path) }
}

fn read_pinned(
    path: &Path,
    name: &str,
    pinned: &RemoteFile,
    consume: impl Fn(&[u8], u64) -> Result<(), RemoteError>,
) -> Result<(), RemoteError> {
    let change = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => "it is missing".to_owned(),
        Err(error) => return Err(RemoteError::disk("read", path, &error)),
        Ok(metadata) if !metadata.is_file() => "it is no longer a file".to_owned(),
        Ok(metadata) if metadata.len() != pinned.size => {
            format!("it has {} bytes, not {}", metadata.len(), pinned.size)
        }
        Ok(_) => {
            let (_size, sha256) = read_file(path, consume)?;
            if Some(sha256) == pinned.sha256 {
                return Ok(());
            }
            "its content differs".to_owned()
        }
    };
    Err(RemoteError::changed(name, &change))
}

/// Passes a file's data and offsets to `consume`, and returns its size and SHA-256.
fn read_file(
    path: &Path,
    consume: impl Fn(&[u8], u64) -> Result<(), RemoteError>,
) -> Result<(u64, String), RemoteError> {
    let read_error = |error| RemoteError::disk("read", path, &error);
    let size_and_mtime =
        |metadata: Metadata| (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
    let mut file = File::open(path).map_err(read_error)?;
    let initial_stat = size_and_mtime(file.metadata().map_err(read_error)?);
    let (expected_size, ..) = initial_stat;

    let mut buffer = vec![0; expected_size.clamp(1, READ_BYTES) as usize];
    let mut hasher = Context::new(&SHA256);
    let mut size = 0;
    while size <= expected_size {
        let data = match file.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => &buffer[..length],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(read_error(error)),
        };
        hasher.update(data);
        consume(data, size)?;
        size += data.len() as u64;
    }

    if size != expected_size || size_and_mtime(file.metadata().map_err(read_error)?) != initial_stat
    {
        let cause = format!("{} changed while it was read", path.display());
        let remedy = "stop the program that writes it, and try again";
        return Err(RemoteError::new(RemoteErrorKind::Changed, cause, remedy));
    }
    Ok((size, hex::encode(hasher.finish())))
}

/// Returns whether `root` is a file, and the paths of the files that it is or has.
fn list(root: &Path) -> Result<(bool, Vec<RemoteFile>), RemoteError> {
    let mut files = Vec::new();
    visit(root, root, &mut Vec::new(), &mut files)?;
    Ok((files.len() == 1 && root.is_file(), files))
}

/// `ancestors` has the device and inode of each directory above `path`.
fn visit(
    root: &Path,
    path: &Path,
    ancestors: &mut Vec<(u64, u64)>,
    files: &mut Vec<RemoteFile>,
) -> Result<(), RemoteError> {
    let read_error = |error| RemoteError::disk("read", path, &error);
    let metadata = fs::metadata(path).map_err(read_error)?;
    if metadata.is_file() {
        let base = if path == root { root.parent().unwrap_or(root) } else { root };
        let path = as_utf8(path.strip_prefix(base).unwrap_or(path), path)?.to_owned();
        files.push(RemoteFile { path, ..RemoteFile::default() });
        return Ok(());
    }

    if !metadata.is_dir() {
        return Err(unusable(path, "is neither a file nor a directory"));
    }
    if ancestors.contains(&(metadata.dev(), metadata.ino())) {
        return Err(unusable(path, "is a link to a directory above it"));
    }

    ancestors.push((metadata.dev(), metadata.ino()));
    // The directory is closed before the descent, so that depth takes no file descriptors.
    let entries = fs::read_dir(path).map_err(read_error)?.map(|entry| Ok(entry?.file_name()));
    for name in entries.collect::<io::Result<Vec<_>>>().map_err(read_error)? {
        visit(root, &path.join(name), ancestors, files)?;
    }
    ancestors.pop();
    Ok(())
}

fn as_utf8<'a>(part: &'a Path, path: &Path) -> Result<&'a str, RemoteError> {
    part.to_str().ok_or_else(|| unusable(path, "has a name that is not UTF-8"))
}

fn unusable(path: &Path, fault: &str) -> RemoteError {
    let cause = format!("{} {fault}", path.display());
    RemoteError::new(RemoteErrorKind::Invalid, cause, "rename it, or move it out of the data")
}

/// Runs `work` on several threads, and stops at the first error.
fn in_parallel<T>(
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(T) -> Result<(), RemoteError> + Sync,
) -> Result<(), RemoteError> {
    let items = Mutex::new(items);
    let has_failed = AtomicBool::new(false);
    let next_item = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = || {
        std::iter::from_fn(next_item)
            .take_while(|_| !has_failed.load(Ordering::Relaxed))
            .try_for_each(&work)
            .inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
    };

    // A network file system needs several requests at once, even on a small machine.
    let thread_count = std::thread::available_parallelism().map_or(1, NonZero::get).clamp(4, 16);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..thread_count).map(|_| scope.spawn(run)).collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_change_is_named() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("d/a.csv");
        fs::create_dir(root.path().join("d")).unwrap();
        fs::write(&file, "one").unwrap();
        let (folder, single) = (pin_directory(root.path()).unwrap(), pin_directory(&file).unwrap());
        assert_eq!((&*folder.files[0].path, &*single.files[0].path), ("d/a.csv", "a.csv"));
        assert_eq!(
            (verify_directory(&folder, root.path()), verify_directory(&single, &file)),
            (Ok(()), Ok(()))
        );
        let fault = || verify_directory(&folder, root.path()).unwrap_err().to_string();
        fs::write(&file, "two").unwrap();
        assert!(fault().contains("d/a.csv has changed since it was pinned: its content differs"));
        fs::remove_file(&file).unwrap();
        assert!(fault().contains("d/a.csv has changed since it was pinned: it is missing"));
        fs::write(root.path().join("new"), "").unwrap();
        assert!(fault().contains("`new` was added"));
        std::os::unix::fs::symlink(root.path(), root.path().join("d/up")).unwrap();
        let refusal = pin_directory(root.path()).unwrap_err().to_string();
        assert!(refusal.contains("d/up is a link to a directory above it"));
    }

    #[test]
    fn file_that_grows_while_it_is_read_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "one").unwrap();
        let grow = |_: &[u8], offset| {
            file.as_file().set_len(offset + 10).unwrap();
            Ok(())
        };
        assert_eq!(read_file(file.path(), grow).unwrap_err().kind(), RemoteErrorKind::Changed);
    }
}
