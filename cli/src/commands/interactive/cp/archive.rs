//! Packs and unpacks tar archives of one file or directory for `runyard cp`. Archives from a worker
//! are untrusted and are validated while unpacking.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::path::{Component, Path, PathBuf};

use runyard_errors::{CliError, CliErrorKind, ErrorContext, Result};
use tar::{Archive, Builder, EntryType};

/// Name of the top-level entry in an archive sent to a worker, which renames it.
const TOP_ENTRY_NAME: &str = "x";

/// Writes an archive of a file or a directory tree. Symlinks are not followed.
pub(super) fn pack(writer: impl Write, from: &Path) -> Result<()> {
    let mut archive = Builder::new(writer);
    archive.follow_symlinks(false);
    let written = if from.is_dir() {
        archive.append_dir_all(TOP_ENTRY_NAME, from)
    } else {
        archive.append_path_with_name(from, TOP_ENTRY_NAME)
    };
    written
        .and_then(|()| archive.into_inner()?.flush())
        .context(CliErrorKind::Failed, || format!("failed to send {}", from.display()))
}

/// An archive unpacked into a temporary directory next to its destination. The directory is removed
/// on drop, along with anything that `move_to` has not moved out.
#[derive(Debug)]
pub(super) struct UnpackedArchive {
    folder: PathBuf,
    /// Path of the requested file or directory within `folder`.
    top: PathBuf,
}

impl UnpackedArchive {
    /// Unpacks an archive of `name` next to `destination`. Fails if any entry lies outside `name`.
    pub(super) fn unpack(reader: impl Read, name: &str, destination: &Path) -> Result<Self> {
        let parent_dir = destination.parent().filter(|parent| !parent.as_os_str().is_empty());
        let folder = parent_dir
            .unwrap_or(Path::new("."))
            .join(format!(".runyard-cp-{}", ulid::Ulid::generate()));
        let error_message = || format!("failed to write to {}", folder.display());
        fs_err::create_dir(&folder).context(CliErrorKind::Failed, error_message)?;
        let top = if name == "." { folder.clone() } else { folder.join(name) };
        let unpacked = Self { top, folder: folder.clone() };

        let mut archive = Archive::new(reader);
        let mut written = HashSet::new();
        for entry in archive.entries().context(CliErrorKind::Failed, error_message)? {
            let mut entry = entry.context(CliErrorKind::Failed, error_message)?;
            let path = entry.path().context(CliErrorKind::Failed, error_message)?.into_owned();
            let kind = entry.header().entry_type();
            if !is_below(&path, name) {
                return Err(CliError::failed(format!(
                    "the worker sent {path:?}, which is outside the requested path; nothing was copied"
                )));
            }

            // Skip devices, FIFOs and other special files.
            let is_copied = matches!(
                kind,
                EntryType::Regular
                    | EntryType::Continuous
                    | EntryType::GNUSparse
                    | EntryType::Directory
                    | EntryType::Symlink
                    | EntryType::Link
            );
            if is_copied {
                claim_path(&folder, &path, &mut written)?;
                // `unpack_in` also refuses to write through a link that leads out of the directory.
                entry
                    .unpack_in(&folder)
                    .context(CliErrorKind::Failed, || format!("failed to copy {path:?}"))?;
            }
        }
        Ok(unpacked)
    }

    /// Returns `true` if the archive contained the requested name.
    pub(super) fn has_top_entry(&self) -> bool {
        self.top.symlink_metadata().is_ok()
    }

    /// Moves the unpacked file or directory to `destination`.
    pub(super) fn move_to(self, destination: &Path) -> Result<()> {
        fs_err::rename(&self.top, destination)
            .context(CliErrorKind::Failed, || "failed to move the copied files into place".into())
    }
}

impl Drop for UnpackedArchive {
    fn drop(&mut self) {
        // Best effort: a leftover directory is recognizable by its `.runyard-cp-` prefix.
        let _ = fs_err::remove_dir_all(&self.folder);
    }
}

/// Adds `path` and its parents to the paths `written` below `folder`. Fails if a new one exists
/// already, which means that the disk takes it for another.
fn claim_path(folder: &Path, path: &Path, written: &mut HashSet<PathBuf>) -> Result<()> {
    let mut entry = PathBuf::new();
    for part in path.components().filter(|part| *part != Component::CurDir) {
        entry.push(part);
        if written.insert(entry.clone()) && folder.join(&entry).symlink_metadata().is_ok() {
            let message = format!(
                "{entry:?} and another name differ only in case or Unicode form, and this disk \
                 cannot hold both; nothing was copied"
            );
            return Err(CliError::new(CliErrorKind::Conflict, message)
                .help("copy them one by one, or to a directory on a case-sensitive volume"));
        }
    }
    Ok(())
}

/// Returns `true` if `path` is `name` or lies inside it, and is relative with no `..` components.
fn is_below(path: &Path, name: &str) -> bool {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    let normal_parts: Option<Vec<_>> = parts
        .map(|part| match part {
            Component::Normal(part) => Some(part),
            _ => None,
        })
        .collect();
    normal_parts
        .is_some_and(|parts| name == "." || parts.first().is_some_and(|first| *first == name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an archive from raw entries, including ones that no ordinary `tar` would write.
    fn archive(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for (path, kind, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            // Set the setuid and setgid bits, which would run the file as its owner.
            header.set_mode(0o6755);
            // Write the name directly, because `set_path` rejects `..`.
            header.as_mut_bytes()[..path.len()].copy_from_slice(path.as_bytes());
            let data = match kind {
                EntryType::Symlink | EntryType::Link => {
                    header.set_link_name(content).expect("a name");
                    ""
                }
                _ => content,
            };
            header.set_size(data.len() as u64);
            header.set_cksum();
            archive.append(&header, data.as_bytes()).expect("written");
        }
        archive.into_inner().expect("whole")
    }

    #[test]
    fn directory_round_trips_through_archive() {
        let here = tempfile::tempdir().expect("a folder");
        let from = here.path().join("from");
        fs_err::create_dir_all(from.join("a/b")).expect("made");
        fs_err::write(from.join("a/b/c"), "text").expect("written");
        std::os::unix::fs::symlink("a/b/c", from.join("link")).expect("linked");
        let mut bytes = Vec::new();
        pack(&mut bytes, &from).expect("packed");
        let to = here.path().join("to");
        UnpackedArchive::unpack(&bytes[..], TOP_ENTRY_NAME, &to)
            .expect("unpacked")
            .move_to(&to)
            .expect("placed");
        assert_eq!(fs_err::read_to_string(to.join("link")).expect("there"), "text");
        assert!(to.join("link").is_symlink());
        let entry_count = fs_err::read_dir(here.path()).expect("listed").count();
        assert_eq!(entry_count, 2, "only the two");
    }

    #[test]
    fn name_that_the_disk_takes_for_an_earlier_one_is_refused() {
        let here = tempfile::tempdir().expect("a folder");
        let mut written = HashSet::new();
        let mut claim = |path: &str| claim_path(here.path(), Path::new(path), &mut written);
        claim("./out/cat/1").expect("is new");
        fs_err::create_dir_all(here.path().join("out/cat")).expect("made");
        claim("out/cat/2").expect("its folder is known");
        claim("out/CAT/3").expect("this disk tells them apart");

        // A disk that ignores case finds the folder under this name too.
        std::os::unix::fs::symlink("cat", here.path().join("out/Cat")).expect("linked");
        let error = claim("out/Cat/1").expect_err("would overwrite");
        assert!(error.message().starts_with("\"out/Cat\" and another"), "{}", error.message());
    }

    #[test]
    fn a11_devices_pipes_and_setuid_bits_are_not_copied() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
        let here = tempfile::tempdir().expect("a folder");
        let copy = here.path().join("copy");
        let bytes = archive(&[
            ("out", EntryType::Directory, ""),
            ("out/tool", EntryType::Regular, "#!/bin/sh"),
            ("out/same", EntryType::Link, "out/tool"),
            ("out/pipe", EntryType::Fifo, ""),
            ("out/device", EntryType::Char, ""),
            ("out/disk", EntryType::Block, ""),
        ]);
        let unpacked = UnpackedArchive::unpack(&bytes[..], "out", &copy).expect("unpacked");
        unpacked.move_to(&copy).expect("placed");
        let mut names: Vec<_> = fs_err::read_dir(&copy)
            .expect("listed")
            .map(|entry| entry.expect("read").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names, ["same", "tool"]);
        for path in [copy.join("tool"), copy.clone()] {
            assert_eq!(fs_err::metadata(&path).expect("there").mode() & 0o7000, 0, "{path:?}");
        }

        // A link can neither expose nor modify anything outside the destination.
        let outside = here.path().join("outside");
        fs_err::create_dir(&outside).expect("made");
        fs_err::set_permissions(&outside, std::fs::Permissions::from_mode(0o700)).expect("set");
        fs_err::write(outside.join("key"), "mine").expect("written");
        let (folder, key) = (outside.display().to_string(), outside.join("key"));
        let key = key.display().to_string();
        for entries in [
            &[("out", EntryType::Link, &*key)][..],
            &[("out", EntryType::Directory, ""), ("out/key", EntryType::Link, "../outside/key")],
            &[("out", EntryType::Symlink, &*folder), ("out", EntryType::Directory, "")],
        ] {
            let read =
                UnpackedArchive::unpack(&archive(entries)[..], "out", &here.path().join("other"));
            assert!(read.is_err(), "{entries:?}");
        }
        let (folder, key) = (fs_err::metadata(&outside), fs_err::metadata(outside.join("key")));
        assert_eq!(folder.expect("there").mode() & 0o777, 0o700);
        assert_eq!(key.expect("there").nlink(), 1);
    }

    /// If a header and its PAX extension give different sizes, a reader that uses the wrong one
    /// parses the file's content as further entries.
    #[test]
    fn a11_an_archive_within_an_archive_is_one_file() {
        let inner = archive(&[("out/evil", EntryType::Regular, "x")]);
        let mut outer = Builder::new(Vec::new());
        let size = inner.len().to_string();
        outer.append_pax_extensions([("size", size.as_bytes())]).expect("written");
        let mut header = tar::Header::new_ustar();
        header.set_path("out/inner.tar").expect("a name");
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o644);
        header.set_size(0);
        header.set_cksum();
        outer.append(&header, &inner[..]).expect("written");
        let here = tempfile::tempdir().expect("a folder");
        let copy = here.path().join("copy");
        let bytes = outer.into_inner().expect("whole");
        UnpackedArchive::unpack(&bytes[..], "out", &copy)
            .expect("unpacked")
            .move_to(&copy)
            .expect("placed");
        assert!(!copy.join("evil").exists());
        assert_eq!(fs_err::read(copy.join("inner.tar")).expect("there"), inner);
    }

    #[test]
    fn archive_rejects_path_traversal_and_unrequested_entries() {
        let here = tempfile::tempdir().expect("a folder");
        let inner = here.path().join("inner");
        fs_err::create_dir(&inner).expect("made");
        let file = EntryType::Regular;
        for entries in [
            &[("out/../../evil", file, "x")][..],
            &[("/tmp/evil", file, "x")],
            &[("../evil", file, "x")],
            &[("other", file, "x")],
            &[("out", EntryType::Symlink, "../.."), ("out/evil", file, "x")],
            &[("out", EntryType::Symlink, "/"), ("out/evil", file, "x")],
        ] {
            let copy = inner.join("copy");
            let read = UnpackedArchive::unpack(&archive(entries)[..], "out", &copy);
            assert!(read.is_err(), "{entries:?}");
            drop(read);
            assert_eq!(fs_err::read_dir(&inner).expect("listed").count(), 0, "{entries:?}");
            assert_eq!(fs_err::read_dir(here.path()).expect("listed").count(), 1, "{entries:?}");
        }
    }
}
