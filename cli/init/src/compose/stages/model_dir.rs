//! Where a script writes its model, and what is done so that this is one folder.

use super::{OUT, PipelineComposer, is_file, last};
use crate::options::ScriptOption;
use crate::python::{PyValue, calls};
use crate::repository::{MODEL_ENDINGS, Script, is_relative};
use crate::role::{OptionRole, role};

/// The place of a model.
#[derive(Debug, Default)]
pub(super) struct ModelLocation {
    /// The folder; `None` where it is not known.
    pub(super) folder: Option<String>,
    /// The file in it, if it is one and its name is known.
    pub(super) file: Option<String>,
    /// The option that says it, and its value.
    pub(super) give: Option<(ScriptOption, String)>,
    /// What stands before and after the command.
    pub(super) before: String,
    pub(super) after: String,
}

impl ModelLocation {
    /// A folder that is there before the script begins: git keeps no empty ones, and a script may not make its own.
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
    /// By an option, by the paths that the script writes, by those that its modules and its configuration
    /// name, and at last by the path from which the evaluation reads.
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
                None => self.by_path(script),
            };
        if by_hydra {
            // Else it may go to a folder named by the time, and what it writes with it.
            place.after = format!(" hydra.run.dir=.{}", place.after);
        }
        place
    }

    fn by_path(&mut self, script: &Script) -> ModelLocation {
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
                self.notes.push(format!(
                    "{} is taken to write where {eval} reads: `{path}`",
                    script.path
                ));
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

    /// The place from which the evaluation reads a model by itself, and the script's path.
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
        // What git carries was not written by this run; a name without a place may be a model's of another kind.
        let fits = is_relative(path)
            && (path.contains('/') || ends(&path))
            && !self.repository.carries(path);
        fits.then(|| (path.to_owned(), eval.path.clone()))
    }

    /// All that a script writes: by itself, and by its options' defaults.
    pub(super) fn written(&self, script: &Script) -> Vec<String> {
        let options = script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(path)) if role(option, true) == OptionRole::Out => {
                Some(path.clone())
            }
            // The arguments of a script that makes data are often a place to read and one to write.
            Some(PyValue::Text(path)) if option.flag.is_empty() => Some(path.clone()),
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

/// Whether a script writes to the very path that an option says: `open(args.out, "wb")`.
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

/// The usual ending of the files that a script's library writes.
fn ending(script: &Script) -> &'static str {
    let endings =
        [("joblib", ".joblib"), ("torch", ".pt"), ("keras", ".keras"), ("pickle", ".pkl")];
    endings.iter().find(|(library, _)| script.has(library)).map_or("", |(_, ending)| ending)
}
