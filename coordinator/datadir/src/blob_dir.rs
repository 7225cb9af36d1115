//! Records which shared blob store a coordinator uses. Credentials are never recorded.
//!
//! The setting is persisted in the data directory, so that omitting a flag never starts the
//! coordinator with an empty store.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_state::State;
use runyard_support::{error_chain, write_atomically};
use serde::{Deserialize, Serialize};

use crate::directory;
use crate::error::InitError;
use crate::store_marker::read_migration_number;

/// The contents of `blobs.json`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct BlobDirSetting {
    /// A path or an `s3://` URL.
    dir: PathBuf,
    /// The locations that the blobs were migrated from with `cluster move-blobs`, each with the
    /// sequence number of that migration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moved_from: Vec<(String, u64)>,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("blobs.json")
}

/// Interprets a path from a flag or a file, which may be an `s3://` URL. A directory becomes
/// absolute, because the next start may have a different working directory.
pub fn parse_location(argument: &Path) -> Result<BlobLocation, StoreError> {
    let folder = || Ok(BlobLocation::Folder(argument.to_owned()));
    Ok(match argument.to_str().map_or_else(folder, str::parse)? {
        BlobLocation::Folder(dir) => BlobLocation::Folder(std::path::absolute(&dir).unwrap_or(dir)),
        bucket => bucket,
    })
}

/// Returns the shared blob store that the coordinator in `data_dir` uses or is about to use. `None`
/// means that it stores blobs in its own data directory.
pub fn recorded_location(data_dir: &Path) -> Result<Option<BlobLocation>, InitError> {
    let damaged = |error| InitError::Damaged { path: path(data_dir), reason: error_chain(&error) };
    read(path(data_dir))?.map(|setting| parse_location(&setting.dir).map_err(damaged)).transpose()
}

/// Returns the shared blob store to start with, given the value of `--blobs`.
///
/// A coordinator restarts with its old flags after a migration, so a location that the blobs have
/// left is ignored, unless they have been copied back there. Blocks.
pub fn startup_location(
    data_dir: &Path,
    flag: Option<BlobLocation>,
) -> Result<Option<BlobLocation>, InitError> {
    let Some(flag) = flag else { return recorded_location(data_dir) };
    let moved_from = read(path(data_dir))?.unwrap_or_default().moved_from;

    let departure = moved_from.iter().rfind(|(location, _)| *location == flag.to_string());
    let stored_migration_number =
        || StoreFiles::from_environment(&flag).and_then(|files| read_migration_number(&files));
    if departure.is_some_and(|(_, number)| stored_migration_number().unwrap_or(0) < *number) {
        tracing::warn!(%flag, "ignoring --blobs, because the blobs have been moved; remove the flag");
        return recorded_location(data_dir);
    }
    Ok(Some(flag))
}

fn read(path: PathBuf) -> Result<Option<BlobDirSetting>, InitError> {
    let text = match fs_err::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result.map_err(InitError::io(&path))?,
    };
    let damaged = |error: serde_json::Error| InitError::Damaged { path, reason: error.to_string() };
    serde_json::from_slice(&text).map(Some).map_err(damaged)
}

/// Durably records the blob store's location. Needs no free disk space if it is already recorded or
/// was [prepared](prepare_location_record).
pub fn record_location(data_dir: &Path, location: &BlobLocation) -> Result<(), InitError> {
    commit(data_dir, &setting_with_location(data_dir, location))
}

/// Durably records that migration `number` has taken the blobs from one shared store to another.
pub fn record_blob_migration(
    data_dir: &Path,
    from: &BlobLocation,
    to: &BlobLocation,
    number: u64,
) -> Result<(), InitError> {
    let mut setting = setting_with_location(data_dir, to);
    setting.moved_from.push((from.to_string(), number));
    commit(data_dir, &setting)
}

/// Writes the setting to a temporary file, so that recording it later takes only a rename.
pub fn prepare_location_record(data_dir: &Path, location: &BlobLocation) -> Result<(), InitError> {
    write_prepared(data_dir, &setting_with_location(data_dir, location))
}

/// Returns the current setting with another location.
fn setting_with_location(data_dir: &Path, location: &BlobLocation) -> BlobDirSetting {
    let dir = location.folder().map_or_else(|| location.to_string().into(), Path::to_owned);
    BlobDirSetting { dir, ..read(path(data_dir)).ok().flatten().unwrap_or_default() }
}

fn commit(data_dir: &Path, setting: &BlobDirSetting) -> Result<(), InitError> {
    let path = path(data_dir);
    if file_has_setting(&path, setting) {
        return Ok(());
    }

    write_prepared(data_dir, setting)?;
    fs_err::rename(path.with_extension("new"), &path)
        .and_then(|()| fs_err::File::open(data_dir)?.sync_all())
        .map_err(InitError::io(&path))
}

fn write_prepared(data_dir: &Path, setting: &BlobDirSetting) -> Result<(), InitError> {
    let path = path(data_dir).with_extension("new");
    if file_has_setting(&path, setting) {
        return Ok(());
    }

    // Serialization fails if the path is not valid UTF-8.
    let text = serde_json::to_string(setting)
        .map_err(|error| InitError::io(&setting.dir)(error.into()))?;
    write_atomically(&path, &path.with_extension("tmp"), 0o600, |file| writeln!(file, "{text}"))
        .map_err(InitError::io(&path))
}

fn file_has_setting(path: &Path, setting: &BlobDirSetting) -> bool {
    matches!(read(path.to_owned()), Ok(Some(stored)) if stored == *setting)
}

/// Removes the blob directory setting, after an interrupted attempt to join a cluster or when blobs
/// are to stay in the data directory.
pub fn remove_setting(data_dir: &Path) -> Result<(), InitError> {
    directory::remove_if_present(&path(data_dir))
}

/// Returns whether two locations are the same.
pub fn is_same_location(a: &BlobLocation, b: &BlobLocation) -> bool {
    let (Some(a), Some(b)) = (a.folder(), b.folder()) else { return a == b };
    let resolve = |path: &Path| fs_err::canonicalize(path).or_else(|_| std::path::absolute(path));
    matches!((resolve(a), resolve(b)), (Ok(a), Ok(b)) if a == b)
}

/// Returns whether `inner` is `outer` or lies below it.
pub fn location_contains(outer: &BlobLocation, inner: &BlobLocation) -> bool {
    Path::new(&inner.to_string()).starts_with(outer.to_string())
}

/// Returns whether the state references any blobs.
pub fn references_blobs(state: &State) -> bool {
    let mut has_any = false;
    state.for_each_blob_ref(|_| has_any = true);
    has_any
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_or_prepared_blob_dir_is_recorded_on_full_disk() {
        let folder = tempfile::tempdir().expect("a folder");
        let (home, dir) = (folder.path(), &location("/shared"));
        prepare_location_record(home, dir).expect("there is room");
        // A directory at the temporary file's path makes every write fail.
        fs_err::create_dir(home.join("blobs.tmp")).expect("made");
        for _ in 0..2 {
            record_location(home, dir).expect("nothing is written");
            assert_eq!(recorded_location(home).expect("read").as_ref(), Some(dir));
        }
        record_location(home, &location("/other")).expect_err("that is new");
    }

    fn location(text: impl AsRef<Path>) -> BlobLocation {
        parse_location(text.as_ref()).expect("a location")
    }

    #[test]
    fn flag_that_names_the_source_of_a_move_is_ignored_until_blobs_are_copied_back() {
        let folder = tempfile::tempdir().expect("a folder");
        let (home, dir) = (folder.path(), folder.path().join("old"));
        let (old, new) = (location(&dir), location("s3://bucket/new"));
        let chosen =
            |flag: &BlobLocation| startup_location(home, Some(flag.clone())).expect("read");
        record_location(home, &old).expect("written");
        let legacy = format!("{{\"dir\":\"{old}\"}}\n");
        assert_eq!(fs_err::read_to_string(path(home)).expect("read"), legacy);
        record_blob_migration(home, &old, &new, 1).expect("written");
        assert_eq!(chosen(&old), Some(new));
        assert_eq!(chosen(&location("/other")), Some(location("/other")));
        StoreFiles::folder(&dir).put("move", "1\n").expect("written");
        assert_eq!(chosen(&old), Some(old));
    }

    #[test]
    fn nested_locations_are_recognized_by_whole_components() {
        let outer = location("s3://bucket/a");
        assert!(location_contains(&outer, &location("s3://bucket/a/b")));
        assert!(!location_contains(&outer, &location("s3://bucket/ab")));
        assert!(location_contains(&location("s3://bucket"), &outer));
    }
}
