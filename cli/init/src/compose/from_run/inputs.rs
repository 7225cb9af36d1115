//! Declares what a run read besides the files in git: data on its host, Hub models and ignored data.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::variable_suffix;
use runyard_text::looks_like_credentials;
use serde_json::{Map, Value, json};

use super::super::yaml;
use super::paths::{escape, file_name, prefixes};
use crate::job::Job;
use crate::observed::ObservedRun;
use crate::paths::{is_within, normalize};
use crate::release_options::{EVALUATION_SCRIPT_NAME, ReleaseOptions};
use crate::repository::Repository;

/// More paths are single files that a pattern ignores, and no datasets.
const DATASETS_MAX: usize = 8;
/// A Hub repository often has its weights in several of these formats.
const WEIGHT_EXTENSIONS: [&str; 10] =
    ["bin", "ckpt", "gguf", "h5", "msgpack", "onnx", "ot", "pth", "safetensors", "tflite"];

/// Adds the inputs to the training's `stage`. Each is where the run found its data.
pub(super) fn declare(
    run: &ObservedRun,
    options: &ReleaseOptions,
    stage: &mut Map<String, Value>,
    job: &mut Job,
) {
    let mut inputs = stage.get("inputs").and_then(Value::as_object).cloned().unwrap_or_default();
    let mut taken = BTreeSet::from_iter(inputs.keys().map(|name| variable_suffix(name)));
    for source in inputs.values_mut() {
        let dataset = uploaded_path(source).and_then(|path| options.datasets.get_key_value(&path));
        if let Some((path, name)) = dataset {
            *source = json!({ "from": format!("dataset://{name}"), "local": path });
        }
    }

    let tests = Vec::from_iter(test_paths(options));
    for (path, name) in &options.datasets {
        let mut files = run.code_files.iter().filter(|file| is_within(file, path));
        let is_opened = |file: &str| run.reads.files.as_ref().is_some_and(|it| it.contains(file));
        if files.any(|file| !tests.contains(&path.as_str()) || is_opened(file)) {
            let input = json!({ "from": format!("dataset://{name}"), "at": path, "local": path });
            inputs.insert(yaml::unique_name_from_path(path, &mut taken), input);
        }
    }
    for path in mounts(run) {
        let name = yaml::unique_name_from_path(path, &mut taken);
        inputs.insert(name, json!(format!("mount:{path}")));
    }
    inputs.extend(hub_models(run, &mut taken));

    if !run.reads.hub_models.is_empty() {
        job.notes.push(
            "the `hf://` inputs have the commits that the run loaded; a private or gated model needs \
             `runyard secrets set HF_TOKEN`"
                .into(),
        );
    }
    if !inputs.is_empty() {
        stage.insert("inputs".into(), inputs.into());
    }
}

/// Returns the host's paths that the run read and did not change.
pub(super) fn mounts(run: &ObservedRun) -> impl Iterator<Item = &str> {
    run.reads.host.iter().filter(|(_, it)| it.is_some()).map(|(path, _)| path.as_str())
}

/// Returns an input for each Hub model that the run loaded, with a name that is not `taken`.
pub(super) fn hub_models(run: &ObservedRun, taken: &mut BTreeSet<String>) -> Map<String, Value> {
    let loaded = &run.reads.hub_extensions;
    // All weights are excluded first, because the run does not show which other formats exist.
    let weights = format!("!*.{{{}}}", WEIGHT_EXTENSIONS.join(","));
    let used = format!("*.{{{}}}", Vec::from_iter(loaded.iter().map(|it| escape(it))).join(","));
    let inputs = run.reads.hub_models.iter().map(|(repository, commit)| {
        let mut input = json!(format!("hf://{repository}@{commit}"));
        if WEIGHT_EXTENSIONS.iter().any(|it| loaded.contains(*it)) {
            input = json!({ "from": input, "include": ["*", weights, used] });
        }
        (yaml::unique_name_from_path(repository, taken), input)
    });
    inputs.collect()
}

/// Returns a dataset's name for each path of [`data_outside_git`], unless datasets cannot replace them.
pub(crate) fn propose_datasets(
    run: &ObservedRun,
    options: &ReleaseOptions,
    repository: &Repository,
    pipeline: &str,
) -> BTreeMap<String, String> {
    let paths = data_outside_git(run, options, repository);
    if paths.len() > DATASETS_MAX {
        return BTreeMap::new();
    }
    let mut taken = BTreeSet::new();
    let named = paths.into_iter().map(|path| {
        let name = yaml::identifier(&format!("{pipeline}-{path}").replace('.', "-"), "data");
        (path, yaml::claim_unique_name(&name, &mut taken))
    });
    named.collect()
}

/// Returns the paths that the pipeline gets from this host, and that a triggered run would lack.
pub(super) fn data_outside_git(
    run: &ObservedRun,
    options: &ReleaseOptions,
    repository: &Repository,
) -> BTreeSet<String> {
    let inputs = run.submission.stage.get("inputs").and_then(Value::as_object);
    let uploads = inputs.into_iter().flat_map(Map::values).filter_map(uploaded_path);
    let mut paths = BTreeSet::from_iter(uploads.filter(|it| !repository.snapshot_contains(it)));
    let tests = options.test_data.iter().chain(&options.holdout_data);
    let written = Vec::from_iter(test_paths(options).filter(|path| run.wrote_test_data(path)));
    let is_written = |path: &str| written.contains(&path);
    paths.extend(tests.flat_map(|it| &it.ignored_paths).filter(|it| !is_written(it)).cloned());

    // `.runyardignore` can include what git ignores. Caches and hidden files are no data, but a
    // triggered run must not start without the included `.env`.
    let ignored = repository.git_ignored.iter().map(|path| path.trim_end_matches('/'));
    let ignored = BTreeSet::from_iter(ignored.filter(|path| {
        let name = file_name(path);
        let is_generated = name.starts_with("runyard-") || name == EVALUATION_SCRIPT_NAME;
        let is_hidden = name.starts_with('.') && !looks_like_credentials(name);
        !is_hidden && name != "__pycache__" && !is_generated
    }));
    // A test's data is a path of its own, so that the training's data does not contain it.
    let tests = Vec::from_iter(test_paths(options));
    let results = BTreeSet::from_iter(run.written_files.iter().map(String::as_str));
    // An earlier `init` may have taken the run's data out of the snapshot.
    let files = repository.files.paths().chain(run.code_files.iter().map(String::as_str));
    for file in files.filter(|file| !results.contains(file)) {
        let mut own = prefixes(file).skip_while(|it| !ignored.contains(it)).peekable();
        if own.peek().is_some() {
            let test = tests.iter().copied().find(|it| is_within(file, it) && !is_written(it));
            let path =
                test.or_else(|| own.find(|it| !tests.iter().any(|test| is_within(test, it))));
            paths.extend(path.map(str::to_owned));
        }
    }
    paths
}

fn test_paths(options: &ReleaseOptions) -> impl Iterator<Item = &str> {
    let tests = options.test_data.iter().chain(&options.holdout_data);
    tests.flat_map(|data| &data.paths).map(String::as_str)
}

fn uploaded_path(source: &Value) -> Option<String> {
    source.as_str()?.strip_prefix("file:").map(normalize)
}
