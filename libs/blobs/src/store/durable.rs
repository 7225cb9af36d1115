//! Files that are there whole or not at all. What changes names in the store goes through here.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fs_err::{self as fs, File};

use super::StoreError;
use crate::files::write_slices;

/// Names of files that are being written; removed by the next writer.
pub(super) const TEMP_PREFIX: &str = ".tmp-";

/// A path in `dir` that no other caller of this process uses.
pub(super) fn temp_path(dir: &Path) -> PathBuf {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    dir.join(format!("{TEMP_PREFIX}{}-{n}", std::process::id()))
}

/// Makes the names in `dir` durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(StoreError::io("sync", dir))
}

/// Writes `parts` to `path` by way of a temporary file in `making`; durable, name and all, if `durable`.
pub(super) fn write_atomic(
    path: &Path,
    making: &Path,
    parts: &[Bytes],
    durable: bool,
) -> Result<(), StoreError> {
    let temp = temp_path(making);
    let written = (|| {
        let mut file = create(&temp)?;
        write_slices(&mut file, parts)?;
        if durable {
            file.sync_data()?;
        }
        rename(&temp, path)
    })();
    if let Err(source) = written {
        // The first failure is what is told; a temporary file left behind goes with the next writer.
        let _ = remove(&temp);
        return Err(StoreError::io("write", path)(source));
    }
    let dir = path.parent().expect("files of the store lie in its folders");
    if durable { sync_dir(dir) } else { Ok(()) }
}

/// Creates `dir` and its parents below an existing directory; the names of all that it created are durable.
pub(super) fn make_dir(dir: &Path) -> Result<(), StoreError> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    make_dir(parent)?;
    make_name(dir)?;
    sync_dir(parent)
}

/// The same, but somebody else makes the names durable.
pub(super) fn make_name(dir: &Path) -> Result<(), StoreError> {
    alive().and_then(|()| fs::create_dir_all(dir)).map_err(StoreError::io("create", dir))
}

/// Creates a file that is not there yet; its name is not durable.
pub(super) fn create(path: &Path) -> io::Result<File> {
    alive()?;
    File::create_new(path)
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    alive()?;
    fs::rename(from, to)
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    alive()?;
    fs::remove_file(path)
}

pub(super) fn remove_all(dir: &Path) -> io::Result<()> {
    alive()?;
    fs::remove_dir_all(dir)
}

/// Names in a folder, with their paths.
pub(super) type DirListing = Vec<(String, PathBuf)>;

/// What `dir` holds; nothing, if it is not there.
pub(super) fn list(dir: &Path) -> Result<DirListing, StoreError> {
    let read = || -> io::Result<DirListing> {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let named =
            |entry: fs::DirEntry| (entry.file_name().to_string_lossy().into_owned(), entry.path());
        entries.map(|entry| entry.map(named)).collect()
    };
    read().map_err(StoreError::io("list", dir))
}

#[cfg(not(test))]
#[expect(clippy::unnecessary_wraps, reason = "in tests a writer may be dead")]
fn alive() -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
pub(super) use steps::{alive, killed_after, meanwhile};

/// What happens to a writer between two of its steps.
#[cfg(test)]
mod steps {
    use std::cell::{Cell, RefCell};
    use std::io;

    type Event = Box<dyn FnOnce()>;

    thread_local! {
        /// Steps left until it happens, and until the writer is dead.
        static LEFT: Cell<(u32, u32)> = const { Cell::new((u32::MAX, u32::MAX)) };
        static EVENT: RefCell<Option<Event>> = const { RefCell::new(None) };
    }

    /// Does `work`, which changes no names any more after so many times, as if it had been killed; says whether it was.
    pub(in crate::store) fn killed_after<T>(steps: u32, work: impl FnOnce() -> T) -> (T, bool) {
        LEFT.set((u32::MAX, steps));
        let done = work();
        (done, LEFT.replace((u32::MAX, u32::MAX)).1 == 0)
    }

    /// Does `work`, and `act` before the step of that number; with what it came to, if there was such a step.
    pub(in crate::store) fn meanwhile<T, A: 'static>(
        step: u32,
        act: impl FnOnce() -> A + 'static,
        work: impl FnOnce() -> T,
    ) -> (T, Option<A>) {
        let came_to = std::rc::Rc::new(Cell::new(None));
        let kept = came_to.clone();
        EVENT.set(Some(Box::new(move || kept.set(Some(act())))));
        LEFT.set((step, u32::MAX));
        let done = work();
        LEFT.set((u32::MAX, u32::MAX));
        EVENT.set(None);
        (done, came_to.take())
    }

    pub(in crate::store) fn alive() -> io::Result<()> {
        let (event, death) = LEFT.get();
        if death == 0 {
            return Err(io::Error::other("killed"));
        }
        LEFT.set((event.saturating_sub(1), death - 1));
        if event == 0
            && let Some(event) = EVENT.take()
        {
            event();
        }
        Ok(())
    }
}
