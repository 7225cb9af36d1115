//! Finds the files in a working directory that match a stage's `results:` patterns.

use std::path::Path;

use runyard_blobs::RelPath;
use runyard_pipeline::{PathPatterns, PatternDialect, PatternError};

/// Maximum number of entries to visit. Beyond that, the user is asked for narrower patterns.
const ENTRIES_MAX: u64 = 1_000_000;

/// Returns the files under `work` that match any pattern, sorted. Symlinks are not followed; a
/// matching one is returned for the upload to resolve.
pub(super) fn matching(work: &Path, patterns: &[String]) -> Result<Vec<RelPath>, String> {
    let matchers = patterns.iter().map(|text| matcher(text)).collect::<Result<Vec<_>, _>>()?;
    let mut files = Vec::new();
    let mut entries_left = ENTRIES_MAX;
    walk(work, &RelPath::default(), &mut entries_left, &mut |path| {
        if matchers.iter().any(|glob| glob.matches(path.as_str())) {
            files.push(path.clone());
        }
    })?;
    files.sort();
    Ok(files)
}

fn matcher(text: &str) -> Result<PathPatterns, String> {
    PathPatterns::new(PatternDialect::Plain, &[text]).map_err(|error| match error {
        PatternError::Invalid { reason, .. } => format!("`results`: `{text}`: {reason}"),
        PatternError::TooComplex => format!("`results`: `{text}`: {error}"),
    })
}

fn walk(
    root: &Path,
    dir: &RelPath,
    entries_left: &mut u64,
    visit: &mut impl FnMut(&RelPath),
) -> Result<(), String> {
    let path = root.join(dir.as_str());
    let list_error = |error: std::io::Error| format!("cannot list {}: {error}", path.display());
    for entry in std::fs::read_dir(&path).map_err(list_error)? {
        let entry = entry.map_err(list_error)?;
        *entries_left = entries_left.checked_sub(1).ok_or_else(|| {
            format!(
                "the working directory has more than {ENTRIES_MAX} entries; list the results files \
                 individually, or write them to $RUNYARD_RESULTS"
            )
        })?;

        // Skip names that a stored tree cannot represent. As part of a result, such a name is
        // rejected later.
        let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
        let Ok(path) = dir.join(&name) else { continue };
        if entry.file_type().map_err(list_error)?.is_dir() {
            walk(root, &path, entries_left, visit)?;
        } else {
            visit(&path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_patterns_match_files_without_following_symlinks() {
        let dir = tempfile::tempdir().expect("a folder");
        let write = |name: &str| {
            let path = dir.path().join(name);
            fs_err::create_dir_all(path.parent().expect("one")).expect("made");
            fs_err::write(path, "x").expect("written");
        };
        for name in ["rows.csv", "out/a.csv", "out/deep/b.csv", "out/a.txt"] {
            write(name);
        }
        fs_err::os::unix::fs::symlink("out", dir.path().join("link")).expect("linked");
        let found = |patterns: &[&str]| {
            let patterns: Vec<String> = patterns.iter().map(|p| (*p).to_owned()).collect();
            let found = matching(dir.path(), &patterns).expect("matched");
            found.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(found(&["rows.csv"]), ["rows.csv"]);
        assert_eq!(found(&["*.csv"]), ["rows.csv"]);
        assert_eq!(found(&["out/**/*.csv"]), ["out/a.csv", "out/deep/b.csv"]);
        assert_eq!(found(&["./out/*.csv", "*.csv"]), ["out/a.csv", "rows.csv"]);
        assert_eq!(found(&["link/*.csv"]), Vec::<String>::new());
        assert!(matching(dir.path(), &["[".into()]).expect_err("bad").contains("`[`"));
    }
}
