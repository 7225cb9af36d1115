//! Atomic, durable file operations. The store creates, renames and removes files through this
//! module.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fs_err::{self as fs, File};

use super::StoreError;
use super::pack_name::random_number;
use crate::files::write_slices;

/// Name prefix of temporary files. The next writer removes leftovers.
pub(super) const TEMP_PREFIX: &str = ".tmp-";

/// Returns an unused temporary path in `dir`. A PID would not do: in containers, coordinators often
/// have the same one.
pub(super) fn temp_path(dir: &Path) -> PathBuf {
    dir.join(format!("{TEMP_PREFIX}{:016x}", random_number()))
}

/// Fsyncs `dir`, making its entries durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(StoreError::io("sync", dir))
}

/// Atomically writes `parts` to `path` through a temporary file in `work_dir`. If `durable` is set,
/// fsyncs both the file and its directory.
pub(super) fn write_atomic(
    path: &Path,
    work_dir: &Path,
    parts: &[Bytes],
    durable: bool,
) -> Result<(), StoreError> {
    fill_atomic(path, work_dir, durable, |file| write_slices(file, parts))
}

/// Like [`write_atomic`], with the contents that `fill` writes.
pub(super) fn fill_atomic(
    path: &Path,
    work_dir: &Path,
    durable: bool,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<(), StoreError> {
    let temp = temp_path(work_dir);
    let written = (|| {
        let mut file = create(&temp)?;
        fill(&mut file)?;
        if durable {
            file.sync_data()?;
        }
        rename(&temp, path)
    })();
    if let Err(source) = written {
        // Report the original error. The next writer removes a leftover temporary file.
        let _ = remove(&temp);
        return Err(StoreError::io("write", path)(source));
    }

    let dir = path.parent().expect("a store file has a parent directory");
    if durable { sync_dir(dir) } else { Ok(()) }
}

/// Creates `dir` and any missing parents, and makes each new directory entry durable.
pub(super) fn create_dir_durably(dir: &Path) -> Result<(), StoreError> {
    let Some(parent) = dir.parent() else { return Ok(()) };
    if dir.is_dir() {
        return Ok(());
    }

    create_dir_durably(parent)?;
    create_dir_unsynced(dir)?;
    sync_dir(parent)
}

/// Creates `dir` and any missing parents without fsync; the caller must make them durable.
pub(super) fn create_dir_unsynced(dir: &Path) -> Result<(), StoreError> {
    fault_point().and_then(|()| fs::create_dir_all(dir)).map_err(StoreError::io("create", dir))
}

/// Creates a new file, without syncing its directory. Fails if the file exists.
pub(super) fn create(path: &Path) -> io::Result<File> {
    fault_point()?;
    File::create_new(path)
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fault_point()?;
    fs::rename(from, to)
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    fault_point()?;
    fs::remove_file(path)
}

pub(super) fn remove_all(dir: &Path) -> io::Result<()> {
    fault_point()?;
    fs::remove_dir_all(dir)
}

/// The names and paths of a directory's entries.
pub(super) type DirListing = Vec<(String, PathBuf)>;

/// Lists `dir`. A missing directory counts as empty.
pub(super) fn list(dir: &Path) -> Result<DirListing, StoreError> {
    list_matching(dir, |_| true)
}

/// Lists the entries of `dir` whose name `matches`.
pub(super) fn list_matching(
    dir: &Path,
    matches: impl Fn(&str) -> bool,
) -> Result<DirListing, StoreError> {
    let mut listing = Vec::new();
    visit_entries(dir, |name, entry| {
        listing.extend(matches(name).then(|| (name.to_owned(), entry.path())));
        Ok(())
    })?;
    Ok(listing)
}

/// Passes each entry of `dir` and its name to `visit`. A missing directory counts as empty.
pub(super) fn visit_entries(
    dir: &Path,
    mut visit: impl FnMut(&str, fs::DirEntry) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let failed = |error| StoreError::io("list", dir)(error);
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        entries => entries.map_err(failed)?.try_for_each(|entry| {
            let entry = entry.map_err(failed)?;
            visit(&entry.file_name().to_string_lossy(), entry)
        }),
    }
}

/// Marks a step at which a test can kill or interrupt the writer.
#[cfg(not(test))]
#[expect(clippy::unnecessary_wraps, reason = "fails in tests that simulate a crashed writer")]
fn fault_point() -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
pub(super) use steps::{fault_point, killed_after, meanwhile};

/// Fault injection for tests: kills or interrupts a writer between two file system steps.
#[cfg(test)]
mod steps {
    use std::cell::{Cell, RefCell};
    use std::io;

    type Event = Box<dyn FnOnce()>;

    thread_local! {
        /// Steps remaining until the event fires, and until the writer is killed.
        static STEPS_LEFT: Cell<(u32, u32)> = const { Cell::new((u32::MAX, u32::MAX)) };
        static EVENT: RefCell<Option<Event>> = const { RefCell::new(None) };
    }

    /// Runs `work`, failing every step after the first `steps` as if the process had been killed.
    /// Also returns whether that point was reached.
    pub(in crate::store) fn killed_after<T>(steps: u32, work: impl FnOnce() -> T) -> (T, bool) {
        STEPS_LEFT.set((u32::MAX, steps));
        let result = work();
        (result, STEPS_LEFT.replace((u32::MAX, u32::MAX)).1 == 0)
    }

    /// Runs `work`, and runs `act` just before step number `step`. Also returns the result of `act`
    /// if that step was reached.
    pub(in crate::store) fn meanwhile<T, A: 'static>(
        step: u32,
        act: impl FnOnce() -> A + 'static,
        work: impl FnOnce() -> T,
    ) -> (T, Option<A>) {
        let act_result = std::rc::Rc::new(Cell::new(None));
        let result_slot = act_result.clone();
        EVENT.set(Some(Box::new(move || result_slot.set(Some(act())))));
        STEPS_LEFT.set((step, u32::MAX));
        let result = work();
        STEPS_LEFT.set((u32::MAX, u32::MAX));
        EVENT.set(None);
        (result, act_result.take())
    }

    pub(in crate::store) fn fault_point() -> io::Result<()> {
        let (steps_to_event, steps_to_kill) = STEPS_LEFT.get();
        if steps_to_kill == 0 {
            return Err(io::Error::other("killed"));
        }
        STEPS_LEFT.set((steps_to_event.saturating_sub(1), steps_to_kill - 1));
        if steps_to_event == 0
            && let Some(event) = EVENT.take()
        {
            event();
        }
        Ok(())
    }
}
