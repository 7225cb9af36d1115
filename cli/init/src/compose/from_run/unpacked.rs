//! Recognizes the data that a run unpacked or downloaded, which is no output.

use std::collections::BTreeSet;

use runyard_pipeline::output_path::OutputMatcher;

use super::paths::{file_name, is_data_folder, is_model_file, prefixes};
use crate::observed::ObservedRun;
use crate::paths::{folder_of, is_source_file, is_within};

const ARCHIVE_ENDINGS: [&str; 10] =
    [".tar.gz", ".tar.bz2", ".tar.xz", ".tar", ".tgz", ".zip", ".gz", ".bz2", ".xz", ".7z"];

/// Returns the new folders without a part of the model if the run opened an archive, and in any case
/// the folders such as `data` among the code. `named` has the values of `--model`.
pub(super) fn paths<'a>(run: &'a ObservedRun, named: &[String]) -> BTreeSet<&'a str> {
    let has_model = run.written_files.iter().any(|file| is_model_file(file));
    if !has_model && named.is_empty() && run.logged_models.is_empty() {
        // The model may be anywhere.
        return BTreeSet::new();
    }

    let code = || run.code_files.iter().map(String::as_str);
    let opened = code().filter(|file| run.reads.files.as_ref().is_none_or(|it| it.contains(file)));
    let opened = opened.chain(run.reads.host.keys().map(String::as_str));
    let stem = |file: &'a str| ARCHIVE_ENDINGS.iter().find_map(|it| file.strip_suffix(it));
    let stems = BTreeSet::from_iter(opened.filter_map(stem));
    let sources = code().filter(|file| is_source_file(file));
    let code_folders = BTreeSet::from_iter(sources.map(folder_of).chain([""]));

    let named = Vec::from_iter(named.iter().map(|it| OutputMatcher::new(it)));
    let is_model = |file: &&str| is_model_file(file) || named.iter().any(|it| it.covers(file));
    let written = || run.written_files.iter().map(String::as_str);
    let models = Vec::from_iter(written().filter(is_model));
    let model_folders =
        BTreeSet::from_iter(models.iter().filter(|it| it.contains('/')).map(|it| folder_of(it)));
    let is_data = |path: &str, file: &str| {
        let is_new_folder = path != file && !run.code_dirs.contains(path);
        stems.contains(path)
            || is_data_folder(file_name(path)) && code_folders.contains(folder_of(path))
            || !stems.is_empty()
                && is_new_folder
                && !model_folders.iter().any(|it| is_within(path, it))
    };

    let mut paths = BTreeSet::from_iter(
        written().filter_map(|file| prefixes(file).find(|path| is_data(path, file))),
    );
    for path in models.into_iter().flat_map(prefixes) {
        paths.remove(path);
    }
    paths
}
