//! Names the outputs that keep the files which a run wrote.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_pipeline::output_path::{OutputMatcher, literal_dir, path_in_folder};
use runyard_pipeline::variable_suffix;
use runyard_text::numbered_checkpoint;
use serde_json::{Map, Value, json};

use super::super::yaml;
use super::checkpoints;
use super::model::{self, ModelSource};
use super::paths::{self, summarize};
use crate::error::InitError;
use crate::job::Job;
use crate::observed::ObservedRun;
use crate::paths::is_within;
use crate::release_options::ReleaseOptions;

pub(super) struct DeclaredOutputs {
    pub(super) outputs: Map<String, Value>,
    /// Shell code that restores the directories which the outputs take from the snapshot, if any.
    pub(super) mkdir_line: String,
    /// The assumptions that rest only on file names.
    pub(super) guesses: Vec<String>,
    pub(super) model: Option<ModelOutput>,
    /// Says which output is judged.
    pub(super) model_note: Option<String>,
    /// The paths of the test data that the run wrote, each with the name of its output.
    pub(super) test_outputs: Vec<(String, String)>,
}

/// The output that is judged and deployed.
pub(super) struct ModelOutput {
    pub(super) output: String,
    /// The directory in which training saved its files. `None` for a model in MLflow.
    pub(super) dir: Option<String>,
}

/// Returns the outputs, with those of its `--out` flags that the run confirmed.
///
/// # Errors
/// Fails if `options` ask for an evaluation, and the model or the test data cannot be given to it.
pub(super) fn declare(
    run: &ObservedRun,
    options: &ReleaseOptions,
    job: &mut Job,
) -> Result<DeclaredOutputs, InitError> {
    let named = Vec::from_iter(options.model_paths.iter().map(|it| crate::paths::normalize(it)));
    let checkpoints = checkpoints::unneeded(run, &named);
    if !checkpoints.is_empty() {
        let names = summarize(&Vec::from_iter(checkpoints.iter().copied()));
        job.notes.push(format!("numbered checkpoints are not kept: {names}"));
    }
    let (observed, mut run) = (run, run.clone());
    run.written_files
        .retain(|it| numbered_checkpoint(it).is_none_or(|it| !checkpoints.contains(it)));
    run.written_files = model::files_for_outputs(&run, &named);
    let data = model::remove_unpacked_data(&mut run, &named);
    let run = &run;
    if !data.is_empty() {
        let names = summarize(&Vec::from_iter(data.iter().map(String::as_str)));
        job.notes.push(format!(
            "the model is without the unpacked {names}; if it needs them, name its folder with --model"
        ));
    }
    let data = Vec::from_iter(data.iter().map(|it| (it, paths::without_dates(run, job, it))));

    let confirmed = confirmed_outputs(run, job);
    let declared =
        confirmed.iter().filter_map(|(name, it)| Some((name.as_str(), it["path"].as_str()?)));
    let declared = Vec::from_iter(declared);
    let test_paths = written_test_data(observed, options, &declared)?;
    let tests = Vec::from_iter(test_paths.iter().map(|path| test_output(observed, path)));

    let reserved =
        Vec::from_iter(declared.iter().map(|(_, path)| *path).chain(test_paths.iter().copied()));
    let mut paths = paths::choose(run, &reserved, &named, job);
    let chosen = model::choose(run, options, &declared, &mut paths)?;
    let all_paths = (declared.iter().map(|(_, path)| *path))
        .chain(tests.iter().filter_map(Value::as_str))
        .chain(paths.iter().map(String::as_str));
    let mkdir_line = paths::restore_directories(
        observed,
        &Vec::from_iter(all_paths.map(OutputMatcher::new)),
        &declared,
        job,
    );

    let mut outputs = confirmed.clone();
    let taken = outputs.keys().map(String::as_str).chain(["results"]);
    let mut taken = BTreeSet::from_iter(taken.map(variable_suffix));
    let mut add = |name: &str, mut output: Value| {
        let path = output.as_str().or(output["path"].as_str()).unwrap_or_default().to_owned();
        let mut excluded = checkpoints::exclusions(&path, &checkpoints);
        if !path.is_empty() && (name == "model" || output.get("type").is_some()) {
            let (matcher, dir) = (OutputMatcher::new(&path), model::directory(run, &path));
            for (data, pattern) in &data {
                let is_beside =
                    output["with-folder"] == true && path_in_folder(&dir, data).is_some();
                if is_beside || matcher.covers(data) {
                    let inner = pattern.strip_prefix(&format!("{dir}/")).unwrap_or(pattern);
                    excluded.insert(format!("/{inner}"));
                }
            }
        }
        if !excluded.is_empty() {
            output = if output.is_object() { output } else { json!({ "path": path }) };
            output["exclude"] = json!(excluded);
        }
        let name = yaml::claim_unique_name(name, &mut taken);
        outputs.insert(name.clone(), output);
        name
    };

    let model = chosen.as_ref().map(|source| match source {
        ModelSource::Logged(name) => {
            ModelOutput { output: add("model", json!({ "logged-model": name })), dir: None }
        }
        ModelSource::Path(path) => {
            let name =
                declared.iter().find(|(_, it)| it == path).map(|(name, _)| (*name).to_owned());
            let (dir, mut keys) = (model::directory(run, path), json!({ "path": path }));
            // Files that `--model` names are all of the model.
            if model::shares_folder(run, path) && (named.is_empty() || named.contains(&dir)) {
                keys["with-folder"] = json!(true);
            }
            ModelOutput { output: name.unwrap_or_else(|| add("model", keys)), dir: Some(dir) }
        }
    });
    let tests = test_paths.iter().zip(tests);
    let test_outputs = tests.map(|(path, it)| ((*path).to_owned(), add("test", it))).collect();

    let mut guesses = Vec::new();
    for path in &paths {
        let is_chosen = chosen == Some(ModelSource::Path(path.clone()));
        let is_model = is_chosen || model::holds_model(run, path);
        if is_model && options.model_paths.is_empty() {
            guesses.push(format!("`{path}` holds a model"));
        }
        if path.trim_end_matches("}*").contains('*') {
            guesses.push(format!("the numbers in `{path}` may change"));
        }
        if !is_chosen {
            let output =
                if is_model { json!({ "path": path, "type": "model" }) } else { json!(path) };
            add(&name_for(path), output);
        }
    }
    for name in
        run.logged_models.iter().filter(|it| chosen != Some(ModelSource::Logged((*it).clone())))
    {
        add(&yaml::identifier(name, "logged"), json!({ "logged-model": name }));
    }
    if let Some(ModelOutput { output, dir: Some(_) }) = &model
        && let Some(Value::Object(keys)) = outputs.get_mut(output)
    {
        keys.insert("type".into(), json!("model"));
    }

    let model_note = match (&options.test_data, &chosen) {
        (Some(_), Some(source)) => {
            Some(describe_model(run, source, named.is_empty(), &test_paths, job))
        }
        _ => None,
    };
    if outputs.is_empty() && run.gaps.is_empty() {
        job.todos.push(
            "the run left no file in its directory, so nothing is kept: make the command save its \
             model there, and add `outputs: { model: PATH }`"
                .into(),
        );
    }
    Ok(DeclaredOutputs { outputs, mkdir_line, guesses, model, model_note, test_outputs })
}

/// Returns the outputs of the run's `--out` flags, without those that it did not use.
fn confirmed_outputs(run: &ObservedRun, job: &mut Job) -> Map<String, Value> {
    let declared = run.submission.stage.get("outputs").and_then(Value::as_object);
    let mut outputs = declared.cloned().unwrap_or_default();
    outputs.retain(|name, _| {
        let is_wrong = !run.filled_outputs.contains(name) && !run.written_files.is_empty();
        job.notes.extend(is_wrong.then(|| format!("the run wrote nothing to its `--out {name}`")));
        !is_wrong
    });
    outputs
}

/// Returns the paths of the test data that the run wrote. The evaluation must then get each training's
/// own files: a fixed copy could have examples that a later split trains on.
fn written_test_data<'a>(
    run: &ObservedRun,
    options: &'a ReleaseOptions,
    declared: &[(&str, &str)],
) -> Result<Vec<&'a str>, InitError> {
    let mut written = Vec::new();
    let tests = options.test_data.iter().chain(&options.holdout_data);
    for path in tests.flat_map(|data| &data.paths) {
        let covers =
            |output: &str| OutputMatcher::new(&crate::paths::normalize(output)).covers(path);
        if let Some((name, _)) = declared.iter().find(|(_, output)| covers(output)) {
            return Err(InitError::new(
                format!("the test data `{path}` is inside `--out {name}` of {}", run.name),
                "start from a new run without --out",
            ));
        }
        if !run.wrote_test_data(path) || written.contains(&path.as_str()) {
            continue;
        }
        if options.serve.is_none() {
            return Err(InitError::new(
                format!(
                    "{} wrote the test data `{path}`, so it may not suit the champion's code",
                    run.name
                ),
                "add --serve, or name fixed raw examples that training never uses",
            ));
        }
        written.push(path.as_str());
    }
    Ok(written)
}

/// Returns the output for test data that the run wrote at `path`. It leaves the snapshot's other files
/// there to the training, such as the archive that it unpacks.
fn test_output(run: &ObservedRun, path: &str) -> Value {
    let written = run.written_files.iter().filter(|file| is_within(file, path));
    let written = BTreeSet::from_iter(written.map(String::as_str));
    let is_shared =
        run.code_files.iter().any(|it| is_within(it, path) && !written.contains(it.as_str()));
    match written.iter().find_map(|file| path_in_folder(path, file)?.split('/').next()) {
        Some(first) if is_shared => {
            let [folder, first] = [path, first].map(paths::escape);
            let pattern = format!("{folder}/{{{}}}", first.replace(',', "?"));
            json!({ "path": pattern, "with-folder": true })
        }
        _ => json!(paths::escape(path)),
    }
}

/// Returns the note on which output is judged. Adds a gap where later stages could read an old file.
fn describe_model(
    run: &ObservedRun,
    source: &ModelSource,
    is_inferred: bool,
    test_paths: &[&str],
    job: &mut Job,
) -> String {
    let (path, note) = match source {
        ModelSource::Path(path) => {
            let remedy = if is_inferred { "; --model names another, or more parts" } else { "" };
            (path.as_str(), format!("the model is `{path}`{remedy}"))
        }
        ModelSource::Logged(name) => {
            let note = format!(
                "the model is `{name}` from MLflow: a server finds it in $RUNYARD_MODEL, and an \
                 evaluation in $RUNYARD_INPUT_MODEL"
            );
            ("", note)
        }
    };

    let model = OutputMatcher::new(path);
    let is_test_data = |file: &str| test_paths.iter().any(|path| Path::new(file).starts_with(path));
    let stale = model::overwritten_files(run).filter(|it| !model.covers(it) && !is_test_data(it));
    let stale = Vec::from_iter(stale);
    if !stale.is_empty() {
        job.todos.push(format!(
            "training writes {} outside the model, so the server and the evaluation get the old version \
             from your repository: if they read it, repeat `init` with a further --model for it",
            summarize(&stale)
        ));
    }
    job.todos.extend(model::old_copy_gap(run));
    if let Some(path) = test_paths.first() {
        job.todos.push(format!(
            "the test data `{path}` comes from the training. That is fine if it always has the same \
             examples; if the training draws them at random, choose them by ID or time instead"
        ));
    }
    note
}

/// Derives an output's name from its path.
fn name_for(path: &str) -> String {
    let parts = paths::file_name(path).replace("[0-9]", "");
    let mut words = parts.split(['.', '*', '{', ',']).chain([literal_dir(path)]);
    let word = words.find(|word| word.contains(char::is_alphabetic)).unwrap_or_default();
    yaml::identifier(word, "files")
}
