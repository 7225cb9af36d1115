//! Checks that the files which parameters choose, such as one day of a dataset, have data.
//!
//! Files of zero bytes do not count, because a failed export leaves those.

use std::io::ErrorKind;
use std::path::Path;

use runyard_pipeline::{IncludeFilter, Input};

use crate::fault::WorkerFailure;

/// What a host path holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountContent {
    Missing,
    Empty,
    /// It has data, or cannot be read. Whatever reads it later reports the cause.
    Present,
}

/// Fails if there are `chosen_patterns`, and they match none of the `files` that have a size.
pub(crate) fn require_data<'a>(
    subject: &str,
    chosen_patterns: &[String],
    mut files: impl Iterator<Item = (&'a str, u64)>,
) -> Result<(), WorkerFailure> {
    if chosen_patterns.is_empty() {
        return Ok(());
    }
    let filter = IncludeFilter::new(chosen_patterns).map_err(WorkerFailure::user_failure)?;
    if files.any(|(path, size)| size > 0 && filter.matches(path)) {
        return Ok(());
    }

    Err(no_data(&match chosen_patterns {
        [only] if only == "*" => format!("{subject} has no data"),
        patterns => format!("{subject} has no data in `{}`", patterns.join("`, `")),
    }))
}

/// Adds the remedy to `cause`.
pub(crate) fn no_data(cause: &str) -> WorkerFailure {
    WorkerFailure::user_failure(format!("{cause}; {}", Input::NO_DATA_REMEDY))
}

/// Looks for the first file with data at or below `path`. Symlinks below it are not followed, and
/// count as data.
pub(crate) fn mount_content(path: &Path) -> MountContent {
    let has_data = || -> std::io::Result<bool> {
        let mut pending = vec![path.canonicalize()?];
        while let Some(path) = pending.pop() {
            let metadata = path.symlink_metadata()?;
            if metadata.is_dir() {
                for entry in std::fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            } else if metadata.len() > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    };

    match has_data() {
        Ok(false) => MountContent::Empty,
        Err(error) if error.kind() == ErrorKind::NotFound && !path.exists() => {
            MountContent::Missing
        }
        Ok(true) | Err(_) => MountContent::Present,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_chosen_file_with_content_counts() {
        let files = [("schema.json", 9), ("dt=1/rows.csv", 9), ("dt=2/_SUCCESS", 0)];
        let has_data = |it: &str| require_data("x", &[it.to_owned()], files.into_iter()).is_ok();
        assert_eq!(["*", "dt=1/", "dt=2/", "dt=3/"].map(has_data), [true, true, false, false]);
        assert!(require_data("x", &[], std::iter::empty()).is_ok());
    }

    #[test]
    fn mount_is_empty_until_a_file_has_content() {
        let dir = tempfile::tempdir().expect("a folder");
        let day = dir.path().join("day");
        assert_eq!(mount_content(&day), MountContent::Missing);

        fs_err::create_dir_all(day.join("hour")).expect("made");
        for (text, expected) in [("", MountContent::Empty), ("1", MountContent::Present)] {
            fs_err::write(day.join("hour/rows"), text).expect("written");
            assert_eq!(mount_content(&day), expected);
        }
    }
}
