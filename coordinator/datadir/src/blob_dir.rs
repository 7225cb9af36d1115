//! Where a coordinator has its blobs: its directory remembers the folder that it shares with others, so that no start begins
//! with an empty one for want of a flag.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use runyard_state::State;
use runyard_support::replace;
use serde::{Deserialize, Serialize};

use crate::directory;
use crate::error::InitError;

/// The file's form.
#[derive(Debug, Serialize, Deserialize)]
struct BlobDirSetting {
    dir: PathBuf,
}

fn path(home: &Path) -> PathBuf {
    home.join("blobs.json")
}

/// The folder of blobs that the coordinator in `home` shares, or is about to; `None`: it has them in its own directory.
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

/// From now on that is the folder; durable when this returns. It needs no room on the disk where that was known or
/// [prepared](prepare).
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

/// Writes aside what [`remember`] is to put in its place.
pub fn prepare(home: &Path, dir: &Path) -> Result<(), InitError> {
    let path = path(home).with_extension("new");
    if says(&path, dir) {
        return Ok(());
    }
    // A path may be no text.
    let text = serde_json::to_string(&BlobDirSetting { dir: dir.to_owned() })
        .map_err(|error| InitError::io(dir)(error.into()))?;
    replace(&path, &path.with_extension("tmp"), |file| writeln!(file, "{text}"))
        .map_err(InitError::io(&path))
}

fn says(path: &Path, dir: &Path) -> bool {
    matches!(read(path.to_owned()), Ok(Some(said)) if said == dir)
}

/// It knows of none from now on: whoever was about to enter a group there broke off, or the blobs stay in the directory itself.
pub fn forget(home: &Path) -> Result<(), InitError> {
    directory::forget(&path(home))
}

/// Whether two names lead to one folder.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let whole = |path: &Path| fs_err::canonicalize(path).or_else(|_| std::path::absolute(path));
    matches!((whole(one), whole(other)), (Ok(one), Ok(other)) if one == other)
}

/// Whether there must be blobs: the state names some.
pub fn has_blobs(state: &State) -> bool {
    let mut any = false;
    state.for_each_blob_ref(|_| any = true);
    any
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_known_or_prepared_is_remembered_on_a_disk_that_takes_no_more() {
        let folder = tempfile::tempdir().expect("a folder");
        let (home, dir) = (folder.path(), Path::new("/shared"));
        prepare(home, dir).expect("there is room");
        // It is in the way of all that is written.
        fs_err::create_dir(home.join("blobs.tmp")).expect("made");
        for _ in 0..2 {
            remember(home, dir).expect("nothing is written");
            assert_eq!(remembered(home).expect("read").as_deref(), Some(dir));
        }
        remember(home, Path::new("/other")).expect_err("that is new");
    }
}
