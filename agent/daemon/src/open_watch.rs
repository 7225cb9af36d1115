//! Observes with inotify which of some files any process opens.
//!
//! A watch is on a file's inode, so it holds for every path, mount and container, and also if the file
//! is only mapped or cloned. Access times miss clones and read-only mounts.
//!
//! The kernel removes a one-shot watch at its first event. So the queue is never read and may overflow,
//! and every doubt counts as an open, such as a file that was deleted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};

/// Half of the user's watches. The workers' logs and the user's other programs need the rest.
static WATCHES_MAX: LazyLock<usize> = LazyLock::new(|| {
    let text = std::fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").unwrap_or_default();
    text.trim().parse::<usize>().unwrap_or(8192) / 2
});
static WATCHES_USED: AtomicUsize = AtomicUsize::new(0);

/// A watch on some files. Its methods block.
#[derive(Debug)]
pub(crate) struct OpenWatch {
    inotify: Arc<Inotify>,
    watches: Vec<WatchDescriptor>,
}

impl OpenWatch {
    /// Returns how many more files can be watched.
    pub(crate) fn spare_files() -> usize {
        WATCHES_MAX.saturating_sub(WATCHES_USED.load(Ordering::Relaxed))
    }

    /// Watches `files`, which must be closed. Fails at the user's inotify limits. Dropping the watch
    /// blocks for a few milliseconds, because it closes an inotify instance.
    pub(crate) fn start(files: impl IntoIterator<Item = PathBuf>) -> io::Result<Self> {
        Self::add_watches(new_instance()?, files)
    }

    /// Watches `files` that no other watch covers. Such watches can all use one instance, which is
    /// never closed.
    pub(crate) fn start_unshared(files: impl IntoIterator<Item = PathBuf>) -> io::Result<Self> {
        static INSTANCE: OnceLock<Arc<Inotify>> = OnceLock::new();
        let inotify = match INSTANCE.get() {
            Some(inotify) => inotify,
            None => new_instance().map(|new| INSTANCE.get_or_init(|| new))?,
        };
        Self::add_watches(inotify.clone(), files)
    }

    fn add_watches(
        inotify: Arc<Inotify>,
        files: impl IntoIterator<Item = PathBuf>,
    ) -> io::Result<Self> {
        let mut watch = Self { inotify, watches: Vec::new() };
        for file in files {
            if Self::spare_files() == 0 {
                return Err(io::Error::other("the agent uses half of the user's inotify watches"));
            }
            let added = add_watch(&watch.inotify, &file)?;
            watch.watches.push(added);
            WATCHES_USED.fetch_add(1, Ordering::Relaxed);
        }
        Ok(watch)
    }

    /// Forgets the opens so far of `file`, which has this `index`. If that fails, they still count.
    pub(crate) fn restart(&mut self, index: usize, file: &Path) {
        if let Some(watch) = self.watches.get_mut(index) {
            *watch = add_watch(&self.inotify, file).unwrap_or(*watch);
        }
    }

    /// Returns for each file whether it was opened or moved. The processes in question must have ended.
    pub(crate) fn finish(mut self) -> Vec<bool> {
        self.remove_watches()
    }

    fn remove_watches(&mut self) -> Vec<bool> {
        let watches = std::mem::take(&mut self.watches);
        WATCHES_USED.fetch_sub(watches.len(), Ordering::Relaxed);
        // Hard links to one file have the same descriptor.
        let mut unopened = BTreeSet::from_iter(watches.iter().copied());
        unopened.retain(|watch| self.inotify.rm_watch(*watch).is_ok());
        watches.iter().map(|watch| !unopened.contains(watch)).collect()
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.remove_watches();
    }
}

fn add_watch(inotify: &Inotify, file: &Path) -> io::Result<WatchDescriptor> {
    // For a file that was opened through an overlay, some kernels report only the close.
    let events = AddWatchFlags::IN_OPEN | AddWatchFlags::IN_CLOSE | AddWatchFlags::IN_MOVE_SELF;
    Ok(inotify.add_watch(file, events | AddWatchFlags::IN_ONESHOT)?)
}

fn new_instance() -> io::Result<Arc<Inotify>> {
    Ok(Arc::new(Inotify::init(InitFlags::IN_CLOEXEC)?))
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn open_counts_by_any_path_but_listing_and_other_files_do_not() {
        // A child that another test is starting would close the files later.
        if runyard_testkit::delegate_to_own_process() {
            return;
        }

        let saw_no_open = |action: fn(&Path) -> io::Result<()>| {
            let dir = tempfile::tempdir().expect("a folder");
            let files = ["config", "weights", "other"].map(|name| dir.path().join(name));
            files.iter().for_each(|file| fs_err::write(file, "x").expect("written"));
            let watch = OpenWatch::start(files.into_iter().take(2)).expect("a watch");
            action(dir.path()).expect("done");
            watch.finish() == [false, false]
        };

        assert!(saw_no_open(|dir| dir.read_dir()?.try_for_each(|it| it?.metadata().map(drop))));
        assert!(saw_no_open(|dir| fs_err::read(dir.join("other")).map(drop)));
        assert!(!saw_no_open(|dir| File::open(dir.join("weights")).map(drop)));
        assert!(!saw_no_open(|dir| {
            fs_err::rename(dir.join("weights"), dir.join("moved"))?;
            fs_err::read(dir.join("moved")).map(drop)
        }));
    }
}
