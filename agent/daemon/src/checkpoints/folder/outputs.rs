//! Saves with each snapshot what the stage has written to its outputs outside the checkpoint directory.
//! Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use nix::sys::stat::{FileStat, SFlag};
use runyard_blobs::RelPath;
use runyard_blobs::files::{RootDir, resolve_link};

use super::capture::CapturedSnapshot;
use super::integrity::{self, FileIntegrity};
use super::manifest::{FileVersion, SavedOutputs};
use super::names::{self, FileRole};
use super::open_files::open_for_writing;
use super::verdict::WriterState;

/// How long a snapshot waits for an output that is being written, such as the best model that follows a save.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The versions of files, by their paths in the working directory.
pub(super) type FileVersions = BTreeMap<String, FileVersion>;

/// A stage's outputs, and what is known of their past.
pub(super) struct OutputSource<'a> {
    pub(super) work: &'a RootDir,
    /// Lists the outputs' files and links.
    pub(super) list: &'a dyn Fn() -> Vec<RelPath>,
    /// The files that came with the code or an input. They must not replace those of a later run.
    pub(super) initial: &'a FileVersions,
    /// What the previous snapshot has.
    pub(super) previous: &'a SavedOutputs,
}

/// A file that no snapshot has in its present version.
struct ChangedFile {
    path: RelPath,
    version: FileVersion,
    is_open: bool,
    /// Whether it is useless until its writer has finished, unlike a log or a table of predictions.
    is_partial: bool,
}

impl OutputSource<'_> {
    /// Adds the outputs to `snapshot`. A file that stays partial keeps its previous version.
    pub(super) fn capture(
        &self,
        snapshot: &mut CapturedSnapshot,
        writer: WriterState,
    ) -> io::Result<()> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let (mut outputs, mut changed) = self.scan(writer);
        while changed.iter().any(|it| it.is_open && it.is_partial) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
            (outputs, changed) = self.scan(writer);
        }

        for ChangedFile { path, version, is_open, is_partial } in changed {
            let role = if is_open { FileRole::Log } else { names::role(path.as_str(), false) };
            if !is_partial && snapshot.add_output(self.work, &path, version, role)? {
                outputs.files.insert(path.as_str().to_owned(), version);
            }
        }
        snapshot.manifest.outputs = outputs;
        Ok(())
    }

    /// Returns the links and the previous versions of the files that exist, and the files that have changed.
    fn scan(&self, writer: WriterState) -> (SavedOutputs, Vec<ChangedFile>) {
        let mut outputs = SavedOutputs::default();
        let mut changed = Vec::new();
        for path in (self.list)() {
            let Ok(stat) = self.work.stat(&path) else { continue };
            let (name, version) = (path.as_str().to_owned(), version_of(&stat));
            let kind = stat.st_mode & SFlag::S_IFMT.bits();
            if self.initial.get(&name) == Some(&version) {
                continue;
            }

            if kind == SFlag::S_IFREG.bits() {
                let previous = self.previous.files.get(&name);
                outputs.files.extend(previous.map(|previous| (name, *previous)));
                changed.extend((previous != Some(&version)).then_some((path, stat)));
            } else if kind == SFlag::S_IFLNK.bits()
                && let Ok(target) = resolve_link(self.work, &path, &[])
            {
                outputs.links.insert(name, target.as_str().to_owned());
            }
        }
        (outputs, self.inspect(&changed, writer))
    }

    fn inspect(&self, files: &[(RelPath, FileStat)], writer: WriterState) -> Vec<ChangedFile> {
        let names = files.iter().map(|(path, _)| names::file_name(path.as_str())).collect();
        let owners: BTreeSet<u32> = files.iter().map(|(_, stat)| stat.st_uid).collect();
        let open_inodes = open_for_writing(&names, &owners);

        let inspect = |(path, stat): &(RelPath, FileStat)| {
            let (name, version) = (path.as_str(), version_of(stat));
            let is_truncated = || {
                self.work.open_file(path).is_ok_and(|file| {
                    integrity::check(&file, name, version.size) == FileIntegrity::Truncated
                })
            };
            let is_open = open_inodes.contains(&stat.st_ino);
            let is_partial = if is_open {
                names::role(name, false) == FileRole::Weights
                    || names::is_temporary(name)
                    || is_truncated()
            } else {
                writer == WriterState::Interrupted && is_truncated()
            };
            ChangedFile { path: path.clone(), version, is_open, is_partial }
        };
        files.iter().map(inspect).collect()
    }
}

/// Returns the versions of those of `paths` that exist in `work`.
pub(super) fn versions(work: &RootDir, paths: &[RelPath]) -> FileVersions {
    let entry =
        |path: &RelPath| Some((path.as_str().to_owned(), version_of(&work.stat(path).ok()?)));
    paths.iter().filter_map(entry).collect()
}

fn version_of(stat: &FileStat) -> FileVersion {
    let modified_ns =
        stat.st_mtime.saturating_mul(1_000_000_000).saturating_add(stat.st_mtime_nsec);
    FileVersion { size: u64::try_from(stat.st_size).unwrap_or(0), modified_ns }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::super::manifest::FolderManifest;
    use super::super::tracker::FolderSnapshot;
    use super::*;

    #[test]
    fn only_what_the_stage_has_written_since_the_last_snapshot_is_captured() {
        let [dir, worker_dir] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
        let write =
            |name: &str, text: &str| fs_err::write(dir.path().join(name), text).expect("written");
        let work = RootDir::open(dir.path()).expect("opened");
        let paths = ["model.py", "same.pt", "gone.pt", "torn.pt", "new.pt", "rows.txt", "best"];
        let paths = paths.map(|path| RelPath::parse(path).expect("a path"));

        write("model.py", "code");
        let initial = versions(&work, &paths[..1]);
        for name in ["same.pt", "gone.pt", "torn.pt"] {
            write(name, "old");
        }
        let previous = SavedOutputs { files: versions(&work, &paths[1..]), ..Default::default() };

        fs_err::remove_file(dir.path().join("gone.pt")).expect("removed");
        write("torn.pt", "PK\x03\x04 the first half of an archive");
        write("new.pt", "weights");
        let mut growing = fs_err::File::create(dir.path().join("rows.txt")).expect("made");
        growing.write_all(b"1\n").expect("written");
        std::os::unix::fs::symlink("new.pt", dir.path().join("best")).expect("linked");

        let none = FolderManifest::default();
        let (step, changed) = (String::new(), BTreeMap::new());
        let planned = FolderSnapshot { step, saved_ms: 1, manifest: none.clone(), changed };
        let snapshot = CapturedSnapshot::new(&work, &planned, &none, worker_dir.path(), false);
        let mut snapshot = snapshot.expect("no error").expect("unchanged");
        let list = || paths.to_vec();
        let source =
            OutputSource { work: &work, list: &list, initial: &initial, previous: &previous };
        source.capture(&mut snapshot, WriterState::Interrupted).expect("captured");

        let read: Vec<_> = snapshot.listing.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(read, [".runyard-outputs/new.pt", ".runyard-outputs/rows.txt"]);
        let saved = &snapshot.manifest.outputs;
        assert!(saved.files.keys().eq(["new.pt", "rows.txt", "same.pt", "torn.pt"]));
        assert_eq!(saved.files["torn.pt"], previous.files["torn.pt"]);
        assert_eq!(saved.links["best"], "new.pt");
    }
}
