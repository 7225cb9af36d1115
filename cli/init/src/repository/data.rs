//! Detects data that the code snapshot excludes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::config::MODEL_EXTENSIONS;
use super::files::folder_of;
use super::{DataPath, MissingData, Repository};
use crate::paths::{is_plain_relative, normalize};
use crate::python::PyValue;
use crate::role::{OptionRole, WRITES_NO_MODEL, is_path_option, role};

/// Directory names that never count as data, whether or not git ignores them.
const NON_DATA_NAMES: &[&str] = &[
    "venv",
    "env",
    "node_modules",
    "build",
    "dist",
    "wandb",
    "mlruns",
    "lightning_logs",
    "runs",
    "logs",
    "target",
    "outputs",
    "checkpoints",
    "htmlcov",
    "site",
    "models",
    "model",
    "reports",
    "results",
    "artifacts",
    "figures",
    "predictions",
    "tmp",
    "cache",
];
const DATA_NAMES: &[&str] = &["data", "dataset", "datasets", "corpus", "inputs", "input"];
const DATA_EXTENSIONS: &[&str] = &[
    "csv", "tsv", "parquet", "jsonl", "json", "npz", "npy", "h5", "hdf5", "arrow", "tfrecord",
    "feather", "png", "jpg", "jpeg", "wav", "flac", "txt", "gz", "zst", "zip", "db", "sqlite",
];
/// Maximum number of files in one directory that become separate inputs.
const FILES_MAX: usize = 16;
/// Maximum number of entries examined when sizing a directory.
const ENTRIES_MAX: usize = 200_000;

/// Returns the `untracked` paths that are data and that a script refers to.
pub(super) fn find_untracked(
    root: &Path,
    untracked: &[String],
    repository: &Repository,
) -> Vec<String> {
    untracked
        .iter()
        .map(|path| path.trim_end_matches('/'))
        .filter(|path| repository.scripts().any(|script| script.references_data_path(path)))
        .filter_map(|path| Some(inspect_data_path(root, path.to_owned(), repository)?.path))
        .collect()
}

/// Finds data among the ignored paths and the symlinks that the code snapshot skips. Outside git,
/// looks for directories with common data names.
pub(super) fn find(
    root: &Path,
    ignored: Option<&[String]>,
    links: &[String],
    repository: &Repository,
) -> Vec<DataPath> {
    let mut candidates: Vec<String> = match ignored {
        Some(paths) => paths.iter().map(|path| path.trim_end_matches('/').to_owned()).collect(),
        None => DATA_NAMES.iter().map(|name| (*name).to_owned()).collect(),
    };

    // A data directory that a script also writes to is no input, but what it reads there is.
    let is_written = |folder: &str| {
        let mut writes = repository.train.iter().flat_map(|script| &script.writes);
        writes.any(|write| is_within(write, folder))
    };
    let literals = repository.scripts().flat_map(|script| &script.literals);
    let read_inside: Vec<String> = (literals
        .filter(|path| is_plain_relative(path))
        .map(|path| normalize(path)))
    .filter(|path| is_in_data_dir(path))
    .filter(|path| candidates.iter().any(|folder| is_within(path, folder) && is_written(folder)))
    .collect();

    candidates.extend(read_inside);
    candidates.extend(links.iter().cloned());
    candidates.sort();
    candidates.dedup();

    let mut found: Vec<DataPath> = Vec::new();
    for path in candidates {
        if !found.iter().any(|outer| outer.is_folder && is_within(&path, &outer.path)) {
            found.extend(inspect_data_path(root, path, repository));
        }
    }
    found
}

/// Removes from `data` the files of directories that have too many for one input each. Returns
/// those directories with their file counts.
pub(super) fn take_partly_tracked_folders(data: &mut Vec<DataPath>) -> Vec<(String, usize)> {
    let mut file_counts: BTreeMap<String, usize> = BTreeMap::new();
    for entry in data.iter().filter(|entry| !entry.is_folder) {
        *file_counts.entry(folder_of(&entry.path).to_owned()).or_default() += 1;
    }
    file_counts.retain(|_, count| *count > FILES_MAX);
    data.retain(|entry| entry.is_folder || !file_counts.contains_key(folder_of(&entry.path)));
    file_counts.into_iter().collect()
}

fn inspect_data_path(root: &Path, path: String, repository: &Repository) -> Option<DataPath> {
    let name = path.rsplit('/').next().unwrap_or_default();
    let writes_here =
        |script: &super::Script| script.writes.iter().any(|write| is_within(write, &path));
    let is_output = [&repository.train, &repository.eval, &repository.serve]
        .into_iter()
        .flatten()
        .any(writes_here);
    // The logs and blobs of a `runyard dev` cluster look like data, and so do outputs downloaded by
    // `artifacts get`.
    let is_fetched = path.starts_with("artifacts/") && root.join(&path).join(".gitignore").exists();
    let belongs_to_runyard = is_fetched || path.split('/').any(|part| part == ".runyard");
    let is_excluded = belongs_to_runyard || name.starts_with('.') || NON_DATA_NAMES.contains(&name);
    if !is_plain_relative(&path) || is_excluded || is_output {
        return None;
    }

    let full_path = root.join(&path);
    let is_link = full_path.symlink_metadata().ok()?.is_symlink();
    let real_path = full_path.canonicalize().ok()?;
    let metadata = real_path.metadata().ok()?;
    let is_read = repository.scripts().any(|script| script.reads.contains(&path));
    let (bytes, looks_like_data) = if metadata.is_dir() {
        measure_data_dir(&real_path)
    } else {
        (metadata.len(), has_data_extension(&full_path) || is_in_data_dir(&path) && is_read)
    };

    let is_referenced = repository.scripts().any(|script| script.references_data_path(&path));
    if path.matches('/').count() > 1 && !is_referenced {
        return None;
    }

    let has_data_name = DATA_NAMES.contains(&name);
    // An ignored directory is probably deliberate, whereas a symlink may point to anything.
    let is_intended = is_referenced || has_data_name || metadata.is_dir() && !is_link;
    let link = is_link.then(|| real_path.display().to_string());
    (bytes > 0 && looks_like_data && is_intended).then_some(DataPath {
        path,
        bytes,
        is_folder: metadata.is_dir(),
        link_target: link,
    })
}

/// Finds data that the scripts read but that does not exist, from their option defaults and the
/// paths they open.
pub(super) fn find_missing(root: &Path, repository: &Repository) -> Vec<MissingData> {
    let mut missing: Vec<MissingData> = Vec::new();
    let is_written = |path: &str| {
        let scripts =
            [&repository.train, &repository.eval, &repository.serve].into_iter().flatten();
        scripts
            .flat_map(|script| script.writes.iter().chain(&script.indirect_writes))
            .any(|write| is_within(path, write) || is_within(write, path))
    };

    for script in [&repository.train, &repository.eval].into_iter().flatten() {
        let defaults = script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(path)) if role(option, WRITES_NO_MODEL) == OptionRole::Data => {
                Some((path, is_path_option(option)))
            }
            _ => None,
        });
        for (path, is_path) in defaults.chain(script.reads.iter().map(|path| (path, false))) {
            let path = path.trim_start_matches("./").trim_end_matches('/');
            let is_data = is_path || path.contains('/') || has_data_extension(Path::new(path));
            let is_model_file = path
                .rsplit_once('.')
                .is_some_and(|(_, extension)| MODEL_EXTENSIONS.contains(&extension));
            if is_plain_relative(path)
                && is_data
                && (!is_model_file || is_in_data_dir(path))
                && !root.join(path).exists()
                && !is_written(path)
                && !missing.iter().any(|listed| listed.path == path)
            {
                missing.push(MissingData { path: path.to_owned(), script: script.path.clone() });
            }
        }
    }
    missing
}

/// Returns whether `path` is `folder` or is inside it.
pub(crate) fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn is_in_data_dir(path: &str) -> bool {
    path.split_once('/').is_some_and(|(first, _)| DATA_NAMES.contains(&first))
}

fn has_data_extension(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    DATA_EXTENSIONS.contains(&extension.as_str())
}

/// Returns a directory's size in bytes, and whether any file in it looks like data.
fn measure_data_dir(folder: &Path) -> (u64, bool) {
    let mut bytes = 0u64;
    let mut looks_like_data = false;
    let mut remaining_entries = ENTRIES_MAX;
    let mut folders: Vec<PathBuf> = vec![folder.to_owned()];

    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs_err::read_dir(&folder) else { continue };
        for entry in entries.flatten() {
            remaining_entries = remaining_entries.saturating_sub(1);
            let Ok(metadata) = entry.path().symlink_metadata() else { continue };
            if metadata.is_dir() {
                folders.push(entry.path());
            } else if metadata.is_file() {
                bytes = bytes.saturating_add(metadata.len());
                looks_like_data |= has_data_extension(&entry.path());
            }
        }
        if remaining_entries == 0 {
            break;
        }
    }
    (bytes, looks_like_data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runyard_state_and_artifacts_are_not_detected_as_data() {
        let dir = tempfile::tempdir().expect("tempdir");
        for folder in ["data", ".runyard/dev", "artifacts/digits-1"] {
            fs_err::create_dir_all(dir.path().join(folder)).expect("folder");
            fs_err::write(dir.path().join(folder).join("a.csv"), "1\n").expect("write");
        }
        fs_err::write(dir.path().join("artifacts/digits-1/.gitignore"), "*\n").expect("write");
        let ignored = ["data/", ".runyard/dev/", "artifacts/digits-1/"].map(str::to_owned);
        let found = find(dir.path(), Some(&ignored), &[], &Repository::default());
        let paths: Vec<&str> = found.iter().map(|data| data.path.as_str()).collect();
        assert_eq!(paths, ["data"]);
    }
}
