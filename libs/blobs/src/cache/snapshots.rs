//! Reuses an ended worker's copy of a code snapshot, because creating and deleting many files is most
//! of a short task's cost.
//!
//! The copy moves into the cache, and on to one later worker, so two workers never have the same file.
//! Only entries with their recorded change time are reused. Every change sets that time, and no stage can
//! set it back.

use std::any::Any;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::{BlobCache, unlink};
use crate::files::{FileStat, RootDir};
use crate::tree::{RelPath, TreeListing};

/// Idle copies do not count towards the cache's limit, so they stay only briefly.
pub(super) const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// Fewer files are copied in less than a [`CLOCK_TICK`].
const REUSED_FILES_MIN: usize = 200;
/// Two changes within one tick of the kernel's clock can have the same time.
const CLOCK_TICK: Duration = Duration::from_millis(21);

/// The files of a code snapshot in a directory. Its methods block.
#[derive(Debug)]
pub struct SnapshotCopy {
    project: String,
    listing: TreeListing,
    dir: PathBuf,
    /// The metadata of the listing's directories and files, in its order, while they were intact.
    dirs: Vec<Option<FileStat>>,
    files: Vec<Option<FileStat>>,
    /// What one worker leaves for the next with these files. It is dropped with the copy.
    pub attachment: Option<Box<dyn Any + Send + Sync>>,
}

impl SnapshotCopy {
    /// Records the copy once it is complete, and before a stage can reach it.
    #[must_use]
    pub fn record(mut self) -> Self {
        self.record_dirs();
        for (file, stat) in self.listing.files.iter().zip(&mut self.files) {
            *stat = stat.or_else(|| stat_at(&self.dir, &file.path));
        }

        std::thread::sleep(CLOCK_TICK);
        let now = SystemTime::now();
        for stat in self.dirs.iter_mut().chain(&mut self.files) {
            stat.take_if(|stat| !stat.would_show_changes_after(now));
        }
        self
    }

    /// Returns the directories below which no entry was added, removed or replaced since
    /// [`Self::record`]. Their files may have been modified.
    pub fn unchanged_dirs(&self) -> BTreeSet<String> {
        let unrecorded = self.recorded_files().filter(|(_, stat)| stat.is_none());
        self.unchanged_dirs_without(unrecorded.map(|(path, _)| path))
    }

    /// Returns the directories in which nothing has changed since [`Self::record`], and the unchanged
    /// files of the other directories.
    pub fn intact_paths(&self) -> BTreeSet<String> {
        let now = stat_all(&self.dir, self.recorded_files().map(|(path, _)| path));
        let (intact, changed): (Vec<_>, Vec<_>) = (self.recorded_files().zip(now))
            .map(|((path, then), now)| (path, now.is_some() && now == then))
            .partition(|(_, is_intact)| *is_intact);

        let mut paths = self.unchanged_dirs_without(changed.into_iter().map(|(path, _)| path));
        for (file, _) in intact {
            if !paths.contains(split(file.as_str()).0) {
                paths.insert(file.as_str().to_owned());
            }
        }
        paths
    }

    /// Returns the recorded metadata of the entries of `dirs`.
    pub fn entries_of(&self, dirs: &BTreeSet<String>) -> Vec<(&RelPath, FileStat)> {
        let entries = self.recorded_dirs().chain(self.recorded_files());
        let inside = entries.filter(|(path, _)| dirs.contains(split(path.as_str()).0));
        inside.filter_map(|(path, stat)| Some((path, stat?))).collect()
    }

    /// Returns the directories that have no changed directory, no link and none of `files` below them.
    fn unchanged_dirs_without<'a>(
        &'a self,
        files: impl Iterator<Item = &'a RelPath>,
    ) -> BTreeSet<String> {
        let TreeListing { dirs, links, .. } = &self.listing;
        let changed = (self.recorded_dirs().zip(stat_all(&self.dir, dirs.iter())))
            .filter(|((_, then), now)| now.is_none() || now != then)
            .map(|((dir, _), _)| dir);

        let mut unchanged: BTreeSet<String> =
            self.recorded_dirs().map(|(dir, _)| dir.as_str().to_owned()).collect();
        for path in changed.chain(links.iter().map(|link| &link.path)).chain(files) {
            let mut path = path.as_str();
            while !path.is_empty() {
                unchanged.remove(path);
                path = split(path).0;
            }
        }
        unchanged
    }

    fn recorded_dirs(&self) -> impl Iterator<Item = (&RelPath, Option<FileStat>)> {
        self.listing.dirs.iter().zip(self.dirs.iter().copied())
    }

    fn recorded_files(&self) -> impl Iterator<Item = (&RelPath, Option<FileStat>)> {
        self.listing.files.iter().map(|file| &file.path).zip(self.files.iter().copied())
    }

    fn record_dirs(&mut self) {
        self.dirs = stat_all(&self.dir, self.listing.dirs.iter());
    }

    /// Moves the copy into `dest`. A directory moves as a whole, with any modified files, unless it or a
    /// directory in it has changed or has a link. Then it is created anew for its unchanged entries.
    fn move_to(&mut self, dest: &Path) -> Option<()> {
        // The stage may have replaced any directory with a symlink, which this does not follow.
        let source = RootDir::open(&self.dir).ok()?;
        let is_unchanged = |path: &RelPath, stat: &Option<FileStat>| {
            source.stat(path).is_ok_and(|now| Some(FileStat::from_raw(&now)) == *stat)
        };
        let parent = |path: &RelPath| path.parent_and_name().map(|(parent, _)| parent);
        let dirs = self.listing.dirs.iter().zip(&self.dirs);
        let changed = dirs.filter(|(dir, stat)| !is_unchanged(dir, stat)).map(|it| it.0.clone());
        let with_links = self.listing.links.iter().filter_map(|link| parent(&link.path));
        let recreated = changed.chain(with_links).chain([RelPath::default()]);
        let recreated: BTreeSet<RelPath> =
            recreated.flat_map(|dir| std::iter::successors(Some(dir), parent)).collect();
        let root = RootDir::create(dest).ok()?;
        recreated.iter().try_for_each(|dir| root.create_dir(dir)).ok()?;

        let files = self.listing.files.iter().map(|file| &file.path).zip(&mut self.files);
        for (path, stat) in self.listing.dirs.iter().zip(&mut self.dirs).chain(files) {
            if parent(path).is_some_and(|dir| recreated.contains(&dir))
                && !recreated.contains(path)
                && is_unchanged(path, stat)
                && std::fs::rename(self.dir.join(path.as_str()), dest.join(path.as_str())).is_ok()
            {
                *stat = stat_at(dest, path);
            }
        }
        dest.clone_into(&mut self.dir);
        self.record_dirs();
        Some(())
    }
}

impl BlobCache {
    /// Moves the intact files of an idle copy of `listing`, if there is one, into the empty directory
    /// `dest`. Returns the copy and what it still lacks, or `None` if the snapshot is too small for reuse.
    pub fn take_snapshot(
        &self,
        project: &str,
        listing: &TreeListing,
        dest: &Path,
    ) -> Option<(SnapshotCopy, TreeListing)> {
        let TreeListing { root, dirs, files, links, .. } = listing;
        if files.len() < REUSED_FILES_MIN {
            return None;
        }
        let is_equal = |(_, idle): &mut (Instant, SnapshotCopy)| {
            let kept = &idle.listing;
            idle.project == project
                && (&kept.dirs, &kept.files, &kept.links) == (dirs, files, links)
        };
        let idle = self.snapshots().extract_if(.., is_equal).next();
        let moved = idle.and_then(|(_, mut copy)| {
            let idle_dir = copy.dir.clone();
            let moved = copy.move_to(dest);
            unlink([idle_dir]);
            moved.map(|()| copy)
        });
        let mut copy = moved.unwrap_or_else(|| SnapshotCopy {
            project: project.to_owned(),
            listing: listing.clone(),
            dir: dest.to_owned(),
            dirs: Vec::new(),
            files: vec![None; files.len()],
            attachment: None,
        });

        let (dirs, links, nodes) = (dirs.clone(), links.clone(), BTreeSet::new());
        let mut missing = TreeListing { root: *root, dirs, files: Vec::new(), links, nodes };
        let found = stat_all(dest, files.iter().map(|file| &file.path));
        for ((file, stat), now) in files.iter().zip(&mut copy.files).zip(found) {
            if now.is_none() || now != *stat {
                unlink(now.map(|_| dest.join(file.path.as_str())));
                *stat = None;
                missing.files.push(file.clone());
            }
        }
        Some((copy, missing))
    }

    /// Takes `copy` from a workspace in which no process is left.
    pub fn keep_snapshot(&self, mut copy: SnapshotCopy) {
        let dir = self.temp_path();
        match copy.move_to(&dir) {
            Some(()) => self.snapshots().push((Instant::now(), copy)),
            None => unlink([dir]),
        }
    }

    /// Deletes the copies that have been idle for `idle_time`.
    pub(super) fn evict_snapshots(&self, idle_time: Duration) {
        let is_old = |(since, _): &mut (Instant, SnapshotCopy)| since.elapsed() >= idle_time;
        let evicted = Vec::from_iter(self.snapshots().extract_if(.., is_old));
        unlink(evicted.into_iter().map(|(_, copy)| copy.dir));
    }

    fn snapshots(&self) -> MutexGuard<'_, Vec<(Instant, SnapshotCopy)>> {
        self.snapshots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn stat_at(dir: &Path, path: &RelPath) -> Option<FileStat> {
    nix::sys::stat::lstat(dir.join(path.as_str()).as_path()).ok().as_ref().map(FileStat::from_raw)
}

/// Returns the metadata of `paths`, following no symlink. Consecutive paths in one directory open it once.
fn stat_all<'a>(dir: &Path, paths: impl Iterator<Item = &'a RelPath>) -> Vec<Option<FileStat>> {
    let root = RootDir::open(dir).ok();
    let open = |parent: &str| -> Option<OwnedFd> {
        root.as_ref()?.open_dir(&RelPath::parse(parent).ok()?).ok()
    };

    let (mut open_path, mut open_dir) = ("", open(""));
    let mut stats = Vec::new();
    for path in paths {
        let (parent, name) = split(path.as_str());
        if parent != open_path {
            (open_path, open_dir) = (parent, open(parent));
        }
        let stat =
            open_dir.as_ref().and_then(|fd| fstatat(fd, name, AtFlags::AT_SYMLINK_NOFOLLOW).ok());
        stats.push(stat.as_ref().map(FileStat::from_raw));
    }
    stats
}

/// Returns the parent and the name of `path`.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use runyard_types::Digest;

    use super::*;
    use crate::tree::{ContentRef, FileEntry, TreeLink};

    fn snapshot() -> TreeListing {
        let path = |text: &str| RelPath::parse(text).expect("a path");
        let chunks = ContentRef { size: 4, list_levels: 0, id: Digest::of(b"code") };
        let images = (0..REUSED_FILES_MIN).map(|number| format!("data/val/{number:03}"));
        let names = images.chain(["lib/a", "lib/b", "old/deep/c", "train.py"].map(String::from));
        let file =
            |name: String| FileEntry { path: path(&name), executable: false, size: 4, chunks };
        TreeListing {
            root: Digest::of(b"root"),
            dirs: ["data", "data/val", "lib", "links", "old", "old/deep"].map(path).into(),
            files: names.map(file).collect(),
            links: vec![TreeLink { path: path("links/a"), target: path("lib/a") }],
            nodes: BTreeSet::new(),
        }
    }

    /// Prepares a worker as a download would. Returns its copy, and the files that had to be written.
    fn prepare(cache: &BlobCache, project: &str, work: &Path) -> (SnapshotCopy, Vec<String>) {
        let (copy, missing) = cache.take_snapshot(project, &snapshot(), work).expect("large");
        let root = RootDir::create(work).expect("created");
        missing.dirs.iter().for_each(|dir| root.create_dir(dir).expect("created"));
        for file in &missing.files {
            root.create_file(&file.path, file.executable).expect("a new file");
            fs::write(work.join(file.path.as_str()), "code").expect("written");
        }
        for link in &missing.links {
            root.create_link(&link.path, &link.target).expect("a new link");
        }
        (copy.record(), missing.files.iter().map(|file| file.path.to_string()).collect())
    }

    #[test]
    fn next_worker_gets_the_unchanged_files_and_none_of_the_changes() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |path: &str| dir.path().join(path);
        let cache = BlobCache::open(&at("cache"), 1_000).expect("opens");
        let (copy, _) = prepare(&cache, "a", &at("1"));

        let modified = at("1/data/val/007").metadata().and_then(|it| it.modified()).expect("read");
        fs::write(at("1/data/val/007"), "edit").expect("written");
        let edited = fs::File::open(at("1/data/val/007")).expect("opened");
        edited.set_modified(modified).expect("set back");
        fs::set_permissions(at("1/train.py"), Permissions::from_mode(0o755)).expect("set");
        fs::remove_file(at("1/lib/b")).expect("removed");
        fs::write(at("1/lib/new"), "").expect("written");
        fs::rename(at("1/old"), at("host")).expect("moved");
        symlink(at("host"), at("1/old")).expect("linked");
        cache.keep_snapshot(copy);

        let (copy, written) = prepare(&cache, "a", &at("2"));
        assert_eq!(written, ["data/val/007", "lib/b", "old/deep/c", "train.py"]);
        assert!(!at("2/lib/new").exists() && at("host/deep/c").exists());
        cache.keep_snapshot(copy);
        assert_eq!(prepare(&cache, "a", &at("3")).1, [""; 0]);
    }

    #[test]
    fn a_change_at_any_depth_leaves_a_directory_out_of_the_intact_paths() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |path: &str| dir.path().join(path);
        let cache = BlobCache::open(&at("cache"), 1_000).expect("opens");
        let (copy, _) = prepare(&cache, "a", &at("1"));
        fs::write(at("1/lib/a"), "edit").expect("written");
        fs::write(at("1/old/deep/new"), "").expect("written");

        assert_eq!(Vec::from_iter(copy.unchanged_dirs()), ["data", "data/val", "lib"]);
        let intact = copy.intact_paths();
        assert_eq!(copy.entries_of(&intact).len(), 1 + REUSED_FILES_MIN);
        assert_eq!(Vec::from_iter(intact), ["data", "data/val", "lib/b", "old/deep/c", "train.py"]);
    }

    #[test]
    fn copy_goes_to_one_worker_of_its_project_and_does_not_outlast_an_erasure() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(&dir.path().join("cache"), 1_000).expect("opens");
        let next = |project: &str, work: &str| prepare(&cache, project, &dir.path().join(work));
        let all = snapshot().files.len();
        cache.keep_snapshot(next("a", "1").0);

        assert_eq!(next("b", "2").1.len(), all);
        let (copy, written) = next("a", "3");
        assert_eq!((written.len(), next("a", "4").1.len()), (0, all));
        cache.keep_snapshot(copy);
        cache.erase(&std::collections::HashSet::new());
        assert_eq!(fs::read_dir(cache.temp_dir()).expect("listed").count(), 0);
    }
}
