//! Generates the stages of the pipeline file, in order.

mod eval;
mod inputs;
mod job;
mod metric;
mod model_dir;
mod release;
mod results;
mod sweep;
mod switches;
mod train;

use std::collections::BTreeSet;
use std::path::Path;

use super::{PLACEHOLDER_STAGE, yaml};
use crate::gap::PipelineGap;
use crate::job::Job;
use crate::options::ScriptOption;
use crate::python::PyValue;
use crate::repository::{CodeIndex, Repository, Script, is_within};
use crate::role::{OptionRole, WRITES_MODEL, WRITES_NO_MODEL, role};

/// Accumulates the generated stages, parameters and notes.
pub(super) struct PipelineComposer<'a> {
    repository: &'a Repository,
    /// The pipeline's name.
    name: &'a str,
    root: &'a Path,
    params: Vec<ScriptOption>,
    pub(super) secrets: Vec<String>,
    /// The paths of the `file:` inputs.
    uploads: BTreeSet<String>,
    text: String,
    notes: Vec<String>,
    /// The keys that were only inferred, such as `train.outputs`.
    unconfirmed: Vec<String>,
    /// The gaps (`TODO` comments for the user) that belong to no stage.
    pub(super) pipeline_gaps: Vec<PipelineGap>,
    pub(super) stage_gaps: Vec<PipelineGap>,
    /// The name of the stage that is being written.
    current_stage: &'static str,
    code: CodeIndex,
    /// Whether the gate was written, and not commented out.
    has_gate: bool,
    /// The directory that training writes the model to, if known.
    model_folder: Option<String>,
    /// The model's file name in that directory, if the model is a single file with a known name.
    model_file: Option<String>,
    /// The outputs of the `prepare` stage, as names and paths.
    prepared_outputs: Vec<(String, String)>,
    /// The kind of results that the evaluation writes.
    results_format: ResultsFormat,
    /// Whether the current stage is being written commented out.
    is_commented_out: bool,
}

/// The indentation of a stage's name in the pipeline file.
const STAGE_INDENT: usize = 2;
/// The indentation of a stage's keys.
const KEY_INDENT: usize = 4;

/// How to replace inferences by what a run really does.
const OBSERVE_ADVICE: &str =
    "observe a run: `runyard run -- COMMAND`, then `runyard init --force --from-run RUN`";

/// The output directory for a model that has no directory of its own.
const DEFAULT_MODEL_DIR: &str = "out";

/// The kind of results that an evaluation script writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResultsFormat {
    /// One row per example.
    PerExample,
    /// Aggregate metrics only.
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
            current_stage: "",
            code: CodeIndex::new(root, &repository.files, &scripts, &data),
            has_gate: false,
            repository,
            name,
            root,
            params: Vec::new(),
            secrets: Vec::new(),
            uploads: BTreeSet::new(),
            text: String::new(),
            notes: Vec::new(),
            unconfirmed: Vec::new(),
            model_folder: None,
            model_file: None,
            prepared_outputs: Vec::new(),
            results_format: ResultsFormat::Nothing,
            is_commented_out: false,
        }
    }

    pub(super) fn params(&self) -> &[ScriptOption] {
        &self.params
    }

    pub(super) fn uploads(&self) -> &BTreeSet<String> {
        &self.uploads
    }

    pub(super) fn text(&self) -> String {
        let stages = self.text.trim_start_matches('\n');
        if self.unconfirmed.is_empty() {
            return stages.to_owned();
        }
        format!(
            "  # Keys marked as unconfirmed were inferred from source text, and may be wrong.\n  \
             # To be sure, {OBSERVE_ADVICE}.\n{stages}"
        )
    }

    pub(super) fn notes(mut self) -> Vec<String> {
        if !self.unconfirmed.is_empty() {
            self.notes.push(format!(
                "unconfirmed, because only inferred from source text: {}. To be sure, {OBSERVE_ADVICE}",
                self.unconfirmed.join(", ")
            ));
        }
        self.notes
    }

    /// Writes all stages.
    pub(super) fn write_stages(&mut self, job: Option<&Job>) {
        let repository = self.repository;
        repository.ambiguities.iter().for_each(|message| self.add_pipeline_todo(message));
        let Some(train) = &repository.train else { return self.write_placeholder() };

        // The job's parameters come first, so that a script of another stage cannot change their defaults.
        if let Some(job) = job {
            self.params.clone_from(&job.params);
            self.secrets.clone_from(&job.secrets);
        }
        if let Some(prepare) = &repository.prepare {
            self.write_prepare(prepare);
        }
        let train_command = self.write_train(train, job);
        if let Some(eval) = &repository.eval {
            match self.model_folder {
                Some(_) => {
                    self.write_eval(eval);
                    self.write_gate();
                }
                None => self.write_commented_eval(eval),
            }
        }

        match (&repository.serve, &self.model_folder) {
            (Some(serve), Some(_)) => self.write_serve(serve),
            (Some(serve), None) => {
                self.add_pipeline_todo(&format!(
                    "no stage was generated for {}: it needs the model",
                    serve.path
                ));
            }
            (None, _) => {}
        }

        if job.is_none() {
            self.pass_switches_with_args(train, &train_command);
        }

        for (folder, files) in &repository.partly_tracked_folders {
            self.add_pipeline_todo(&format!(
                "{files} files in {folder} are not used as inputs because git tracks other files there: \
                 move them to their own directory"
            ));
        }
    }

    fn write_line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    /// Records a gap of the current stage, and writes it as a comment indented by `indent` spaces.
    fn add_todo(&mut self, indent: usize, message: &str) {
        let gap = PipelineGap::new(Some(self.current_stage), message);
        self.text.push_str(&gap.todo_comment(indent));
        self.stage_gaps.push(gap);
    }

    fn add_pipeline_todo(&mut self, message: &str) {
        self.pipeline_gaps.push(PipelineGap::new(None, message));
    }

    /// Writes `code:` for a stage that runs `script`, if that saves any reruns.
    fn write_code_patterns(&mut self, script: &Script, command: &str) {
        if let Some(patterns) = self.code.patterns(&BTreeSet::from([script.path.clone()]), command)
        {
            self.write_line(&format!("    {}", yaml::code_line(&patterns)));
        }
    }

    /// Marks the `key` that is written next as an inference. Unlike a gap, it may need no action.
    fn mark_unconfirmed(&mut self, key: &str) {
        if !self.is_commented_out {
            self.write_line("    # Unconfirmed:");
            self.unconfirmed.push(format!("{}.{key}", self.current_stage));
        }
    }

    fn write_placeholder(&mut self) {
        self.add_pipeline_todo(
            "training is missing, because no single training script was found: name the command that you \
             run, as in `runyard init --force -- python train.py --lr 0.1`",
        );
        self.text.push_str(PLACEHOLDER_STAGE);

        let commands = self.repository.suggested_commands.iter();
        self.notes.extend(
            commands.map(|command| format!("a candidate: runyard init --force -- {command}")),
        );
    }

    /// Writes a `prepare` stage for missing data that `script` generates.
    fn write_prepare(&mut self, script: &Script) {
        self.current_stage = "prepare";
        let written_paths = self.written_paths(script);
        let mut names = BTreeSet::new();
        for missing in &self.repository.missing_data {
            if written_paths.iter().any(|write| paths_overlap(write, &missing.path)) {
                let name = yaml::unique_name_from_path(&missing.path, &mut names);
                self.prepared_outputs.push((name, missing.path.clone()));
            }
        }
        if self.prepared_outputs.is_empty() {
            self.notes.push(format!(
                "no stage was generated for {}: add one with outputs if it should be part of each run",
                script.path
            ));
            return;
        }

        let folders: BTreeSet<&str> = self
            .prepared_outputs
            .iter()
            .filter_map(|(_, path)| path.rsplit_once('/'))
            .map(|(folder, _)| folder)
            .collect();
        let mkdir_prefix = if folders.is_empty() {
            String::new()
        } else {
            format!("mkdir -p {} && ", folders.into_iter().collect::<Vec<_>>().join(" "))
        };
        let mut line = self.build_command(script, WRITES_NO_MODEL);
        // Classified as for training, an option such as `--model-dir` counts as an output too.
        for option in
            script.options.iter().filter(|option| role(option, WRITES_MODEL) == OptionRole::Output)
        {
            if option.is_default_from_invocation
                && let Some(PyValue::Text(path)) = &option.default
            {
                line.pass_option(script, option, path);
            }
        }
        let command = format!("{mkdir_prefix}{}", line.text(script));

        let outputs: Vec<String> = self
            .prepared_outputs
            .iter()
            .map(|(name, path)| format!("{name}: {{ path: {} }}", yaml::string(path)))
            .collect();
        self.write_line(
            "  # Generates the missing data. Runs again only when its code, inputs or parameters change.",
        );
        self.write_line("  prepare:");
        self.mark_unconfirmed("run");
        self.write_line(&format!("    run: {}", yaml::command(&command)));
        // The stage's own outputs must not become its inputs.
        let prepared_outputs = std::mem::take(&mut self.prepared_outputs);
        self.write_inputs(script);
        self.prepared_outputs = prepared_outputs;
        self.write_code_patterns(script, &command);
        self.mark_unconfirmed("outputs");
        self.write_line(&format!("    outputs: {{ {} }}\n", outputs.join(", ")));
    }

    /// Writes the evaluation and the gate commented out, because they would fail while the model's
    /// location is unknown.
    fn write_commented_eval(&mut self, script: &Script) {
        self.current_stage = "eval";
        self.write_line("");
        self.add_todo(
            STAGE_INDENT,
            &format!(
                "{} needs the model: declare its path under `outputs:` of `train` if it is missing, check \
                 how the command receives it, then uncomment the stage `eval`",
                script.path
            ),
        );

        let block_start = self.text.len();
        self.is_commented_out = true;
        self.write_eval(script);
        self.write_gate();
        self.is_commented_out = false;
        let block = self.text.split_off(block_start);
        self.text.push_str(&comment_out(block.trim_start_matches('\n')));
    }
}

/// Returns whether the paths are equal or either contains the other.
fn paths_overlap(a: &str, b: &str) -> bool {
    is_within(a, b) || is_within(b, a)
}

/// Returns the last component of a path.
fn last_component(path: &str) -> &str {
    path.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
}

/// Guesses whether a path names a file, by a dot in its last component.
fn looks_like_file(path: &str) -> bool {
    last_component(path).contains('.')
}

/// Comments out `block` so that removing `# ` restores it. Existing comments are unchanged.
pub(super) fn comment_out(block: &str) -> String {
    let comment_line = |line: &str| {
        if line.trim_start().starts_with('#') || line.is_empty() {
            format!("{line}\n")
        } else {
            format!("  # {}\n", line.strip_prefix("  ").unwrap_or(line))
        }
    };
    block.lines().map(comment_line).collect()
}
