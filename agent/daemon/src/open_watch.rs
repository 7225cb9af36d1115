//! Observes with inotify which of some files any process opens.
//!
//! A watch is on a file's inode, so it holds for every path, mount and container, and also if the file
//! is only mapped or cloned. Access times miss clones and read-only mounts.
//!
//! The kernel removes a one-shot watch at its first event. So a file is unopened if its watch can
//! still be removed, or if the queue has neither an event for it nor an overflow. Every doubt counts as
//! an open, such as a file that was deleted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};

use nix::errno::Errno;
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
    instance: Arc<Mutex<Instance>>,
    watches: Vec<WatchDescriptor>,
    /// The instance's overflows before `watches` were added, or last checked.
    overflows: u64,
}

/// An inotify instance, and what its queue has shown.
#[derive(Debug)]
struct Instance {
    inotify: Inotify,
    /// The watches for which no event has been read.
    pending: BTreeSet<WatchDescriptor>,
    /// How often events were lost.
    overflows: u64,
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
        static INSTANCE: OnceLock<Arc<Mutex<Instance>>> = OnceLock::new();
        let instance = match INSTANCE.get() {
            Some(instance) => instance,
            None => new_instance().map(|new| INSTANCE.get_or_init(|| new))?,
        };
        Self::add_watches(instance.clone(), files)
    }

    fn add_watches(
        instance: Arc<Mutex<Instance>>,
        files: impl IntoIterator<Item = PathBuf>,
    ) -> io::Result<Self> {
        let overflows = lock(&instance).read_queue();
        let mut watch = Self { instance, watches: Vec::new(), overflows };
        for file in files {
            if Self::spare_files() == 0 {
                return Err(io::Error::other("the agent uses half of the user's inotify watches"));
            }
            let added = lock(&watch.instance).add(&file)?;
            watch.watches.push(added);
            WATCHES_USED.fetch_add(1, Ordering::Relaxed);
        }
        Ok(watch)
    }

    /// Watches `file`, which has this `index` and may have been replaced, anew. If that fails, it
    /// counts as opened.
    pub(crate) fn restart(&mut self, index: usize, file: &Path) {
        if let Some(watch) = self.watches.get_mut(index) {
            let mut instance = lock(&self.instance);
            instance.remove(&[*watch]);
            *watch = instance.add(file).unwrap_or(*watch);
        }
    }

    /// Returns for each file whether it was opened or moved so far. After an overflow, this ends all
    /// the watches.
    pub(crate) fn opened(&mut self) -> Vec<bool> {
        let mut instance = lock(&self.instance);
        let overflows = instance.read_queue();
        if std::mem::replace(&mut self.overflows, overflows) != overflows {
            return instance.remove(&self.watches);
        }
        self.watches.iter().map(|watch| !instance.pending.contains(watch)).collect()
    }

    /// Returns for each file whether it needs a [`Self::restart`] for its next open to be told apart.
    pub(crate) fn ended(&mut self) -> Vec<bool> {
        let overflows = self.overflows;
        let opened = self.opened();
        if self.overflows == overflows { opened } else { vec![true; opened.len()] }
    }

    /// Returns for each file whether it was opened or moved. The processes in question must have ended.
    pub(crate) fn finish(mut self) -> Vec<bool> {
        self.remove_watches()
    }

    fn remove_watches(&mut self) -> Vec<bool> {
        let watches = std::mem::take(&mut self.watches);
        WATCHES_USED.fetch_sub(watches.len(), Ordering::Relaxed);
        lock(&self.instance).remove(&watches)
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.remove_watches();
    }
}

impl Instance {
    fn add(&mut self, file: &Path) -> io::Result<WatchDescriptor> {
        // For a file that was opened through an overlay, some kernels report only the close.
        let events = AddWatchFlags::IN_OPEN | AddWatchFlags::IN_CLOSE | AddWatchFlags::IN_MOVE_SELF;
        let watch = self.inotify.add_watch(file, events | AddWatchFlags::IN_ONESHOT)?;
        self.pending.insert(watch);
        Ok(watch)
    }

    /// Removes `watches`, and returns for each whether it had ended already.
    fn remove(&mut self, watches: &[WatchDescriptor]) -> Vec<bool> {
        // Hard links to one file have the same descriptor.
        let mut unopened = BTreeSet::from_iter(watches.iter().copied());
        unopened
            .retain(|watch| self.pending.remove(watch) && self.inotify.rm_watch(*watch).is_ok());
        watches.iter().map(|watch| !unopened.contains(watch)).collect()
    }

    /// Reads the queue to its end, and returns the overflows so far.
    fn read_queue(&mut self) -> u64 {
        loop {
            match self.inotify.read_events() {
                Ok(events) => {
                    for event in events {
                        self.pending.remove(&event.wd);
                        let is_overflow = event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW);
                        self.overflows += u64::from(is_overflow);
                    }
                }
                Err(errno) => {
                    self.overflows += u64::from(errno != Errno::EAGAIN);
                    return self.overflows;
                }
            }
        }
    }
}

fn new_instance() -> io::Result<Arc<Mutex<Instance>>> {
    let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    Ok(Arc::new(Mutex::new(Instance { inotify, pending: BTreeSet::new(), overflows: 0 })))
}

fn lock(instance: &Mutex<Instance>) -> MutexGuard<'_, Instance> {
    instance.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn open_is_seen_although_the_queue_lost_its_event() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("config");
        fs_err::write(&file, "x").expect("written");
        let mut watch = OpenWatch::start([file.clone()]).expect("a watch");
        File::open(file).expect("opened");

        let mut instance = lock(&watch.instance);
        instance.inotify.read_events().expect("an event");
        instance.overflows += 1;
        drop(instance);
        assert_eq!(watch.opened(), [true]);
    }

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
