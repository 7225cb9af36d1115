//! Infers where the training script writes its model, and adapts the command so that the model ends
//! up in one directory.

use super::{OUT, PipelineComposer, is_file, last};
use crate::options::ScriptOption;
use crate::paths::is_relative;
use crate::python::{PyValue, calls};
use crate::repository::{MODEL_ENDINGS, Script};
use crate::role::{OptionRole, role};

/// Where a script writes its model.
#[derive(Debug, Default)]
pub(super) struct ModelLocation {
    /// The model directory, if known.
    pub(super) folder: Option<String>,
    /// The file name in that directory, if the model is a single file with a known name.
    pub(super) file: Option<String>,
    /// The option that sets the location, and the value to pass.
    pub(super) give: Option<(ScriptOption, String)>,
    /// Shell text to put before the command; `after` follows it.
    pub(super) before: String,
    pub(super) after: String,
}

impl ModelLocation {
    /// Returns a location whose directory is created before the script runs. Git does not track
    /// empty directories, and the script may not create it.
    fn made(folder: &str, file: Option<&str>) -> Self {
        let before = format!("mkdir -p {folder} && ");
        Self {
            folder: Some(folder.into()),
            file: file.map(str::to_owned),
            before,
            ..Self::default()
        }
    }

    fn given(mut self, option: &ScriptOption, value: String) -> Self {
        self.give = Some((option.clone(), value));
        self
    }
}

impl PipelineComposer<'_> {
    /// Infers the model's location. Tries an output option, the paths that the script writes, the
    /// paths in its modules and configuration, and finally the path that the evaluation reads.
    pub(super) fn place(&mut self, script: &Script) -> ModelLocation {
        let by_hydra = script.has("hydra.main");
        if by_hydra && script.has("HydraConfig") {
            return ModelLocation {
                after: format!(" hydra.run.dir={OUT}"),
                folder: Some(OUT.into()),
                ..ModelLocation::default()
            };
        }
        let mut place =
            match script.options.iter().find(|option| role(option, true) == OptionRole::Out) {
                Some(option) => by_option(script, option),
                None => self.infer_model_location_from_paths(script),
            };
        if by_hydra {
            // Otherwise Hydra may change into a timestamped directory, and the output would go
            // there.
            place.after = format!(" hydra.run.dir=.{}", place.after);
        }
        place
    }

    fn infer_model_location_from_paths(&mut self, script: &Script) -> ModelLocation {
        let is_model = |path: &&String| {
            path.rsplit_once('.').is_some_and(|(_, ending)| MODEL_ENDINGS.contains(&ending))
        };
        let other = |path: &&String| {
            !["json", "csv", "txt", "png", "log", "md", "html"]
                .iter()
                .any(|end| path.ends_with(&format!(".{end}")))
        };
        let written =
            script.writes.iter().find(is_model).or_else(|| script.writes.iter().find(other));
        if let Some(path) = written {
            return match path.rsplit_once('/') {
                Some((folder, name)) => ModelLocation::made(folder, is_file(path).then_some(name)),
                None => ModelLocation {
                    folder: Some(OUT.into()),
                    file: is_file(path).then(|| path.clone()),
                    after: format!(" && mkdir -p {OUT} && mv {path} {OUT}/"),
                    ..ModelLocation::default()
                },
            };
        }
        let lent =
            script.lent.iter().find(is_model).or_else(|| script.lent.iter().find(other)).cloned();
        let path = match lent {
            Some(path) => path,
            None => {
                let Some((path, eval)) = self.expected() else { return ModelLocation::default() };
                let name = &script.path;
                self.gap(4, &format!("check that {name} writes to `{path}`, which {eval} reads"));
                path
            }
        };
        let path = path.trim_end_matches('/');
        match (is_file(path), path.rsplit_once('/')) {
            (true, Some((folder, name))) => ModelLocation::made(folder, Some(name)),
            (true, None) => ModelLocation {
                folder: Some(OUT.into()),
                file: Some(path.to_owned()),
                after: format!(" && mkdir -p {OUT} && mv {path} {OUT}/"),
                ..ModelLocation::default()
            },
            (false, _) => ModelLocation::made(path, None),
        }
    }

    /// Returns the path from which the evaluation script reads the model by default, and that
    /// script's path.
    fn expected(&self) -> Option<(String, String)> {
        let eval = self.repository.eval.as_ref()?;
        let ends = |path: &&str| {
            path.rsplit_once('.').is_some_and(|(_, ending)| MODEL_ENDINGS.contains(&ending))
        };
        let default = eval.options.iter().find_map(|option| match &option.default {
            Some(PyValue::Text(path)) if role(option, false) == OptionRole::Model => {
                Some(path.as_str())
            }
            _ => None,
        });
        let read = || eval.reads.iter().map(String::as_str).find(ends);
        let path = default.or_else(read)?.trim_start_matches("./").trim_end_matches('/');
        // A path in the code snapshot was not written by this run. A bare name may identify a model
        // that is not a local file.
        let fits = is_relative(path)
            && (path.contains('/') || ends(&path))
            && !self.repository.snapshot_contains(path);
        fits.then(|| (path.to_owned(), eval.path.clone()))
    }

    /// Returns all paths that a script writes, whether hard-coded or as option defaults.
    pub(super) fn written(&self, script: &Script) -> Vec<String> {
        let options = script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(path)) if role(option, true) == OptionRole::Out => {
                Some(path.clone())
            }
            // The positional arguments of a data preparation script are often an input path and an
            // output path.
            Some(PyValue::Text(path)) if option.flag.is_empty() && self.stage == "prepare" => {
                Some(path.clone())
            }
            _ => None,
        });
        let all = options.chain(script.writes.iter().chain(&script.lent).cloned());
        all.map(|path| path.trim_start_matches("./").trim_end_matches('/').to_owned()).collect()
    }
}

fn by_option(script: &Script, option: &ScriptOption) -> ModelLocation {
    let default = match &option.default {
        Some(PyValue::Text(path)) => path.trim_start_matches("./").trim_end_matches('/'),
        _ => "",
    };
    let usable = is_relative(default) && default != ".";
    let wants_file = takes_file(script, option)
        || option.name.contains("file")
        || option.help.to_ascii_lowercase().contains(" file");
    if usable && (is_file(default) || wants_file) {
        let (folder, name) = default.rsplit_once('/').unwrap_or((OUT, default));
        return ModelLocation::made(folder, Some(name)).given(option, format!("{folder}/{name}"));
    }
    if usable {
        return ModelLocation { folder: Some(default.into()), ..ModelLocation::default() }
            .given(option, default.to_owned());
    }
    if wants_file {
        let name = format!("model{}", ending(script));
        return ModelLocation::made(OUT, Some(&name)).given(option, format!("{OUT}/{name}"));
    }
    ModelLocation::made(OUT, None).given(option, OUT.into())
}

/// Returns whether the script uses the option's value directly as a file path, as in
/// `open(args.out, "wb")`.
fn takes_file(script: &Script, option: &ScriptOption) -> bool {
    let variable = option.name.replace('-', "_");
    let is_it = |value: &PyValue| match value {
        PyValue::Code(code) => last(&code.replace('.', "/")) == variable,
        _ => false,
    };
    calls(&script.text).iter().any(|call| match call.method() {
        "open" | "dump" | "to_csv" | "to_parquet" | "savez" => call.positional.iter().any(is_it),
        "save" => call.name.contains("torch") && call.positional.iter().any(is_it),
        _ => false,
    })
}

/// Returns the usual model file extension for the library that the script uses.
fn ending(script: &Script) -> &'static str {
    let endings =
        [("joblib", ".joblib"), ("torch", ".pt"), ("keras", ".keras"), ("pickle", ".pkl")];
    endings.iter().find(|(library, _)| script.has(library)).map_or("", |(_, ending)| ending)
}
