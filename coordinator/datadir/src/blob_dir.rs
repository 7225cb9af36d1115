//! Records which shared blob directory a coordinator uses.
//!
//! The setting is persisted in the data directory, so that omitting a flag never starts the
//! coordinator with an empty store.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use runyard_state::State;
use runyard_support::replace;
use serde::{Deserialize, Serialize};

use crate::directory;
use crate::error::InitError;

/// The contents of `blobs.json`.
#[derive(Debug, Serialize, Deserialize)]
struct BlobDirSetting {
    dir: PathBuf,
}

fn path(home: &Path) -> PathBuf {
    home.join("blobs.json")
}

/// Returns the shared blob directory that the coordinator in `home` uses or is about to use. `None`
/// means that it stores blobs in its own data directory.
pub fn remembered(home: &Path) -> Result<Option<PathBuf>, InitError> {
    read(path(home))
}

fn read(path: PathBuf) -> Result<Option<PathBuf>, InitError> {
    let text = match fs_err::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(InitError::io(&path))?,
    };
    match serde_json::from_slice::<BlobDirSetting>(&text) {
        Ok(place) => Ok(Some(place.dir)),
        Err(error) => Err(InitError::Damaged { path, what: error.to_string() }),
    }
}

/// Durably records `dir` as the blob directory. Needs no free disk space if `dir` is already
/// recorded or was [prepared](prepare).
pub fn remember(home: &Path, dir: &Path) -> Result<(), InitError> {
    let path = path(home);
    if says(&path, dir) {
        return Ok(());
    }
    prepare(home, dir)?;
    fs_err::rename(path.with_extension("new"), &path)
        .and_then(|()| fs_err::File::open(home)?.sync_all())
        .map_err(InitError::io(&path))
}

/// Writes the setting to a temporary file that [`remember`] later renames into place.
pub fn prepare(home: &Path, dir: &Path) -> Result<(), InitError> {
    let path = path(home).with_extension("new");
    if says(&path, dir) {
        return Ok(());
    }
    // Serialization fails if the path is not valid UTF-8.
    let text = serde_json::to_string(&BlobDirSetting { dir: dir.to_owned() })
        .map_err(|error| InitError::io(dir)(error.into()))?;
    replace(&path, &path.with_extension("tmp"), |file| writeln!(file, "{text}"))
        .map_err(InitError::io(&path))
}

fn says(path: &Path, dir: &Path) -> bool {
    matches!(read(path.to_owned()), Ok(Some(said)) if said == dir)
}

/// Removes the blob directory setting, after an interrupted attempt to join a cluster or when blobs
/// are to stay in the data directory.
pub fn forget(home: &Path) -> Result<(), InitError> {
    directory::forget(&path(home))
}

/// Returns whether two paths refer to the same directory.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let whole = |path: &Path| fs_err::canonicalize(path).or_else(|_| std::path::absolute(path));
    matches!((whole(one), whole(other)), (Ok(one), Ok(other)) if one == other)
}

/// Returns whether the state references any blobs.
pub fn has_blobs(state: &State) -> bool {
    let mut any = false;
    state.for_each_blob_ref(|_| any = true);
    any
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_or_prepared_blob_dir_is_recorded_on_full_disk() {
        let folder = tempfile::tempdir().expect("a folder");
        let (home, dir) = (folder.path(), Path::new("/shared"));
        prepare(home, dir).expect("there is room");
        // A directory at the temporary file's path makes every write fail.
        fs_err::create_dir(home.join("blobs.tmp")).expect("made");
        for _ in 0..2 {
            remember(home, dir).expect("nothing is written");
            assert_eq!(remembered(home).expect("read").as_deref(), Some(dir));
        }
        remember(home, Path::new("/other")).expect_err("that is new");
    }
}
