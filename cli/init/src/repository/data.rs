//! Detects data that the code snapshot excludes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::config::MODEL_ENDINGS;
use super::files::folder_of;
use super::{DataPath, MissingData, Repository};
use crate::paths::is_relative;
use crate::python::PyValue;
use crate::role::{OptionRole, is_path_option, role};

/// Directory names that never count as data, whether or not git ignores them.
const NO_DATA: &[&str] = &[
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
const DATA_ENDINGS: &[&str] = &[
    "csv", "tsv", "parquet", "jsonl", "json", "npz", "npy", "h5", "hdf5", "arrow", "tfrecord",
    "feather", "png", "jpg", "jpeg", "wav", "flac", "txt", "gz", "zst", "zip", "db", "sqlite",
];
/// Maximum number of files in one directory that become separate inputs.
const FILES_MAX: usize = 16;
/// Maximum number of entries examined when sizing a directory.
const ENTRIES_MAX: usize = 200_000;

/// Returns the `untracked` paths that are data and that a script refers to.
pub(super) fn untracked(root: &Path, untracked: &[String], repository: &Repository) -> Vec<String> {
    untracked
        .iter()
        .map(|path| path.trim_end_matches('/'))
        .filter(|path| repository.scripts().any(|script| script.references_data_path(path)))
        .filter_map(|path| Some(data(root, path.to_owned(), repository)?.path))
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
    candidates.extend(links.iter().cloned());
    candidates.sort();
    candidates.dedup();
    candidates.into_iter().filter_map(|path| data(root, path, repository)).collect()
}

/// Removes from `data` the files of directories that have too many for one input each. Returns
/// those directories with their file counts.
pub(super) fn scattered(data: &mut Vec<DataPath>) -> Vec<(String, usize)> {
    let mut files: BTreeMap<String, usize> = BTreeMap::new();
    for one in data.iter().filter(|one| !one.folder) {
        *files.entry(folder_of(&one.path).to_owned()).or_default() += 1;
    }
    files.retain(|_, count| *count > FILES_MAX);
    data.retain(|one| one.folder || !files.contains_key(folder_of(&one.path)));
    files.into_iter().collect()
}

fn data(root: &Path, path: String, repository: &Repository) -> Option<DataPath> {
    let name = path.rsplit('/').next().unwrap_or_default();
    let own = |script: &super::Script| script.writes.iter().any(|write| within(write, &path));
    let is_made =
        [&repository.train, &repository.eval, &repository.serve].into_iter().flatten().any(own);
    // The logs and blobs of a `runyard dev` cluster look like data, and so do outputs downloaded by
    // `artifacts get`.
    let is_fetched = path.starts_with("artifacts/") && root.join(&path).join(".gitignore").exists();
    let is_ours = is_fetched || path.split('/').any(|part| part == ".runyard");
    let is_none = is_ours || name.starts_with('.') || NO_DATA.contains(&name);
    if !is_relative(&path) || is_none || is_made {
        return None;
    }
    let full = root.join(&path);
    let is_link = full.symlink_metadata().ok()?.is_symlink();
    let real = full.canonicalize().ok()?;
    let metadata = real.metadata().ok()?;
    let is_read = repository.scripts().any(|script| script.reads.contains(&path));
    let (bytes, like_data) = match metadata.is_dir() {
        true => measure_data_dir(&real),
        false => (metadata.len(), has_data_extension(&full) || is_in_data_dir(&path) && is_read),
    };
    let named = repository.scripts().any(|script| script.references_data_path(&path));
    if path.matches('/').count() > 1 && !named {
        return None;
    }
    let usual = DATA_NAMES.contains(&name);
    // An ignored directory is probably deliberate, whereas a symlink may point to anything.
    let meant = named || usual || metadata.is_dir() && !is_link;
    let link = is_link.then(|| real.display().to_string());
    (bytes > 0 && like_data && meant).then_some(DataPath {
        path,
        bytes,
        folder: metadata.is_dir(),
        link,
    })
}

/// Finds data that the scripts read but that does not exist, from their option defaults and the
/// paths they open.
pub(super) fn absent(root: &Path, repository: &Repository) -> Vec<MissingData> {
    let mut found: Vec<MissingData> = Vec::new();
    let written = |path: &str| {
        let scripts =
            [&repository.train, &repository.eval, &repository.serve].into_iter().flatten();
        scripts
            .flat_map(|script| script.writes.iter().chain(&script.lent))
            .any(|write| within(path, write) || within(write, path))
    };
    for script in [&repository.train, &repository.eval].into_iter().flatten() {
        let defaults = script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(path)) if role(option, false) == OptionRole::Data => {
                Some((path, is_path_option(option)))
            }
            _ => None,
        });
        for (path, is_path) in defaults.chain(script.reads.iter().map(|path| (path, false))) {
            let path = path.trim_start_matches("./").trim_end_matches('/');
            let is_data = is_path || path.contains('/') || has_data_extension(Path::new(path));
            let of_a_model =
                path.rsplit_once('.').is_some_and(|(_, end)| MODEL_ENDINGS.contains(&end));
            if is_relative(path)
                && is_data
                && (!of_a_model || is_in_data_dir(path))
                && !root.join(path).exists()
                && !written(path)
                && !found.iter().any(|known| known.path == path)
            {
                found.push(MissingData { path: path.to_owned(), script: script.path.clone() });
            }
        }
    }
    found
}

/// Returns whether `path` is `folder` or is inside it.
pub(crate) fn within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn is_in_data_dir(path: &str) -> bool {
    path.split_once('/').is_some_and(|(first, _)| DATA_NAMES.contains(&first))
}

fn has_data_extension(path: &Path) -> bool {
    let ending = path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    DATA_ENDINGS.contains(&ending.as_str())
}

/// Returns a directory's size in bytes, and whether any file in it looks like data.
fn measure_data_dir(folder: &Path) -> (u64, bool) {
    let (mut bytes, mut like_data, mut left) = (0u64, false, ENTRIES_MAX);
    let mut folders: Vec<PathBuf> = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs_err::read_dir(&folder) else { continue };
        for entry in entries.flatten() {
            left = left.saturating_sub(1);
            let Ok(metadata) = entry.path().symlink_metadata() else { continue };
            if metadata.is_dir() {
                folders.push(entry.path());
            } else if metadata.is_file() {
                bytes = bytes.saturating_add(metadata.len());
                like_data |= has_data_extension(&entry.path());
            }
        }
        if left == 0 {
            break;
        }
    }
    (bytes, like_data)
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
