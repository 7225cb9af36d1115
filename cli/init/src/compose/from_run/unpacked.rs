//! Recognizes the data that a run unpacked or downloaded, which is no output.

use std::collections::BTreeSet;

use super::paths::{file_name, is_data_folder, is_model_file, prefixes};
use crate::observed::ObservedRun;
use crate::paths::{folder_of, is_source_file};

const ARCHIVE_ENDINGS: [&str; 10] =
    [".tar.gz", ".tar.bz2", ".tar.xz", ".tar", ".tgz", ".zip", ".gz", ".bz2", ".xz", ".7z"];

/// Returns the new files and folders that are named after an archive of the snapshot, and the folders
/// such as `data` among the code. `named` has the values of `--model`.
pub(super) fn paths<'a>(run: &'a ObservedRun, named: &[String]) -> BTreeSet<&'a str> {
    let has_model = run.written_files.iter().any(|file| is_model_file(file));
    if !has_model && named.is_empty() && run.logged_models.is_empty() {
        // The model may be anywhere.
        return BTreeSet::new();
    }

    let code = || run.code_files.iter().map(String::as_str);
    let stem = |file: &'a str| ARCHIVE_ENDINGS.iter().find_map(|it| file.strip_suffix(it));
    let stems = BTreeSet::from_iter(code().filter_map(stem));
    let sources = code().filter(|file| is_source_file(file));
    let code_folders = BTreeSet::from_iter(sources.map(folder_of).chain([""]));
    let is_data = |path: &&str| {
        stems.contains(path)
            || is_data_folder(file_name(path)) && code_folders.contains(folder_of(path))
    };

    let mut paths = BTreeSet::from_iter(
        run.written_files.iter().filter_map(|file| prefixes(file).find(is_data)),
    );
    let models = run.written_files.iter().filter(|file| is_model_file(file));
    for path in models.chain(named).flat_map(|path| prefixes(path)) {
        paths.remove(path);
    }
    paths
}
