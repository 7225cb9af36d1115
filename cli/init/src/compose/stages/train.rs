//! Generates the `train` stage.

use super::super::yaml;
use super::model_dir::ModelLocation;
use super::{KEY_INDENT, OBSERVE_ADVICE, PipelineComposer, paths_overlap};
use crate::job::Job;
use crate::paths::{is_plain_relative, is_source_file, normalize};
use crate::python::{PyValue, calls};
use crate::repository::{Script, is_within};
use crate::role::WRITES_MODEL;

impl PipelineComposer<'_> {
    /// Writes the stage, and returns its command.
    pub(super) fn write_train(&mut self, script: &Script, job: Option<&Job>) -> String {
        self.current_stage = "train";
        self.write_line("  train:");

        let mut location = match job {
            Some(job) => self.job_model_location(job),
            None => self.infer_model_location(script),
        };
        // No stage needs a job's model in a directory, and a failed `mv` would cost the training. But an
        // output would hide a copy in the snapshot, from which the training may start.
        if let Some(path) = location.moved_path.take()
            && job.is_some()
            && !self.repository.snapshot_contains(&path)
        {
            location = ModelLocation { folder: Some(path), ..ModelLocation::default() };
        }
        let conflicting_folder =
            location.folder.clone().filter(|folder| self.is_in_use(script, folder));
        // Where the directory cannot be an output, the model's own file can.
        let mut lone_file = None;
        if let Some(folder) = &conflicting_folder {
            let file = location.file.as_ref().map(|file| format!("{folder}/{file}"));
            lone_file = file
                .filter(|file| location.command_suffix.is_empty() && !self.is_in_use(script, file));
            let argument = location.argument.filter(|_| lone_file.is_some());
            location = ModelLocation { argument, ..ModelLocation::default() };
        }
        // A copy in the snapshot would pass for the model if the script saves none.
        match &location.moved_file {
            Some(file) if script.reads.contains(file) => self.notes.push(format!(
                "{} also reads `{file}`, so an old copy becomes the model if training saves none: unless \
                 training starts from it, add it to .gitignore",
                script.path
            )),
            Some(file) => {
                location.command_prefix = format!("rm -f {file} && ");
                // The script may read the file in a way that detection misses.
                if self.repository.files.has(file) {
                    let message = format!("if training starts from `{file}`, delete `rm -f {file}` below");
                    self.add_todo(KEY_INDENT, &message);
                }
                self.write_line("    # `rm -f` keeps an old model from passing for the new one.");
            }
            None => {}
        }
        // A stage starts without the snapshot's files at its output path, and without empty directories.
        if let Some(folder) =
            location.folder.as_ref().filter(|folder| self.root.join(folder).is_dir())
            && location.command_prefix.is_empty()
        {
            location.command_prefix = format!("mkdir -p {folder} && ");
        }

        let command = match job {
            Some(job) => self.write_job(job, &location),
            None => self.write_script_command(script, &location),
        };
        self.write_inputs(script);
        self.write_resources(script, job);
        // A user's command may run any file, so it depends on all of them.
        if job.is_none() {
            self.write_code_patterns(script, &command);
        }

        if let Some(path) = location.folder.as_ref().or(lone_file.as_ref()) {
            let path = yaml::string(path);
            self.mark_unconfirmed("outputs");
            self.write_line(&format!("    outputs: {{ model: {{ path: {path}, type: model }} }}"));
        } else if let Some(name) = logged_model_name(script) {
            self.mark_unconfirmed("outputs");
            self.write_line(&format!(
                "    outputs: {{ model: {{ logged-model: {} }} }}",
                yaml::string(&name)
            ));
        } else if let Some(path) = job
            .and_then(|job| job.notebook_output.as_ref())
            .filter(|path| is_plain_relative(path) && !self.repository.files.has(&normalize(path)))
        {
            self.write_line(&format!("    outputs: {{ notebook: {} }}", yaml::string(path)));
        } else {
            let name = &script.path;
            self.add_todo(KEY_INDENT, &match conflicting_folder {
                Some(folder) => format!(
                    "{name} writes its model to `{folder}`, which also holds code or data, and a stage starts \
                     with its output paths empty: declare the model's own file or directory under `outputs:`"
                ),
                None if script.source_contains("hydra.main") => format!(
                    "cannot determine where {name} writes its model: declare it under `outputs:`; if it is in \
                     Hydra's run directory, set `hydra.run.dir=out`"
                ),
                None => format!("cannot determine where {name} writes its model: declare it under `outputs:`, or {OBSERVE_ADVICE}"),
            });
            self.write_line("    # outputs: { model: { path: out, type: model } }");
        }

        self.model_folder = location.folder;
        self.model_file = location.file;
        command
    }

    /// Writes `run:` for a detected script, and returns the command.
    fn write_script_command(&mut self, script: &Script, location: &ModelLocation) -> String {
        let mut line = self.build_command(script, WRITES_MODEL);
        if let Some((option, value)) = &location.argument {
            line.pass_option(script, option, value);
        }
        let command =
            format!("{}{}{}", location.command_prefix, line.text(script), location.command_suffix);
        self.mark_unconfirmed("run");
        self.write_line(&format!("    run: {}", yaml::command(&command)));

        if script.options.is_empty() {
            self.notes.push(match script.source_contains("hydra.main") {
                true => "to set Hydra's values with `-p`, declare them under `params:` and add `args: hydra`".into(),
                false => format!("no options were recognised in {}, so it has no parameters", script.path),
            });
        }
        command
    }

    pub(super) fn write_resources(&mut self, script: &Script, job: Option<&Job>) {
        let environment = &self.repository.environment;
        let needs_gpu = environment.uses_gpu
            || environment.dependency_file.is_none() && script.source_contains("cuda");
        let requested = job.map(|job| job.resources.clone()).unwrap_or_default();

        // One CPU is what each agent of `runyard dev` offers on a two-core host. Memory is left
        // unset, because a low guess would kill the stage.
        let gpus = requested.gpus.unwrap_or(needs_gpu.into());
        let fields = [
            (gpus > 0).then(|| format!("gpu: {gpus}")),
            Some(format!("cpu: {}", requested.cpus.unwrap_or(1))),
            requested.memory_mib.map(|mib| match mib % 1024 {
                0 => format!("memory: {}GiB", mib / 1024),
                _ => format!("memory: {mib}MiB"),
            }),
        ];
        let fields: Vec<String> = fields.into_iter().flatten().collect();
        if requested.gpus.is_none() && needs_gpu {
            self.mark_unconfirmed("resources");
        }
        self.write_line(&format!("    resources: {{ {} }}", fields.join(", ")));
    }

    /// Returns whether `folder` holds code or data that a stage needs at its start.
    fn is_in_use(&self, script: &Script, folder: &str) -> bool {
        let (repository, folder) = (self.repository, normalize(folder));
        let folder = folder.as_str();
        let is_needed = |path: &str| {
            // `indirect_writes` are written by imported modules, or named in the script's
            // configuration.
            is_source_file(path)
                || script.mentions_path(path)
                    && !script
                        .writes
                        .iter()
                        .chain(&script.indirect_writes)
                        .any(|write| write == path)
        };
        let data = repository.data.iter().filter(|data| script.references_data_path(&data.path));
        let is_written =
            |path: &str| path == folder && !script.reads.iter().any(|read| is_within(read, path));
        let mut inputs =
            data.map(|data| &data.path).chain(self.prepared_outputs.iter().map(|(_, path)| path));

        folder == "."
            || repository.files.paths().any(|path| is_within(path, folder) && is_needed(path))
            || inputs.any(|path| paths_overlap(path, folder) && !is_written(path))
    }
}

/// Returns the name of the only model that a script logs with MLflow.
fn logged_model_name(script: &Script) -> Option<String> {
    let calls = calls(&script.text);
    let logged: Vec<_> = calls
        .iter()
        .filter(|call| call.method() == "log_model" && call.name.starts_with("mlflow."))
        .collect();
    let [call] = logged.as_slice() else { return None };

    let positional = call.positional.get(usize::from(!call.name.contains("pyfunc")));
    match call.keyword("name").or(call.keyword("artifact_path")).or(positional)? {
        PyValue::Text(name) if is_plain_relative(name) && !name.contains(['/', '.']) => {
            Some(name.clone())
        }
        _ => None,
    }
}
