//! Generates the `train` stage.

use super::super::yaml;
use super::model_dir::ModelLocation;
use super::{KEY_INDENT, PipelineComposer, paths_overlap};
use crate::repository::{Script, is_within};
use crate::role::WRITES_MODEL;
use crate::saving::checkpoint_advice;

impl PipelineComposer<'_> {
    /// Writes the stage, and returns its command.
    pub(super) fn write_train(&mut self, script: &Script) -> String {
        self.current_stage = "train";
        self.write_line("  train:");

        let mut location = self.infer_model_location(script);
        let conflicting_folder =
            location.folder.clone().filter(|folder| self.is_in_use(script, folder));
        if conflicting_folder.is_some() {
            location = ModelLocation::default();
        }
        // A stage starts without the snapshot's files at its output path, and without empty directories.
        if let Some(folder) =
            location.folder.as_ref().filter(|folder| self.root.join(folder).is_dir())
            && location.command_prefix.is_empty()
        {
            location.command_prefix = format!("mkdir -p {folder} && ");
        }

        let mut line = self.build_command(script, WRITES_MODEL);
        if let Some((option, value)) = &location.argument {
            line.pass_option(script, option, value);
        }
        let command =
            format!("{}{}{}", location.command_prefix, line.text(script), location.command_suffix);
        self.write_line(&format!("    run: {}", yaml::command(&command)));
        if script.options.is_empty() {
            self.notes.push(if script.source_contains("hydra.main") {
"to set Hydra's values with `-p`, declare them under `params:` and add `args: hydra`".into()
} else { format!("no options were recognised in {}, so it has no parameters", script.path) });
        }
        self.write_inputs(script);

        let environment = &self.repository.environment;
        let needs_gpu = environment.uses_gpu
            || environment.dependency_file.is_none() && script.source_contains("cuda");
        // One CPU is what each agent of `runyard dev` offers on a two-core host. Memory is left
        // unset, because a low guess would kill the stage.
        self.write_line(&format!(
            "    resources: {{ {}cpu: 1 }}",
            if needs_gpu { "gpu: 1, " } else { "" }
        ));
        self.write_checkpoint(script, &location);
        self.write_code_patterns(script, &command);

        if let Some(folder) = &location.folder {
            let path = yaml::string(folder);
            self.write_line(&format!("    outputs: {{ model: {{ path: {path}, type: model }} }}"));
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
                None => format!("cannot determine where {name} writes its model: declare it under `outputs:`"),
            });
            self.write_line("    # outputs: { model: { path: out, type: model } }");
        }

        self.model_folder = location.folder;
        self.model_file = location.file;
        command
    }

    /// Returns whether `folder` holds code or data that a stage needs at its start.
    fn is_in_use(&self, script: &Script, folder: &str) -> bool {
        let repository = self.repository;
        let is_needed = |path: &str| {
            // `indirect_writes` are written by imported modules, or named in the script's
            // configuration.
            path.ends_with(".py")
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

        folder.split('/').all(|part| part == ".")
            || repository.files.paths().any(|path| is_within(path, folder) && is_needed(path))
            || inputs.any(|path| paths_overlap(path, folder) && !is_written(path))
    }

    fn write_checkpoint(&mut self, script: &Script, location: &ModelLocation) {
        let path_arguments =
            location.argument.iter().map(|(option, value)| (option.name.clone(), value.clone()));
        let Some(advice) =
            checkpoint_advice(&script.path, &script.text, &path_arguments.collect::<Vec<_>>())
        else {
            return;
        };

        let overlaps_data = |folder: &str| {
            self.repository.data.iter().any(|data| paths_overlap(&data.path, folder))
        };
        match advice.folder {
            Some(folder) if self.is_in_use(script, &folder) || overlaps_data(&folder) => self.add_todo(
                KEY_INDENT,
                &format!(
                    "`{folder}` holds both checkpoints and code or data: save the checkpoints in a directory \
                     of their own and declare it as `checkpoint:`"
                ),
            ),
            folder => {
                advice.todo.iter().for_each(|message| self.add_todo(KEY_INDENT, message));
                folder.iter().for_each(|path| self.write_line(&format!("    checkpoint: {}", yaml::string(path))));
            }
        }
    }
}
