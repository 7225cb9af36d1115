//! Finds out which files of a code snapshot are opened in a working directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use runyard_pipeline::named_files::is_readme;
use runyard_types::OpenedFiles;

use crate::open_watch::OpenWatch;

/// A watch on the files of one snapshot.
#[derive(Debug)]
pub(in crate::worker) struct SnapshotWatch {
    watch: OpenWatch,
    /// The files of `watch`, in its order.
    watched: BTreeSet<String>,
    /// What counts as opened without being watched.
    unwatched: OpenedFiles,
}

impl SnapshotWatch {
    /// Watches at most `limit` of the `files` in `work`; the largest folders count as opened instead.
    /// Returns `None` if that is impossible. Blocks.
    pub(in crate::worker) fn start(
        work: &Path,
        files: BTreeSet<String>,
        limit: usize,
    ) -> Option<Self> {
        let files = OpenedFiles(files);
        let (folders, watched): (BTreeSet<String>, BTreeSet<String>) =
            files.folded(limit)?.0.into_iter().partition(|path| path.ends_with('/'));
        let mut unwatched = OpenedFiles(folders);
        let bytecode = files.0.iter().filter(|it| it.ends_with(".pyc") && unwatched.contains(it));
        let sources = bytecode.map(|path| source_of(path.into()).display().to_string());
        let sources: Vec<String> = sources.filter(|path| !unwatched.contains(path)).collect();
        unwatched.0.extend(sources);

        match OpenWatch::start_unshared(watched.iter().map(|path| work.join(path))) {
            Ok(watch) => Some(Self { watch, watched, unwatched }),
            Err(error) => {
                tracing::warn!(%error, "failed to watch a snapshot, so all of its files count as read; check the sysctls `fs.inotify.*`");
                None
            }
        }
    }

    /// Forgets that the READMEs in `work` were opened so far. Blocks.
    pub(in crate::worker) fn forget_readmes(&mut self, work: &Path) {
        for (index, path) in self.watched.iter().enumerate().filter(|(_, it)| is_readme(it)) {
            self.watch.restart(index, &work.join(path));
        }
    }

    /// Starts again for another worker, which has the same files in `work`, except that those at the
    /// paths `replaced` are new. Blocks.
    pub(in crate::worker) fn resume(&mut self, work: &Path, replaced: &BTreeSet<&str>) {
        let has_ended = self.watch.ended();
        for (index, (path, has_ended)) in self.watched.iter().zip(has_ended).enumerate() {
            if has_ended || replaced.contains(path.as_str()) {
                self.watch.restart(index, &work.join(path));
            }
        }
    }

    /// Returns the files that count as opened. Only [`Self::resume`] may follow. Blocks.
    pub(in crate::worker) fn finish(&mut self) -> OpenedFiles {
        let mut opened = self.unwatched.clone();
        for (path, was_opened) in self.watched.iter().zip(self.watch.opened()) {
            if was_opened {
                opened.0.insert(source_of(PathBuf::from(path)).display().to_string());
                opened.0.insert(path.clone());
            }
        }
        opened
    }
}

/// Replaces Python's bytecode by its source, which Python then does not open.
pub(in crate::worker) fn source_of(path: PathBuf) -> PathBuf {
    let cache = path.ancestors().take(2).find(|it| it.ends_with("__pycache__"));
    let Some(folder) = cache.and_then(Path::parent) else { return path };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.split_once('.')
        .map_or(folder.to_owned(), |(module, _)| folder.join(format!("{module}.py")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytecode_stands_for_its_source() {
        for (path, source) in [
            ("/lib/__pycache__/shared.cpython-312.pyc", "/lib/shared.py"),
            ("/lib/__pycache__", "/lib"),
            ("/lib/x.csv", "/lib/x.csv"),
        ] {
            assert_eq!(source_of(path.into()), Path::new(source));
        }
    }

    #[test]
    fn opened_moved_and_unwatched_files_count_with_the_sources_of_bytecode() {
        // A child that another test is starting would close the files later.
        if runyard_testkit::delegate_to_own_process() {
            return;
        }

        let dir = tempfile::tempdir().expect("a folder");
        let at = |path: &str| dir.path().join(path);
        let bytecode = "lib/__pycache__/net.cpython-312.pyc";
        let named = ["README.md", "linked", "moved", "lib/net.py", "lib/other.py", bytecode];
        let images = (0..20).map(|number| format!("data/{number}.png"));
        let files: BTreeSet<String> = named.map(String::from).into_iter().chain(images).collect();
        for file in files.iter().map(|path| at(path)) {
            fs_err::create_dir_all(file.parent().expect("a parent")).expect("made");
            fs_err::write(file, "x").expect("written");
        }
        std::os::unix::fs::symlink("linked", at("link")).expect("linked");

        assert!(SnapshotWatch::start(dir.path(), files.clone(), 2).is_none());
        let mut watch = SnapshotWatch::start(dir.path(), files, 10).expect("a watch");
        fs_err::read(at("README.md")).expect("read");
        watch.forget_readmes(dir.path());
        fs_err::metadata(at("README.md")).expect("found");
        fs_err::read(at("link")).expect("read");
        fs_err::read(at(bytecode)).expect("read");
        fs_err::rename(at("moved"), at("output")).expect("moved");

        let opened = Vec::from_iter(watch.finish().0);
        assert_eq!(opened, ["data/", bytecode, "lib/net.py", "linked", "moved"]);

        // The old file still has a name, so its watch goes on.
        fs_err::hard_link(at("lib/other.py"), at("old.py")).expect("linked");
        fs_err::remove_file(at("lib/other.py")).expect("removed");
        fs_err::write(at("lib/other.py"), "x").expect("written");
        fs_err::rename(at("output"), at("moved")).expect("moved");
        watch.resume(dir.path(), &BTreeSet::from(["lib/other.py"]));
        for path in ["README.md", "lib/other.py", "linked"] {
            fs_err::read(at(path)).expect("read");
        }
        let opened = Vec::from_iter(watch.finish().0);
        assert_eq!(opened, ["README.md", "data/", "lib/other.py", "linked"]);
    }
}
