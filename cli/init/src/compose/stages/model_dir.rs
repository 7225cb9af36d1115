//! Infers where the training script writes its model, and adapts the command so that the model ends
//! up in one directory.

use super::{DEFAULT_MODEL_DIR, PipelineComposer, last_component, looks_like_file};
use crate::options::ScriptOption;
use crate::paths::{is_plain_relative, normalize};
use crate::python::{PyValue, calls};
use crate::repository::{MODEL_EXTENSIONS, Script};
use crate::role::{OptionRole, WRITES_MODEL, role};

/// Where a script writes its model.
#[derive(Debug, Default)]
pub(super) struct ModelLocation {
    /// The model directory, if known.
    pub(super) folder: Option<String>,
    /// The file name in that directory, if the model is a single file with a known name.
    pub(super) file: Option<String>,
    /// The option that sets the location, and the value to pass.
    pub(super) argument: Option<(ScriptOption, String)>,
    /// Shell text to put before the command.
    pub(super) command_prefix: String,
    /// Shell text to put after the command.
    pub(super) command_suffix: String,
    /// The file that the suffix moves into the directory.
    pub(super) moved_file: Option<String>,
    /// The file or directory that the suffix moves.
    pub(super) moved_path: Option<String>,
}

impl ModelLocation {
    /// Returns a location whose directory is created before the script runs. Git does not track
    /// empty directories, and the script may not create it.
    fn with_mkdir(folder: &str, file: Option<&str>) -> Self {
        let before = format!("mkdir -p {folder} && ");
        Self {
            folder: Some(folder.into()),
            file: file.map(str::to_owned),
            command_prefix: before,
            ..Self::default()
        }
    }

    /// Returns the location of a model at a path that the script decides. A file without a directory is
    /// moved into one.
    pub(super) fn at(path: &str) -> Self {
        let path = normalize(path);
        match (looks_like_file(&path) && path != ".", path.rsplit_once('/')) {
            (true, Some((folder, name))) => Self::with_mkdir(folder, Some(name)),
            (true, None) => Self::moved(&path),
            (false, _) => Self::with_mkdir(&path, None),
        }
    }

    fn moved(path: &str) -> Self {
        Self {
            folder: Some(DEFAULT_MODEL_DIR.into()),
            file: looks_like_file(path).then(|| path.to_owned()),
            moved_path: Some(path.to_owned()),
            moved_file: looks_like_file(path).then(|| path.to_owned()),
            command_suffix: format!(
                " && mkdir -p {DEFAULT_MODEL_DIR} && mv {path} {DEFAULT_MODEL_DIR}/"
            ),
            ..Self::default()
        }
    }

    pub(super) fn with_argument(mut self, option: &ScriptOption, value: String) -> Self {
        self.argument = Some((option.clone(), value));
        self
    }
}

impl PipelineComposer<'_> {
    /// Infers the model's location. Tries an output option, the paths that the script writes, and
    /// those in its configuration.
    pub(super) fn infer_model_location(&self, script: &Script) -> ModelLocation {
        let uses_hydra = script.source_contains("hydra.main");
        if uses_hydra && script.source_contains("HydraConfig") {
            return ModelLocation {
                command_suffix: format!(" hydra.run.dir={DEFAULT_MODEL_DIR}"),
                folder: Some(DEFAULT_MODEL_DIR.into()),
                ..ModelLocation::default()
            };
        }

        let mut location = match script
            .options
            .iter()
            .find(|option| role(option, WRITES_MODEL) == OptionRole::Output)
        {
            Some(option) => location_from_option(script, option),
            None => self.infer_model_location_from_paths(script),
        };
        if uses_hydra {
            // Otherwise Hydra may change into a timestamped directory, and the output would go
            // there.
            location.command_suffix = format!(" hydra.run.dir=.{}", location.command_suffix);
        }
        location
    }

    pub(super) fn infer_model_location_from_paths(&self, script: &Script) -> ModelLocation {
        let is_model = |path: &&String| {
            path.rsplit_once('.')
                .is_some_and(|(_, extension)| MODEL_EXTENSIONS.contains(&extension))
        };
        let is_not_report = |path: &&String| {
            !["json", "csv", "txt", "png", "log", "md", "html"]
                .iter()
                .any(|extension| path.ends_with(&format!(".{extension}")))
        };

        let direct_write = script
            .writes
            .iter()
            .find(is_model)
            .or_else(|| script.writes.iter().find(is_not_report));
        if let Some(path) = direct_write {
            return match path.rsplit_once('/') {
                Some((folder, name)) => {
                    ModelLocation::with_mkdir(folder, looks_like_file(path).then_some(name))
                }
                None if path == "." || path == DEFAULT_MODEL_DIR => ModelLocation::at(path),
                None => ModelLocation::moved(path),
            };
        }

        let configured = || script.configured_writes.iter();
        let path = configured().find(is_model).or_else(|| configured().find(is_not_report));
        path.map(|path| ModelLocation::at(path)).unwrap_or_default()
    }

    /// Returns all paths that a script writes, whether hard-coded or as option defaults.
    pub(super) fn written_paths(&self, script: &Script) -> Vec<String> {
        let options = script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(path)) if role(option, WRITES_MODEL) == OptionRole::Output => {
                Some(path.clone())
            }
            // The positional arguments of a data preparation script are often an input path and an
            // output path.
            Some(PyValue::Text(path))
                if option.flag.is_empty() && self.current_stage == "prepare" =>
            {
                Some(path.clone())
            }
            _ => None,
        });

        let paths = options.chain(script.writes.iter().chain(&script.indirect_writes).cloned());
        paths.map(|path| path.trim_start_matches("./").trim_end_matches('/').to_owned()).collect()
    }
}

fn location_from_option(script: &Script, option: &ScriptOption) -> ModelLocation {
    let default = match &option.default {
        Some(PyValue::Text(path)) => path.trim_start_matches("./").trim_end_matches('/'),
        _ => "",
    };
    let has_usable_default = is_plain_relative(default) && default != ".";
    let wants_file = takes_file(script, option)
        || option.name.contains("file")
        || option.help.to_ascii_lowercase().contains(" file");

    if has_usable_default && (looks_like_file(default) || wants_file) {
        let (folder, name) = default.rsplit_once('/').unwrap_or((DEFAULT_MODEL_DIR, default));
        return ModelLocation::with_mkdir(folder, Some(name))
            .with_argument(option, format!("{folder}/{name}"));
    }
    if has_usable_default {
        return ModelLocation { folder: Some(default.into()), ..ModelLocation::default() }
            .with_argument(option, default.to_owned());
    }
    if wants_file {
        let name = format!("model{}", model_extension(script));
        return ModelLocation::with_mkdir(DEFAULT_MODEL_DIR, Some(&name))
            .with_argument(option, format!("{DEFAULT_MODEL_DIR}/{name}"));
    }
    ModelLocation::with_mkdir(DEFAULT_MODEL_DIR, None)
        .with_argument(option, DEFAULT_MODEL_DIR.into())
}

/// Returns whether the script uses the option's value directly as a file path, as in
/// `open(args.out, "wb")`.
fn takes_file(script: &Script, option: &ScriptOption) -> bool {
    let variable = option.name.replace('-', "_");
    let is_option_value = |value: &PyValue| match value {
        PyValue::Code(code) => last_component(&code.replace('.', "/")) == variable,
        _ => false,
    };
    calls(&script.text).iter().any(|call| match call.method() {
        "open" | "dump" | "to_csv" | "to_parquet" | "savez" => {
            call.positional.iter().any(is_option_value)
        }
        "save" => call.name.contains("torch") && call.positional.iter().any(is_option_value),
        _ => false,
    })
}

/// Returns the usual model file extension for the library that the script uses.
fn model_extension(script: &Script) -> &'static str {
    let extensions =
        [("joblib", ".joblib"), ("torch", ".pt"), ("keras", ".keras"), ("pickle", ".pkl")];
    extensions
        .iter()
        .find(|(library, _)| script.source_contains(library))
        .map_or("", |(_, extension)| extension)
}
