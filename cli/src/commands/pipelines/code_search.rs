//! Searches a code snapshot for words, so that a warning appears only where it can apply.

use std::io::Read as _;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code};

/// Larger files are data.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Where the search gives up.
const FILES_MAX: usize = 5_000;

/// Returns whether `accepts` takes the text of a file in the snapshot of `folder`, other than Markdown.
pub(crate) fn any_code(folder: &Path, accepts: impl Fn(&str) -> bool) -> bool {
    let Ok(folder) = fs_err::canonicalize(folder) else { return false };
    let Ok(listing) = scan_code(&folder, ScanLimits::default()) else { return false };
    let files = listing
        .files
        .iter()
        .filter(|file| file.stat.size <= FILE_BYTES_MAX && !file.path.as_str().ends_with(".md"));
    files.take(FILES_MAX).any(|file| {
        let mut text = String::new();
        let opened = listing.root.open_file(&file.path);
        opened.is_ok_and(|mut file| file.read_to_string(&mut text).is_ok()) && accepts(&text)
    })
}

/// Returns whether one of `words` is a whole identifier in `text`.
pub(crate) fn mentions(text: &str, words: &[&str]) -> bool {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').any(|word| words.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_outside_markdown_count() {
        let dir = tempfile::tempdir().expect("a folder");
        fs_err::write(dir.path().join("a.py"), "os.environ['RUNYARD_PARAM_LR_MAX']")
            .expect("written");
        fs_err::write(dir.path().join("README.md"), "RUNYARD_PARAM_LR").expect("written");
        let has = |words: &[&str]| any_code(dir.path(), |text| mentions(text, words));
        assert!(has(&["torch", "RUNYARD_PARAM_LR_MAX"]));
        assert!(!has(&["RUNYARD_PARAM_LR"]));
    }
}
