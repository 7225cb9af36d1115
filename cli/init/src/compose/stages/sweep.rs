//! Generates the `search` stage from a W&B sweep.

use runyard_pipeline::{Args, WandbSweep};

use super::super::yaml;
use super::{KEY_INDENT, PipelineComposer};
use crate::job::Job;
use crate::repository::Script;

/// A command longer than this many bytes gets one line for each argument.
const ONE_LINE_BYTES_MAX: usize = 100;

impl PipelineComposer<'_> {
    pub(in crate::compose) fn write_sweep(&mut self, sweep: &WandbSweep) {
        let script = self.repository.train.as_ref();
        self.current_stage = "search";
        self.notes.extend(sweep.notes.iter().cloned());

        self.write_line("  search:");
        // The gaps are what could not be carried over from W&B or must be checked.
        for message in &sweep.gaps {
            self.add_todo(KEY_INDENT, message);
        }
        self.report_wandb_calls(sweep, script);
        self.write_sweep_command(sweep);
        if let Some(script) = script {
            self.write_inputs(script);
        }

        let job = Job::of_launchers(self.root, self.repository, &sweep.run.join(" "));
        job.todos.iter().for_each(|message| self.add_todo(KEY_INDENT, message));
        self.write_resources(script.unwrap_or(&Script::default()), Some(&job));

        self.add_todo(KEY_INDENT, "a trial's files are discarded: declare its model under `outputs:` to use `search.best.model`");
        self.write_line("    # outputs: { model: { path: out, type: model } }");
        self.write_line("    tune:");
        for line in &sweep.tune {
            self.write_line(&format!("      {line}"));
        }
    }

    /// Adds `TODO` comments for what a script expects from the W&B agent and server.
    fn report_wandb_calls(&mut self, sweep: &WandbSweep, script: Option<&Script>) {
        if let (Some(program), None) = (&sweep.program, script) {
            self.add_todo(KEY_INDENT, &format!(
                "cannot read {program} in this directory, so its data was not detected: check its path, and \
                 declare the data under `inputs:`"
            ));
        }

        let script_contains =
            |word: &str| script.is_some_and(|script| script.source_contains(word));
        if script.is_none() || script_contains("wandb") || script_contains("Wandb") {
            self.add_todo(
                KEY_INDENT,
                "Runyard reads what `wandb.log` writes to W&B's local files: unless the nodes can log in to W&B, \
                 add `env: { WANDB_MODE: offline }`",
            );
        } else if !script_contains("RUNYARD_METRICS") {
            self.add_todo(
                KEY_INDENT,
                "check that the program reports the metric: with `wandb.log`, TensorBoard or MLflow, or as JSON \
                 lines in the file `$RUNYARD_METRICS`",
            );
        }
        if script.is_none() || script_contains("wandb.config") || script_contains("run.config") {
            self.add_todo(
                KEY_INDENT,
                "no W&B agent fills in `wandb.config`: the program must take its values from its arguments \
                 or from `$RUNYARD_PARAM_NAME`",
            );
        }
    }

    fn write_sweep_command(&mut self, sweep: &WandbSweep) {
        let command = sweep.run.join(" ");
        if sweep.run.is_empty() {
            self.add_todo(KEY_INDENT, "the sweep has no `program` or `command`: put your command in `run:`, and add `args: flags`");
            self.write_line("    run: echo \"put your command in runyard.yaml\" >&2 && exit 1");
        } else if command.len() <= ONE_LINE_BYTES_MAX
            || command.contains(|c: char| !c.is_ascii() || c.is_control())
        {
            self.write_line(&format!("    run: {}", yaml::command(&command)));
        } else {
            self.write_line("    run: >-");
            for piece in &sweep.run {
                self.write_line(&format!("      {piece}"));
            }
        }

        match sweep.args {
            Some(Args::Flags) => self.write_line("    args: flags"),
            Some(Args::Hydra) => self.write_line("    args: hydra"),
            None => {}
        }
    }
}
