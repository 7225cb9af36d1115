//! Generates the stages of the pipeline file, in order.

mod eval;
mod inputs;
mod metric;
mod model_dir;
mod release;
mod results;
mod sweep;
mod train;

use std::collections::BTreeSet;
use std::path::Path;

use super::{PLACEHOLDER_STAGE, yaml};
use crate::gap::PipelineGap;
use crate::options::ScriptOption;
use crate::python::PyValue;
use crate::repository::{CodeIndex, Repository, Script, within};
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
    /// The gaps that belong to no stage.
    pub(super) pipeline_gaps: Vec<PipelineGap>,
    pub(super) stage_gaps: Vec<PipelineGap>,
    /// The name of the stage that is being written.
    stage: &'static str,
    code: CodeIndex,
    /// Whether the gate was written, and not commented out.
    has_gate: bool,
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
        let scripts = repository.scripts().map(|script| script.path.clone()).collect();
        let data: Vec<&str> = repository.data.iter().map(|data| data.path.as_str()).collect();

        Self {
            pipeline_gaps: Vec::new(),
            stage_gaps: Vec::new(),
            stage: "",
            code: CodeIndex::new(root, &repository.files, &scripts, &data),
            has_gate: false,
            repository,
            name,
            root,
            params: Vec::new(),
            uploads: BTreeSet::new(),
            text: String::new(),
            notes: Vec::new(),
            model: None,
            file: None,
            made: Vec::new(),
            rows: ResultsFormat::Nothing,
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
        repository.undecided.iter().for_each(|message| self.pipeline_gap(message));
        let Some(train) = &repository.train else { return self.write_placeholder() };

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
                None => self.write_commented_eval(eval),
            }
        }

        match (&repository.serve, &self.model) {
            (Some(serve), Some(_)) => self.serve(serve),
            (Some(serve), None) => {
                self.pipeline_gap(&format!(
                    "no stage was generated for {}: it needs the model",
                    serve.path
                ));
            }
            (None, _) => {}
        }

        for (folder, files) in &repository.scattered {
            self.pipeline_gap(&format!(
                "{files} files in {folder} are not used as inputs because git tracks other files there: \
                 move them to their own directory"
            ));
        }
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    /// Records a gap of the current stage, and writes it as a comment indented by `indent` spaces.
    fn gap(&mut self, indent: usize, message: &str) {
        let gap = PipelineGap::new(Some(self.stage), message);
        self.text.push_str(&gap.comment(indent));
        self.stage_gaps.push(gap);
    }

    fn pipeline_gap(&mut self, message: &str) {
        self.pipeline_gaps.push(PipelineGap::new(None, message));
    }

    /// Writes `code:` for a stage that runs `script`, if that saves any reruns.
    fn write_code(&mut self, script: &Script, command: &str) {
        if let Some(patterns) = self.code.patterns(&BTreeSet::from([script.path.clone()]), command)
        {
            self.line(&format!("    {}", yaml::code(&patterns)));
        }
    }

    fn write_placeholder(&mut self) {
        if self.repository.undecided.is_empty() {
            self.pipeline_gap(
                "no training script was found: there is no train.py, and no command or make target named \
                 `train`; put your command in the stage `todo` and declare its outputs",
            );
        }

        self.text.push_str(PLACEHOLDER_STAGE);
        self.line("    # outputs: { model: { path: out, type: model } }");
        if self.repository.notebooks {
            self.notes.push(
                "notebooks are ignored; convert them with `jupyter nbconvert --to script`".into(),
            );
        }
    }

    /// Writes a `prepare` stage for missing data that `script` generates.
    fn prepare(&mut self, script: &Script) {
        self.stage = "prepare";
        let written_paths = self.written(script);
        let mut names = BTreeSet::new();
        for missing in &self.repository.absent {
            if written_paths.iter().any(|write| is_around(write, &missing.path)) {
                let name = yaml::allocate_unique_name(&missing.path, &mut names);
                self.made.push((name, missing.path.clone()));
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
        let mkdir_prefix = if folders.is_empty() {
            String::new()
        } else {
            format!("mkdir -p {} && ", folders.into_iter().collect::<Vec<_>>().join(" "))
        };
        let mut line = self.command(script, false);
        for option in script.options.iter().filter(|option| role(option, true) == OptionRole::Out) {
            if option.told
                && let Some(PyValue::Text(path)) = &option.default
            {
                line.give(script, option, path);
            }
        }
        let command = format!("{mkdir_prefix}{}", line.text(script));

        let outputs: Vec<String> = self
            .made
            .iter()
            .map(|(name, path)| format!("{name}: {{ path: {} }}", yaml::text(path)))
            .collect();
        self.line(
            "  # Generates the missing data. Runs again only when its code, inputs or parameters change.",
        );
        self.line("  prepare:");
        self.line(&format!("    run: {}", yaml::command(&command)));
        // The stage's own outputs must not become its inputs.
        let prepared_outputs = std::mem::take(&mut self.made);
        self.inputs(script);
        self.made = prepared_outputs;
        self.write_code(script, &command);
        self.line(&format!("    outputs: {{ {} }}\n", outputs.join(", ")));
    }

    /// Writes the evaluation and the gate commented out, because they would fail while the model's
    /// location is unknown.
    fn write_commented_eval(&mut self, script: &Script) {
        self.stage = "eval";
        self.line("");
        self.gap(
            2,
            &format!(
                "{} needs the model: declare its path under `outputs:` of `train`, check how the command \
                 receives it, then uncomment the stage `eval`",
                script.path
            ),
        );

        let block_start = self.text.len();
        self.commented = true;
        self.eval(script);
        self.gate();
        self.commented = false;
        let block = self.text.split_off(block_start);
        self.text.push_str(&commented(block.trim_start_matches('\n')));
    }
}

/// Returns whether the paths are equal or either contains the other.
fn is_around(a: &str, b: &str) -> bool {
    within(a, b) || within(b, a)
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
    let comment_line = |line: &str| {
        if line.trim_start().starts_with('#') || line.is_empty() {
            format!("{line}\n")
        } else {
            format!("  # {}\n", line.strip_prefix("  ").unwrap_or(line))
        }
    };
    block.lines().map(comment_line).collect()
}
