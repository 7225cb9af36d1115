//! Generates a stage's command, parameters and data inputs.

use std::collections::BTreeSet;

use runyard_pipeline::variable_suffix;

use super::super::command::ScriptCommandLine;
use super::super::{MOUNT_THRESHOLD_BYTES, yaml};
use super::switches::{enables_saving, unset_flags, unset_flags_note};
use super::{KEY_INDENT, PipelineComposer, last_component, looks_like_file, paths_overlap};
use crate::options::{OptionType, ScriptOption};
use crate::paths::is_plain_relative;
use crate::python::PyValue;
use crate::repository::{DataPath, MODEL_EXTENSIONS, MissingData, Script, is_within};
use crate::role::{OptionRole, WRITES_NO_MODEL, is_path_option, role};

impl PipelineComposer<'_> {
    /// Returns the value for a model option: the model directory, or the file in it that the script
    /// expects.
    pub(super) fn model_path(
        &self,
        script: &Script,
        option: &ScriptOption,
        folder: &str,
    ) -> String {
        let takes_folder = ["dir", "folder"].iter().any(|word| option.name.contains(word));
        let default = match &option.default {
            Some(PyValue::Text(path)) => Some(path.trim_start_matches("./")),
            _ => None,
        };
        let relative_to_folder = |path: &str| match path.strip_prefix(folder) {
            Some(rest) if is_within(path, folder) => rest.trim_start_matches('/').to_owned(),
            _ => last_component(path).to_owned(),
        };

        let file = match (default, &self.model_file) {
            _ if takes_folder => None,
            (Some(path), _) if looks_like_file(path) => Some(relative_to_folder(path)),
            (Some(_), None) => None,
            (_, Some(file)) => Some(file.clone()),
            // Use the file name hard-coded in the training script, unless this script appends that
            // name itself.
            (None, None) => self.repository.train.as_ref().and_then(|train| {
                let has_model_extension = |name: &&String| {
                    name.rsplit_once('.')
                        .is_some_and(|(_, extension)| MODEL_EXTENSIONS.contains(&extension))
                };
                let candidates = train
                    .writes
                    .iter()
                    .chain(&train.literals)
                    .filter(|name| is_plain_relative(name));
                let name = candidates
                    .filter(has_model_extension)
                    .map(|path| relative_to_folder(path))
                    .next()?;
                (!script.literals.contains(&name)).then_some(name)
            }),
        };

        match file {
            Some(file) if !file.is_empty() => format!("\"$RUNYARD_INPUT_MODEL\"/{file}"),
            _ => "\"$RUNYARD_INPUT_MODEL\"".to_owned(),
        }
    }

    /// Builds a command such as `python train.py --lr "$RUNYARD_PARAM_LR" …`, and declares the
    /// parameters it uses.
    pub(super) fn build_command(
        &mut self,
        script: &Script,
        writes_model: bool,
    ) -> ScriptCommandLine {
        let mut line = ScriptCommandLine::new(script);
        for option in &script.options {
            match role(option, writes_model) {
                OptionRole::Value if writes_model && enables_saving(option) => {
                    line.set_switch(option);
                }
                OptionRole::Value if option.is_switch => {}
                OptionRole::Value => self.pass_as_parameter(script, option, &mut line),
                OptionRole::Data => self.pass_data_option(script, option, &mut line),
                OptionRole::OtherPath if option.required => {
                    self.pass_as_parameter(script, option, &mut line)
                }
                OptionRole::OtherPath if option.is_default_from_invocation => {
                    if let Some(PyValue::Text(path)) = &option.default {
                        line.pass_option(script, option, path);
                    }
                }
                OptionRole::Output
                | OptionRole::Model
                | OptionRole::Port
                | OptionRole::Host
                | OptionRole::OtherPath => {}
            }
        }

        self.notes.extend(unset_flags_note(script, &unset_flags(script, writes_model)));
        line
    }

    fn pass_as_parameter(
        &mut self,
        script: &Script,
        option: &ScriptOption,
        line: &mut ScriptCommandLine,
    ) {
        // If the default is not a usable literal, leave the option to the script.
        if !option.required && !yaml::has_typed_default(option) {
            return;
        }
        // Only click converts "false" to a boolean.
        if option.kind == OptionType::Bool && !option.required && !script.source_contains("click") {
            return;
        }
        // A parameter used only by a commented-out stage would count as unused.
        if self.is_commented_out {
            if option.required || option.is_default_from_invocation {
                let value = option.default.as_ref().and_then(yaml::scalar);
                line.pass_option(
                    script,
                    option,
                    &value.unwrap_or_else(|| option.name.to_uppercase()),
                );
            }
            return;
        }

        let variable = variable_suffix(&option.name);
        match self.params.iter().find(|declared| variable_suffix(&declared.name) == variable) {
            Some(declared)
                if (&declared.default, declared.kind) != (&option.default, option.kind) =>
            {
                // An optional one keeps the script's own default.
                if !option.required {
                    return;
                }
            }
            Some(_) => {}
            None => {
                if option.required && option.default.is_none() {
                    let name = &option.name;
                    self.add_pipeline_todo(&format!(
                        "the parameter `{name}` has no default: add one, or pass `-p {name}=…` to each run"
                    ));
                }
                self.params.push(option.clone());
            }
        }

        line.pass_option(script, option, &format!("\"$RUNYARD_PARAM_{variable}\""));
    }

    /// Passes a data option. Inputs are placed where the script expects them, so its own default
    /// works if it has one.
    fn pass_data_option(
        &mut self,
        script: &Script,
        option: &ScriptOption,
        line: &mut ScriptCommandLine,
    ) {
        let is_in_data = |text: &str| {
            let text = text.trim_start_matches("./").trim_end_matches('/');
            self.repository
                .data
                .iter()
                .any(|data| text == data.path || text.starts_with(&format!("{}/", data.path)))
        };

        match (&option.default, self.repository.data.first()) {
            (Some(PyValue::Text(path)), _)
                if option.is_default_from_invocation && is_plain_relative(path) =>
            {
                line.pass_option(script, option, path);
            }
            (Some(PyValue::Text(path)), _)
                if is_in_data(path)
                    || !option.required
                        && (path.contains(['/', '.']) || is_path_option(option)) => {}
            (None, Some(data)) => line.pass_option(script, option, &self.data_path(data, option)),
            (None, None) if option.required => self.pass_as_parameter(script, option, line),
            (Some(_), _) => self.pass_as_parameter(script, option, line),
            (None, None) => {}
        }
    }

    /// Returns the data's path. If the option expects a file and the data is a directory with one
    /// entry, returns that entry.
    fn data_path(&self, data: &DataPath, option: &ScriptOption) -> String {
        let wants_file = option.name.contains("csv") || option.name.contains("file");
        let only_entry = fs_err::read_dir(self.root.join(&data.path)).ok().and_then(|entries| {
            let mut names =
                entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
            let first = names.next()?;
            names.next().is_none().then_some(first)
        });

        match only_entry {
            Some(name) if data.is_folder && wants_file && is_plain_relative(&name) => {
                format!("{}/{name}", data.path)
            }
            _ => data.path.clone(),
        }
    }

    pub(super) fn write_inputs(&mut self, script: &Script) {
        let data = &self.repository.data;
        let referenced_data: Vec<&DataPath> =
            data.iter().filter(|data| script.references_data_path(&data.path)).collect();
        let has_data_option =
            script.options.iter().any(|option| role(option, WRITES_NO_MODEL) == OptionRole::Data);
        let references_data =
            |script: &Script| data.iter().any(|data| script.references_data_path(&data.path));
        let inputs: Vec<DataPath> = if !referenced_data.is_empty() {
            referenced_data.into_iter().cloned().collect()
        } else if has_data_option || !self.repository.scripts().any(references_data) {
            data.clone()
        } else {
            Vec::new()
        };

        let prepared: Vec<_> = self
            .prepared_outputs
            .iter()
            .filter(|(_, path)| script.mentions_path(path))
            .cloned()
            .collect();
        let written_paths = self.written_paths(script);
        // A command that the user already runs lacks no data, and an imported module's code may never
        // run. Without source text, the paths are those that a catalog declares.
        let is_read = |path: &str| {
            script.text.is_empty()
                || !self.repository.has_job && script.source_contains(last_component(path))
        };
        let missing = self.repository.missing_data.iter().filter(|missing| {
            script.mentions_path(&missing.path)
                && is_read(&missing.path)
                && !prepared.iter().any(|(_, path)| *path == missing.path)
                && !written_paths.iter().any(|path| paths_overlap(path, &missing.path))
        });
        let missing: Vec<_> = missing.collect();
        self.report_missing_data(script, &missing);

        let has_no_inputs = inputs.is_empty() && prepared.is_empty();
        if has_no_inputs && missing.is_empty() {
            return;
        }

        if !has_no_inputs {
            self.mark_unconfirmed("inputs");
        }
        self.write_line(if has_no_inputs { "    # inputs:" } else { "    inputs:" });
        for (name, path) in &prepared {
            self.write_line(&format!(
                "      {name}: {{ from: prepare.{name}, at: {} }}",
                yaml::string(path)
            ));
        }
        for missing in missing {
            let file = serde_json::Value::from(format!("file:{}", missing.path));
            let (name, destination) =
                (yaml::name_from_path(&missing.path), yaml::string(&missing.path));
            self.write_line(&format!("    #   {name}: {{ from: {file}, at: {destination} }}"));
        }

        let mut names: BTreeSet<String> =
            prepared.iter().map(|(name, _)| variable_suffix(name)).collect();
        for data in inputs {
            let name = yaml::unique_name_from_path(&data.path, &mut names);
            self.write_data_input(&name, &data);
        }
    }

    /// Adds `TODO` comments for the data that a stage would not find.
    fn report_missing_data(&mut self, script: &Script, missing: &[&MissingData]) {
        let name = &script.path;
        for MissingData { path, .. } in missing {
            if !self.is_commented_out {
                self.uploads.insert(path.clone());
            }
            self.add_todo(KEY_INDENT, &format!(
                "`{path}` does not exist, but {name} reads it: unless the script downloads it, create it and \
                 uncomment its input"
            ));
        }
    }

    fn write_data_input(&mut self, name: &str, data: &DataPath) {
        let size = runyard_output::bytes(data.bytes);
        let destination = yaml::string(&data.path);
        let file = serde_json::Value::from(format!("file:{}", data.path));

        if data.bytes < MOUNT_THRESHOLD_BYTES {
            if !self.is_commented_out {
                self.uploads.insert(data.path.clone());
            }
            let link = data
                .link_target
                .as_ref()
                .map(|link| format!(" via a symlink to {}", yaml::comment_text(link)));
            let link = link.unwrap_or_default();
            self.write_line(&format!(
                "      {name}: {{ from: {file}, at: {destination} }}   # {size}{link}; only changes are uploaded"
            ));
            return;
        }

        let host_path = match &data.link_target {
            Some(link) => link.clone(),
            None => self.root.join(&data.path).display().to_string(),
        };
        let mount = serde_json::Value::from(format!("mount:{host_path}"));
        self.write_line(&format!(
            "      # Large ({size}), so it is mounted from the host. Each node must allow the path."
        ));
        self.write_line(&format!(
            "      # To upload it instead: {{ from: {file}, at: {destination} }}"
        ));
        self.write_line(&format!("      {name}: {{ from: {mount}, at: {destination} }}"));
        self.add_todo(KEY_INDENT + 2, &format!(
            "`{}` ({size}) is mounted: make it available at the same path on the nodes, or upload it with \
             `file:`",
            data.path
        ));
    }
}
