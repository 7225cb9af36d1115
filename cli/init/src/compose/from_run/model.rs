//! Decides which of a run's outputs is the model, and joins its parts into one output.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::output_path::{OutputMatcher, clears_matches, is_pattern, literal_dir};

use super::paths::{file_name, is_model_file, prefixes, summarize};
use crate::error::InitError;
use crate::observed::ObservedRun;
use crate::paths::{folder_of, is_within};
use crate::release_options::ReleaseOptions;

/// Plots, logs and MLflow's database, which no server loads.
const REPORT_ENDINGS: [&str; 8] =
    [".png", ".jpg", ".jpeg", ".gif", ".svg", ".pdf", ".log", "mlflow.db"];
const MLFLOW_STORE: &str = "mlruns";
/// Each becomes a pattern in `exclude`, which takes at most 100.
const UNPACKED_PATHS_MAX: usize = 80;

/// Where the model comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ModelSource {
    /// An output's path or pattern.
    Path(String),
    /// The name under which the run logged it to MLflow.
    Logged(String),
}

/// Returns the written files in the models' folders, or all if the run shows no model. The stage keeps the
/// others, such as data that it unpacks, without an output. `named` has the values of `--model`.
pub(super) fn files_for_outputs(run: &ObservedRun, named: &[String]) -> Vec<String> {
    let named = Vec::from_iter(named.iter().map(|path| OutputMatcher::new(path)));
    let is_model = |file: &&String| is_model_file(file) || named.iter().any(|it| it.covers(file));
    let models = run.written_files.iter().filter(is_model);
    let folders = BTreeSet::from_iter(models.map(|file| folder_of(file)));

    let mut files = run.written_files.clone();
    if !folders.is_empty() || !run.logged_models.is_empty() {
        // An output also changes the stage: it hides the snapshot's old file, and keeps MLflow local.
        files.retain(|file| {
            prefixes(folder_of(file)).any(|it| folders.contains(it))
                || run.code_files.contains(file)
                || file.split('/').any(|name| matches!(name, MLFLOW_STORE | "mlflow.db"))
        });
    }
    files
}

/// Removes the data that `run` unpacked from its written files, and returns the outermost paths that have
/// nothing else. An archive with a part of the model is no data: it has a base model, or the run packed it.
pub(super) fn remove_unpacked_data(run: &mut ObservedRun, named: &[String]) -> Vec<String> {
    let named = Vec::from_iter(named.iter().map(|path| OutputMatcher::new(path)));
    let is_model = |file: &String| is_model_file(file) || named.iter().any(|it| it.covers(file));
    if !run.written_files.iter().any(is_model) {
        return Vec::new();
    }

    let archives = run.unpacked.iter().filter(|files| !files.iter().any(is_model));
    let data: BTreeSet<&String> = archives.flatten().collect();
    let (data, others): (Vec<&String>, Vec<&String>) =
        run.written_files.iter().partition(|file| data.contains(file));
    let shared: BTreeSet<&str> = others.into_iter().flat_map(|file| prefixes(file)).collect();
    let paths = data.into_iter().filter_map(|file| prefixes(file).find(|it| !shared.contains(it)));
    let paths = BTreeSet::from_iter(paths).into_iter().take(UNPACKED_PATHS_MAX);
    let paths: Vec<String> = paths.map(str::to_owned).collect();
    run.written_files.retain(|file| !paths.iter().any(|path| is_within(file, path)));
    paths
}

/// Joins the parts of each model in `paths`, and returns the model to judge. `declared` has the name
/// and the path of each `--out`.
///
/// # Errors
/// Fails if `--model` names nothing, or if an evaluation needs a model and the run does not show it.
pub(super) fn choose(
    run: &ObservedRun,
    options: &ReleaseOptions,
    declared: &[(&str, &str)],
    paths: &mut Vec<String>,
) -> Result<Option<ModelSource>, InitError> {
    if !options.model_paths.is_empty() {
        return choose_named(run, &options.model_paths, declared, paths).map(Some);
    }

    let folders = group_by_folder(run, paths);
    let with_model = folders.iter().filter(|parts| parts.iter().any(|it| holds_model(run, it)));
    let mut candidates = Vec::from_iter(with_model.map(|parts| join(run, parts, paths)));
    if let Some((_, path)) = declared.iter().find(|(name, _)| *name == "model") {
        return Ok(Some(ModelSource::Path((*path).to_owned())));
    }
    // Existing code loads files, so those come before a copy in MLflow.
    if candidates.len() > 1 {
        candidates.retain(|path| file_name(path) != MLFLOW_STORE);
    }
    match (candidates.as_slice(), Vec::from_iter(&run.logged_models).as_slice()) {
        ([path], _) => return Ok(Some(ModelSource::Path(path.clone()))),
        ([], [name]) if declared.is_empty() => {
            return Ok(Some(ModelSource::Logged((*name).clone())));
        }
        _ if options.test_data.is_none() => return Ok(None),
        _ => {}
    }

    if candidates.is_empty() {
        candidates.extend(folders.iter().map(|parts| join(run, parts, paths)));
        candidates.extend(declared.iter().map(|(_, path)| (*path).to_owned()));
        candidates.extend(run.logged_models.iter().cloned());
    }
    match candidates.as_slice() {
        [path] => Ok(Some(ModelSource::Path(path.clone()))),
        [] => Err(InitError::new(
            format!("{} left no model in its directory", run.name),
            "make the command save its model there, and start from a new run",
        )),
        several => Err(InitError::new(
            format!(
                "cannot tell which output of {} is the model: {}",
                run.name,
                summarize(&Vec::from_iter(several.iter().map(String::as_str)))
            ),
            "name it with --model PATH; repeat the flag if the model has several parts",
        )),
    }
}

/// Joins the outputs that have a file at one of the `names`.
fn choose_named(
    run: &ObservedRun,
    names: &[String],
    declared: &[(&str, &str)],
    paths: &mut Vec<String>,
) -> Result<ModelSource, InitError> {
    let mut parts = Vec::new();
    for name in names {
        let name = &crate::paths::normalize(name);
        let named = OutputMatcher::new(name);
        let found = Vec::from_iter(
            paths.iter().filter(|path| files_at(run, path).any(|file| named.covers(file))),
        );
        if !found.is_empty() {
            parts.extend(found.into_iter().cloned());
            continue;
        }

        let declared_path =
            declared.iter().find(|(_, path)| crate::paths::normalize(path) == *name);
        return match (names, declared_path) {
            ([_], Some((_, path))) => Ok(ModelSource::Path((*path).to_owned())),
            ([_], None) if run.logged_models.contains(name) => {
                Ok(ModelSource::Logged(name.clone()))
            }
            (_, Some(_)) => Err(InitError::new(
                format!(
                    "`{name}` was an --out of {}, so it cannot be joined with other parts",
                    run.name
                ),
                "start from a new run without --out",
            )),
            (_, None) => {
                let known = paths.iter().map(String::as_str).chain(declared.iter().map(|it| it.1));
                let known =
                    Vec::from_iter(known.chain(run.logged_models.iter().map(String::as_str)));
                let remedy = match known.as_slice() {
                    [] => "make the command save its model in its directory".to_owned(),
                    known => {
                        format!("give --model a path that it wrote, such as {}", summarize(known))
                    }
                };
                Err(InitError::new(format!("{} wrote no model at `{name}`", run.name), remedy))
            }
        };
    }
    Ok(ModelSource::Path(join(run, &parts, paths)))
}

/// Groups the paths of files by their folder. A directory is a group of its own, unless it is in a
/// model's folder. Paths with nothing but plots and logs are in none.
fn group_by_folder(run: &ObservedRun, paths: &[String]) -> Vec<Vec<String>> {
    let is_report = |file: &str| REPORT_ENDINGS.iter().any(|ending| file.ends_with(ending));
    let models = run.written_files.iter().filter(|file| is_model_file(file) && file.contains('/'));
    let model_folders = BTreeSet::from_iter(models.map(|file| folder_of(file)));

    let mut groups = BTreeMap::<&str, Vec<String>>::new();
    for path in paths.iter().filter(|path| !files_at(run, path).all(is_report)) {
        let folder = match model_folders.iter().find(|it| is_within(path, it)) {
            Some(folder) if file_name(path) != MLFLOW_STORE => *folder,
            _ if is_directory(run, path) => path.as_str(),
            _ => folder_of(path),
        };
        groups.entry(folder).or_default().push(path.clone());
    }
    groups.into_values().collect()
}

/// Replaces `parts` in `paths` by one path or pattern, and returns it.
fn join(run: &ObservedRun, parts: &[String], paths: &mut Vec<String>) -> String {
    let mut parts = parts.to_vec();
    parts.sort();
    parts.dedup();
    if let [path] = parts.as_slice() {
        return path.clone();
    }

    let mut folder = parts.first().map_or("", |path| folder_of(path));
    while !folder.is_empty() && !parts.iter().all(|path| path.starts_with(&format!("{folder}/"))) {
        folder = folder_of(folder);
    }
    let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
    let names = Vec::from_iter(parts.iter().map(|path| path[prefix.len()..].replace(',', "?")));
    let exact = format!("{prefix}{{{}}}", names.join(","));

    // Only with a `*` does the stage start without an old model, which a later snapshot may have.
    let starred = format!("{exact}*");
    let needs_star = {
        let (narrow, wide) = (OutputMatcher::new(&exact), OutputMatcher::new(&starred));
        let mut files = run.code_files.iter().chain(&run.written_files);
        !clears_matches(&exact) && files.all(|file| narrow.covers(file) == wide.covers(file))
    };
    let pattern = if needs_star { starred } else { exact };

    paths.retain(|path| !parts.contains(path));
    paths.push(pattern.clone());
    pattern
}

/// Returns the directory to which the files of the output at `path` are relative.
pub(super) fn directory(run: &ObservedRun, path: &str) -> String {
    let is_file =
        run.written_files.iter().any(|file| file == path) || run.file_outputs.contains(path);
    let path = crate::paths::normalize(path);
    let folder = if is_file && !is_pattern(&path) { folder_of(&path) } else { literal_dir(&path) };
    crate::paths::normalize(folder)
}

/// Returns whether the output at `path` names single files of its directory, which also holds others.
pub(super) fn shares_folder(run: &ObservedRun, path: &str) -> bool {
    let dir = directory(run, path);
    dir != path && files_at(run, path).any(|file| crate::paths::normalize(folder_of(file)) == dir)
}

/// Returns whether a file at `path` is named like a model.
pub(super) fn holds_model(run: &ObservedRun, path: &str) -> bool {
    files_at(run, path).any(is_model_file)
}

/// Returns a gap if the code has, in another folder, a file that is named like a model that the run wrote.
pub(super) fn old_copy_gap(run: &ObservedRun) -> Option<String> {
    run.written_files.iter().filter(|file| is_model_file(file)).find_map(|model| {
        let is_copy = |file: &&String| file_name(file) == file_name(model) && !run.written_files.contains(*file);
        let copy = run.code_files.iter().find(is_copy)?;
        Some(format!(
            "training wrote `{model}`, and the code also has `{copy}`. If your code loads that copy, it gets an \
             old model: set `model-dir: {}`",
            crate::paths::normalize(folder_of(copy))
        ))
    })
}

/// Returns the snapshot's files that the run overwrote with something that a server might load.
pub(super) fn overwritten_files(run: &ObservedRun) -> impl Iterator<Item = &str> {
    let overwritten = run.written_files.iter().filter(|file| run.code_files.contains(*file));
    overwritten
        .map(String::as_str)
        .filter(|file| !REPORT_ENDINGS.iter().any(|it| file.ends_with(it)))
}

fn is_directory(run: &ObservedRun, path: &str) -> bool {
    let matcher = OutputMatcher::new(path);
    run.written_files.iter().any(|file| file.contains('/') && matcher.covers(folder_of(file)))
}

/// Returns the written files that the output at `path` keeps.
fn files_at<'a>(run: &'a ObservedRun, path: &'a str) -> impl Iterator<Item = &'a str> {
    let matcher = OutputMatcher::new(path);
    run.written_files.iter().map(String::as_str).filter(move |file| matcher.covers(file))
}
