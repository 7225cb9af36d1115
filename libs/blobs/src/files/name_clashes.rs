//! Refuses names that differ only in case or Unicode form, on a disk that takes them for one name.
//!
//! Only the disk can tell: macOS has volumes of both kinds, and so has Linux.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use icu_normalizer::DecomposingNormalizerBorrowed;

use super::FileError;

/// Fails with [`FileError::NameClash`] unless the disk of `dir` can hold all of `paths`, which are
/// relative to `dir`, and their parents. `dir` need not exist. Nothing is written unless two names
/// are similar, and nothing is left behind.
pub fn check_name_clashes<'p>(
    dir: &Path,
    paths: impl IntoIterator<Item = &'p str>,
) -> Result<(), FileError> {
    check_on_disk(dir, paths, str::to_owned)
}

/// `stored_name` gives the name under which the disk stores a name; tests use it to imitate a disk.
fn check_on_disk<'p>(
    dir: &Path,
    paths: impl IntoIterator<Item = &'p str>,
    stored_name: fn(&str) -> String,
) -> Result<(), FileError> {
    let groups = similar_siblings(paths);
    if groups.is_empty() {
        return Ok(());
    }

    let probe = ProbeDir::create(dir)?;
    for group in groups {
        let probe_path = |path: &str| probe.0.join(stored_name(split_name(path).1));
        for (index, path) in group.iter().enumerate() {
            match std::fs::File::create_new(probe_path(path)) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::AlreadyExists && index > 0 => {
                    // The other name is the one that takes this one with it.
                    let _ = std::fs::remove_file(probe_path(path));
                    let other = group[..index].iter().find(|other| !probe_path(other).exists());
                    return Err(FileError::name_clash(other.unwrap_or(&group[0]), path));
                }
                Err(source) => {
                    return Err(FileError::Io {
                        operation: "create",
                        path: dir.join(path),
                        source,
                    });
                }
            }
        }

        for path in group {
            let _ = std::fs::remove_file(probe_path(path));
        }
    }
    Ok(())
}

/// Returns the groups of entries of one directory that some disk may take for one entry, sorted.
fn similar_siblings<'p>(paths: impl IntoIterator<Item = &'p str>) -> BTreeSet<Vec<&'p str>> {
    // A hash takes less memory than a folded name. If two collide, the disk tells them apart.
    let hasher = RandomState::new();
    let mut entries = Vec::new();
    let mut previous = "";
    for path in paths {
        let parents = path.match_indices('/').map(|(end, _)| end);
        let new_parents = parents.filter(|end| !previous.starts_with(&path[..=*end]));
        for entry in new_parents.map(|end| &path[..end]).chain([path]) {
            let (parent, name) = split_name(entry);
            entries.push((hasher.hash_one((parent, folded(name))), entry));
        }
        previous = path;
    }

    entries.sort_unstable();
    entries.dedup();
    let groups = entries.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() > 1);
    groups.map(|group| group.iter().map(|(_, path)| *path).collect()).collect()
}

fn split_name(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Returns a form that is equal for names that differ only in case or Unicode form.
pub(super) fn folded(name: &str) -> String {
    let decomposed = if name.is_ascii() {
        Cow::Borrowed(name)
    } else {
        DecomposingNormalizerBorrowed::new_nfd().normalize(name)
    };
    // Either step alone keeps some pairs apart, such as `ß` and `ẞ`, or `σ` and `ς`.
    decomposed.to_lowercase().to_uppercase()
}

/// An empty directory that is removed on drop.
struct ProbeDir(PathBuf);

impl ProbeDir {
    /// Creates it in `dir`, or in the nearest parent that exists. It inherits how names are compared.
    fn create(dir: &Path) -> Result<Self, FileError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);

        let parent = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let path = parent.join(format!(".runyard-names-{}-{number}", std::process::id()));
            match std::fs::create_dir(&path) {
                Ok(()) => return Ok(Self(path)),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(source) => return Err(FileError::Io { operation: "create", path, source }),
            }
        }
    }
}

impl Drop for ProbeDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the two names that are refused on a disk that stores names as `stored_name` says.
    fn clash(paths: &[&str], stored_name: fn(&str) -> String) -> Option<[String; 2]> {
        let dir = tempfile::tempdir().expect("a directory");
        let result = check_on_disk(&dir.path().join("new/dir"), paths.iter().copied(), stored_name);
        assert_eq!(std::fs::read_dir(dir.path()).expect("lists").count(), 0, "a file was left");
        match result {
            Ok(()) => None,
            Err(FileError::NameClash { first, second }) => Some([first, second]),
            Err(error) => panic!("{error}"),
        }
    }

    #[test]
    fn similar_names_are_refused_only_on_a_disk_that_cannot_hold_both() {
        let cases: [(&[&str], [&str; 2]); 5] = [
            (&["README", "b", "readme"], ["README", "readme"]),
            (&["d/Cat/1.png", "d/Cat/2.png", "d/cat/3.png"], ["d/Cat", "d/cat"]),
            (&["Model", "model/weights"], ["Model", "model"]),
            (&["caf\u{e9}", "cafe\u{301}"], ["cafe\u{301}", "caf\u{e9}"]),
            (&["stra\u{df}e", "STRA\u{1e9e}E"], ["STRA\u{1e9e}E", "stra\u{df}e"]),
        ];
        for (paths, names) in cases {
            assert_eq!(clash(paths, folded).expect("is refused"), names);
            assert_eq!(clash(paths, str::to_owned), None, "{paths:?}");
        }
        assert_eq!(clash(&["a/x", "b/X", "a/x", "a", "ab/x"], folded), None);
    }

    #[test]
    fn disk_that_ignores_only_case_holds_both_unicode_forms() {
        let (composed, decomposed, capital) = ("\u{e9}", "e\u{301}", "\u{c9}");
        assert_eq!(clash(&[composed, decomposed], str::to_lowercase), None);
        let refused = clash(&[composed, decomposed, capital], str::to_lowercase);
        assert_eq!(refused.expect("is refused"), [capital, composed]);
    }
}
