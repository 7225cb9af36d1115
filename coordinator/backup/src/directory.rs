//! The folder of backups by schedule: plain files beside the blob store's own, which nothing of that touches. Any of them
//! can be gone back to with no coordinator alive.

use std::io;
use std::path::{Path, PathBuf};

use runyard_blobs::LocalStore;
use runyard_datadir::blob_dir::remembered;
use runyard_datadir::directory::store_dir;
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::v1::BackupFile;
use runyard_replication::StateView;
use runyard_state::entity::CompletedBackup;
use runyard_support::{instant, replace};
use runyard_types::TimestampMs;

use crate::error::BackupError;
use crate::format::check_whole;
use crate::header::BackupSummary;
use crate::schedule::superfluous;
use crate::verify::inspect;
use crate::write::write;

/// In the blob store's folder.
const FOLDER: &str = "backups";
const SUFFIX: &str = ".backup";
/// What is being written; one that was left is removed by the next writer.
const ASIDE: &str = ".tmp-";

/// A backup in a folder.
#[derive(Debug)]
pub struct ListedBackup {
    pub path: PathBuf,
    pub bytes: u64,
    /// What it says of itself, or why it can't be used.
    pub summary: Result<BackupSummary, BackupError>,
}

impl ListedBackup {
    /// Where it stands among those of its group, whatever the clocks said.
    fn order(&self) -> Option<(u64, u64)> {
        self.summary.as_ref().ok().map(|summary| (summary.generation, summary.index))
    }
}

impl From<ListedBackup> for BackupFile {
    fn from(listed: ListedBackup) -> Self {
        let ListedBackup { path, bytes, summary } = listed;
        let file = Self { file: path.display().to_string(), bytes, ..Self::default() };
        match summary {
            Ok(summary) => Self {
                saved_ms: summary.saved_ms.saturating_sub(summary.age_ms),
                index: summary.index,
                generation: summary.generation,
                runs: summary.runs,
                ..file
            },
            Err(error) => Self { trouble: error.to_string(), ..file },
        }
    }
}

/// Where the backups are that `dir` has: it may be a folder of blobs, the directory of a coordinator, or the folder of backups
/// itself.
pub fn backups_of(dir: &Path) -> PathBuf {
    // Of a coordinator whose directory can't say where its blobs lie, they are looked for there.
    let shared = remembered(dir).ok().flatten();
    let stores = [Some(dir.to_owned()), shared, Some(store_dir(dir))];
    let mut folders = stores.into_iter().flatten().map(|store| store.join(FOLDER));
    folders.find(|folder| folder.is_dir()).unwrap_or_else(|| dir.to_owned())
}

/// The backups beside the blobs in `store`, the newest first, and at the end those that can't be read. Only their
/// beginnings are looked at.
///
/// # Errors
///
/// If the folder can't be read; one that is not there yet has none.
pub fn list_in_store(store: &Path) -> Result<Vec<ListedBackup>, BackupError> {
    let folder = store.join(FOLDER);
    if folder.is_dir() { list(&folder) } else { Ok(Vec::new()) }
}

/// The backups in a folder of them: the newest first, and at the end those that can't be read.
///
/// # Errors
///
/// If the folder can't be read.
pub fn list(folder: &Path) -> Result<Vec<ListedBackup>, BackupError> {
    let mut all = Vec::new();
    for entry in fs_err::read_dir(folder).map_err(BackupError::io(folder))? {
        let path = entry.map_err(BackupError::io(folder))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') || !name.ends_with(SUFFIX) {
            continue;
        }
        let bytes = fs_err::metadata(&path).map_or(0, |meta| meta.len());
        let summary = inspect(&path);
        all.push(ListedBackup { path, bytes, summary });
    }
    all.sort_by_key(|one| std::cmp::Reverse(one.order()));
    Ok(all)
}

/// The name of the backup that was due at that time. A group that began anew writes over none of its former life.
fn name(due: TimestampMs, generation: u64) -> String {
    let due = instant(due).replace(['-', ':'], "");
    format!("{due}-{generation}{SUFFIX}")
}

/// Whether a file was named by [`name`]: what somebody else put there stays.
fn is_own(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let parts = name.strip_suffix(SUFFIX).and_then(|name| name.split_once("Z-"));
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    parts.is_some_and(|(due, generation)| {
        due.len() == "20261223T180000".len()
            && due.split_once('T').is_some_and(|(day, time)| are_digits(day) && are_digits(time))
            && !generation.is_empty()
            && are_digits(generation)
    })
}

/// Writes a backup of the view for the time at which it was due, unless a leader before has made it and could not tell.
///
/// # Errors
///
/// If it can't be written, or not be read back as it was written: then the next try puts another one in its place.
pub fn create_scheduled(
    store: &LocalStore,
    group: &ClusterIdentity,
    view: &StateView,
    due: TimestampMs,
) -> io::Result<CompletedBackup> {
    // Else it would lie on a local disk, where nobody finds it.
    store.reach().map_err(io::Error::other)?;
    let folder = store.dir().join(FOLDER);
    let file = name(due, group.generation);
    let path = folder.join(&file);
    let made = |summary: BackupSummary| {
        let bytes = fs_err::metadata(&path)?.len();
        let saved = TimestampMs(summary.saved_ms.saturating_sub(summary.age_ms));
        Ok(CompletedBackup { due, saved, file: file.clone(), bytes })
    };
    if let Ok(summary) = check_whole(&path) {
        return made(summary);
    }
    if !folder.is_dir() {
        fs_err::create_dir_all(&folder)?;
        fs_err::File::open(store.dir())?.sync_all()?;
    }
    for entry in fs_err::read_dir(&folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(ASIDE) {
            fs_err::remove_file(entry.path())?;
        }
    }
    let aside = folder.join(format!("{ASIDE}{}", ulid::Ulid::generate()));
    replace(&path, &aside, |file| write(store, group, view, 0, io::BufWriter::new(file)))?;
    made(check_whole(&path).map_err(io::Error::other)?)
}

/// Removes old backups by schedule, so that `keep` stay. Those of the group's former lives do in any case: what it began anew
/// from may have been the wrong one.
pub fn prune(store: &LocalStore, group: &ClusterIdentity, keep: u32) -> Result<(), BackupError> {
    let mut own = list_in_store(store.dir())?;
    // What can't be read now may be read tomorrow.
    let is_of_now = |one: &ListedBackup| one.order().is_some_and(|at| at.0 == group.generation);
    own.retain(|one| is_own(&one.path) && is_of_now(one));
    for old in superfluous(&own, keep, |one| check_whole(&one.path).is_ok()) {
        fs_err::remove_file(&old.path).map_err(BackupError::io(&old.path))?;
        tracing::info!(file = %old.path.display(), "an old backup was removed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use runyard_datadir::blob_dir::remember;

    use super::*;

    #[test]
    fn backups_are_found_from_the_blobs_and_from_a_coordinators_own_directory() {
        let dir = tempfile::tempdir().expect("a folder");
        let (server, blobs) = (dir.path().join("server"), dir.path().join("server/blobs"));
        let backups = blobs.join(FOLDER);
        fs_err::create_dir_all(&backups).expect("made");
        for named in [&server, &blobs, &backups] {
            assert_eq!(backups_of(named), backups, "{}", named.display());
        }
        let shared = dir.path().join("shared");
        fs_err::create_dir_all(shared.join(FOLDER)).expect("made");
        remember(&server, &shared).expect("written");
        assert_eq!(backups_of(&server), shared.join(FOLDER));
        assert_eq!(backups_of(dir.path()), dir.path());
    }
}
