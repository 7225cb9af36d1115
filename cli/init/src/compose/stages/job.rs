//! Generates the parts of the `train` stage that come from a command of the user.

use super::super::yaml;
use super::model_dir::ModelLocation;
use super::{KEY_INDENT, PipelineComposer, paths_overlap};
use crate::job::Job;
use crate::paths::{is_plain_relative, normalize};

impl PipelineComposer<'_> {
    /// Returns where the job writes its model. Unlike for a detected script, no option is added.
    pub(super) fn job_model_location(&self, job: &Job) -> ModelLocation {
        let Some((name, path)) = &job.model_output else {
            return match job.script.text.is_empty() {
                true => ModelLocation::default(),
                false => self.infer_model_location_from_paths(&job.script),
            };
        };

        match name.ends_with("dir") || !super::looks_like_file(path) {
            true => ModelLocation { folder: Some(path.clone()), ..ModelLocation::default() },
            false => ModelLocation::at(path),
        }
    }

    /// Writes `run:` and the keys that only a job has, and returns the command.
    pub(super) fn write_job(&mut self, job: &Job, location: &ModelLocation) -> String {
        let (prefix, suffix) = (&location.command_prefix, &location.command_suffix);
        let command = if job.run.contains(['\n', ';', '&', '|']) {
            let lines =
                [prefix.trim_end_matches(" && "), &job.run, suffix.trim_start_matches(" && ")];
            lines.join("\n").trim().to_owned()
        } else {
            format!("{prefix}{}{suffix}", job.run)
        };

        self.notes.extend(job.notes.iter().cloned());
        job.todos.iter().for_each(|message| self.add_todo(KEY_INDENT, message));
        self.report_unreachable_paths(job, location);
        if job.notebook_output.is_some() && !self.repository.environment.has_papermill {
            self.add_todo(KEY_INDENT, "add `papermill` and `ipykernel` to the stage's packages");
        }
        if !suffix.is_empty() {
            self.mark_unconfirmed("run");
        }
        self.write_line(&format!("    run: {}", yaml::script(&command, KEY_INDENT + 2)));

        if !job.secrets.is_empty() {
            self.write_line(&format!("    secrets: {}", yaml::list(&job.secrets)));
        }
        if let Some(nodes @ 2..) = job.resources.nodes {
            self.write_line(&format!("    nodes: {nodes}"));
        }
        if job.resources.is_per_gpu {
            self.write_line("    launch: per-gpu");
        }
        if let Some(seconds) = job.resources.timeout_seconds {
            let parts = [(seconds / 3600, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
            let parts = parts.iter().filter(|(count, _)| *count > 0);
            let duration: Vec<String> =
                parts.map(|(count, unit)| format!("{count}{unit}")).collect();
            self.write_line(&format!("    timeout: {}", duration.concat()));
        }
        command
    }

    /// Adds a gap for each path on the command line that the stage will not have.
    fn report_unreachable_paths(&mut self, job: &Job, location: &ModelLocation) {
        let repository = self.repository;
        let is_provided = |path: &str| {
            let mut provided =
                repository.data.iter().map(|data| &data.path).chain(&location.folder);
            path == "."
                || repository.snapshot_contains(path)
                || job.notebook_output.as_deref() == Some(path)
                || provided.any(|provided| paths_overlap(provided, path))
        };

        for value in job.values.iter().collect::<std::collections::BTreeSet<_>>() {
            let path = normalize(value);
            let is_outside =
                value.starts_with('/') && value.len() > 1 && !value.starts_with("/dev/")
                    || value.starts_with("../") && !job.changes_directory;
            if is_outside {
                self.add_todo(KEY_INDENT, &format!(
                    "`{value}` is outside the stage's directory, so it is neither uploaded nor kept: use a \
                     relative path, with an output or with an input from `file:` or `mount:`"
                ));
            } else if is_plain_relative(value)
                && self.root.join(&path).exists()
                && !is_provided(&path)
            {
                self.add_todo(KEY_INDENT, &format!(
                    "`{path}` is not in the code snapshot: if the command reads it, add the input \
                     `{{ from: \"file:{path}\", at: {path} }}`"
                ));
            }
        }
    }
}
