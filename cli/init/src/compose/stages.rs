//! Generates the stages of the pipeline file, in order.

mod eval;
mod inputs;
mod metric;
mod model_dir;
mod release;
mod results;

use std::collections::BTreeSet;
use std::path::Path;

use super::yaml;
use crate::options::ScriptOption;
use crate::python::PyValue;
use crate::repository::{Repository, Script, within};
use crate::role::{OptionRole, role};

/// Accumulates the generated stages, parameters and notes.
pub(super) struct PipelineComposer<'a> {
    repository: &'a Repository,
    name: &'a str,
    root: &'a Path,
    params: Vec<ScriptOption>,
    /// The paths of the `file:` inputs.
    uploads: BTreeSet<String>,
    text: String,
    notes: Vec<String>,
    /// The directory that training writes the model to, if known.
    model: Option<String>,
    /// The model's file name in that directory, if the model is a single file with a known name.
    file: Option<String>,
    /// The outputs of the `prepare` stage, as names and paths.
    made: Vec<(String, String)>,
    /// The kind of results that the evaluation writes.
    rows: ResultsFormat,
    /// Whether the current stage is being written commented out.
    commented: bool,
}

/// The output directory for a model that has no directory of its own.
const OUT: &str = "out";

/// The kind of results that an evaluation script writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResultsFormat {
    /// One row per example.
    Examples,
    /// Flat metrics only.
    Flat,
    Nothing,
}

impl<'a> PipelineComposer<'a> {
    pub(super) fn new(repository: &'a Repository, name: &'a str, root: &'a Path) -> Self {
        let (params, text, notes) = (Vec::new(), String::new(), Vec::new());
        let (model, file, made, rows) = (None, None, Vec::new(), ResultsFormat::Nothing);
        Self {
            repository,
            name,
            root,
            params,
            uploads: BTreeSet::new(),
            text,
            notes,
            model,
            file,
            made,
            rows,
            commented: false,
        }
    }
    pub(super) fn params(&self) -> &[ScriptOption] {
        &self.params
    }
    pub(super) fn uploads(&self) -> &BTreeSet<String> {
        &self.uploads
    }
    pub(super) fn text(&self) -> String {
        self.text.trim_start_matches('\n').to_owned()
    }
    pub(super) fn notes(self) -> Vec<String> {
        self.notes
    }

    /// Writes all stages.
    pub(super) fn all(&mut self) {
        let repository = self.repository;
        let Some(train) = &repository.train else { return self.hello() };
        if let Some(prepare) = &repository.prepare {
            self.prepare(prepare);
        }
        self.train(train);
        if let Some(eval) = &repository.eval {
            match self.model {
                Some(_) => {
                    self.eval(eval);
                    self.gate();
                }
                None => self.unfinished(train, eval),
            }
        }
        match (&repository.serve, &self.model) {
            (Some(serve), Some(_)) => self.serve(serve),
            (Some(serve), None) => {
                self.notes
                    .push(format!("no stage was generated for {}: it needs the model", serve.path));
            }
            (None, _) => {}
        }
        for (folder, files) in &repository.scattered {
            self.notes.push(format!(
                "{files} files in {folder} are not used as inputs because git tracks other files there: \
                 move them to their own directory"
            ));
        }
        for absent in &repository.absent {
            if !self.made.iter().any(|(_, path)| *path == absent.path) {
                self.notes.push(format!(
                    "`{}` does not exist, but {} reads it",
                    absent.path, absent.script
                ));
            }
        }
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    fn hello(&mut self) {
        self.line("  # No training script was found: there is no train.py, and no command or make target named");
        self.line("  # `train`. Put your training command here and declare its outputs:");
        self.line("  #   run: python fit.py");
        self.line("  #   outputs: { model: { path: out, type: model } }");
        self.line("  hello:");
        self.line("    run: echo \"put your command here\"");
        self.notes.push("no training script found; edit the stage `hello`".into());
        if self.repository.notebooks {
            self.notes.push(
                "notebooks are ignored; convert them with `jupyter nbconvert --to script`".into(),
            );
        }
    }

    /// Writes a `prepare` stage for missing data that `script` generates.
    fn prepare(&mut self, script: &Script) {
        let written = self.written(script);
        let mut names = BTreeSet::new();
        for absent in &self.repository.absent {
            if written.iter().any(|write| is_around(write, &absent.path)) {
                let name = yaml::allocate_unique_name(&absent.path, &mut names);
                self.made.push((name, absent.path.clone()));
            }
        }
        if self.made.is_empty() {
            self.notes.push(format!(
                "no stage was generated for {}: add one with outputs if it should be part of each run",
                script.path
            ));
            return;
        }
        let folders: BTreeSet<&str> = self
            .made
            .iter()
            .filter_map(|(_, path)| path.rsplit_once('/'))
            .map(|(folder, _)| folder)
            .collect();
        let make = match folders.is_empty() {
            true => String::new(),
            false => format!("mkdir -p {} && ", folders.into_iter().collect::<Vec<_>>().join(" ")),
        };
        let mut line = self.command(script, false);
        for option in script.options.iter().filter(|option| role(option, true) == OptionRole::Out) {
            if let (Some(PyValue::Text(path)), true) = (&option.default, option.told) {
                line.give(script, option, path);
            }
        }
        let command = format!("{make}{}", line.text(script));
        let outputs: Vec<String> = self
            .made
            .iter()
            .map(|(name, path)| format!("{name}: {{ path: {} }}", yaml::text(path)))
            .collect();
        self.line(
            "  # Generates the missing data. Runs again only when its code, inputs or parameters change.",
        );
        self.line("  prepare:");
        self.line(&format!("    run: {}", quoted(&command)));
        // The stage's own outputs must not become its inputs.
        let made = std::mem::take(&mut self.made);
        self.inputs(script);
        self.made = made;
        self.line(&format!("    outputs: {{ {} }}\n", outputs.join(", ")));
    }

    fn train(&mut self, script: &Script) {
        let place = self.place(script);
        let mut line = self.command(script, true);
        if let Some((option, value)) = &place.give {
            line.give(script, option, value);
        }
        let command = format!("{}{}{}", place.before, line.text(script), place.after);
        self.line("  train:");
        self.line(&format!("    run: {}", quoted(&command)));
        self.inputs(script);
        let gpu = if self.repository.environment.gpu { "gpu: 1, " } else { "" };
        // One CPU is what each `dev` agent offers on a two-core host. Memory is left unset, because
        // a low guess would kill the stage.
        self.line(&format!("    resources: {{ {gpu}cpu: 1 }}"));
        match &place.folder {
            Some(folder) => {
                self.line(&format!(
                    "    outputs: {{ model: {{ path: {}, type: model }} }}",
                    yaml::text(folder)
                ));
            }
            None => {
                self.line("    # Declare the outputs so that other stages can use them:");
                self.line("    # outputs: { model: { path: out, type: model } }");
                self.notes.push(format!(
                    "cannot determine where {} writes its model; declare it under `outputs:`",
                    script.path
                ));
            }
        }
        (self.model, self.file) = (place.folder, place.file);
    }

    /// Writes the evaluation and the gate commented out, because they would fail while the model's
    /// location is unknown.
    fn unfinished(&mut self, train: &Script, script: &Script) {
        self.line(&format!(
            "\n  # {} needs the model. Declare its path under `outputs:` above, then uncomment this.",
            script.path
        ));
        let before = self.text.len();
        self.commented = true;
        self.eval(script);
        self.gate();
        self.commented = false;
        let block = self.text.split_off(before);
        self.text.push_str(&commented(block.trim_start_matches('\n')));
        self.notes.push(format!(
            "the stage `eval` is commented out: cannot determine where {} writes the model",
            train.path
        ));
    }
}

/// Returns whether the paths are equal or either contains the other.
fn is_around(one: &str, other: &str) -> bool {
    within(one, other) || within(other, one)
}

/// Returns the last component of a path.
fn last(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

/// Guesses whether a path names a file, by a dot in its last component.
fn is_file(path: &str) -> bool {
    last(path).contains('.')
}

/// Comments out `block` so that removing `# ` restores it. Existing comments are unchanged.
fn commented(block: &str) -> String {
    let line = |line: &str| match line.trim_start().starts_with('#') || line.is_empty() {
        true => format!("{line}\n"),
        false => format!("  # {}\n", line.strip_prefix("  ").unwrap_or(line)),
    };
    block.lines().map(line).collect()
}

/// Formats a command as a YAML string: plain if possible, otherwise double-quoted.
fn quoted(command: &str) -> String {
    let plain =
        !command.contains(": ") && !command.contains(" #") && !command.contains(['\'', '{', '}']);
    match plain && !command.starts_with(['"', '&', '*', '!', '|', '>', '%', '@', '`']) {
        true => command.to_owned(),
        false => serde_json::Value::from(command).to_string(),
    }
}
