//! Translates a DVC stage's commands, turning variables into parameters where `-p` takes effect.

use std::collections::BTreeSet;

use runyard_pipeline::variable_suffix;

use super::super::yaml;
use super::stage::{DvcImporter, ImportedStage};
use crate::dvc::{CommandPart, DvcStage, DvcValue, DvcVariable, resolve_path};
use crate::paths::{folder_of, is_within};
use crate::repository::read_text;
use crate::shell::quote_path_for_shell;

/// An entry of `params:`.
#[derive(Debug, Clone)]
pub(super) struct ImportedParam {
    pub(super) name: String,
    /// The type and the default, as YAML.
    pub(super) declaration: String,
}

/// Returns a stage's commands as DVC would run them, one per line.
pub(super) fn command_text(stage: &DvcStage) -> String {
    let render_line =
        |parts: &Vec<CommandPart>| parts.iter().map(CommandPart::literal).collect::<String>();
    stage.commands.iter().map(render_line).collect::<Vec<_>>().join("\n")
}

fn variables(stage: &DvcStage) -> impl Iterator<Item = &DvcVariable> {
    stage.commands.iter().flatten().filter_map(|part| match part {
        CommandPart::Variable(variable) => Some(variable),
        CommandPart::Text(_) => None,
    })
}

/// Returns whether the dotted key is `outer` or lies under it. An empty `outer` contains all keys.
fn is_under(key: &str, outer: &str) -> bool {
    outer.is_empty()
        || key.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

impl DvcImporter<'_> {
    /// Returns the repository's Python files that a stage's commands name or that it depends on.
    pub(super) fn scripts(&self, stage: &DvcStage) -> BTreeSet<String> {
        let text = command_text(stage);
        let files = &self.repository.files;
        let words: Vec<&str> =
            text.split(|c: char| c.is_whitespace() || "=;&|<>()'\"".contains(c)).collect();

        let paths = words.iter().filter_map(|word| resolve_path(&stage.working_dir, word));
        let modules = words.windows(2).filter(|pair| pair[0] == "-m").filter_map(|pair| {
            let in_stage_folder =
                resolve_path(&stage.working_dir, &format!("{}.py", pair[1].replace('.', "/")));
            in_stage_folder.filter(|path| files.has(path)).or_else(|| files.resolve_module(pair[1]))
        });

        let candidates = paths.chain(modules).chain(stage.dependencies.iter().cloned());
        candidates.filter_map(|path| files.resolve_script(&path)).collect()
    }

    /// Chooses the variables that become parameters: those that reach the stages only through their
    /// commands. For any other, `-p` would change the command but not what a script reads from the
    /// file, or not the paths of the inputs and outputs.
    pub(super) fn choose_params(&self) -> Vec<(DvcVariable, ImportedParam)> {
        let stages = &self.project.stages;
        let keys_in_paths_or_loops: BTreeSet<&String> =
            stages.iter().flat_map(|stage| &stage.fixed_variable_keys).collect();
        let file_params: BTreeSet<_> = stages.iter().flat_map(|stage| &stage.file_params).collect();

        let mut candidates: Vec<(&DvcVariable, bool)> = Vec::new();
        for stage in stages {
            let sources =
                self.scripts(stage).into_iter().filter_map(|path| read_text(self.root, &path));
            let command = command_text(stage);
            let source = sources.collect::<String>() + &command;

            for variable in variables(stage).filter(|variable| variable.is_global) {
                let existing_index =
                    candidates.iter().position(|(candidate, _)| *candidate == variable);
                if existing_index.is_none() && candidates.len() == PARAMS_MAX {
                    continue;
                }

                let is_read_from_file = variable.file.as_ref().is_some_and(|file| {
                    let name = file.rsplit('/').next().unwrap_or_default();
                    file_params
                        .iter()
                        .any(|(path, key)| path == file && is_under(&variable.key, key))
                        || stages.iter().any(|stage| stage.dependencies.contains(file))
                        || source.contains(name)
                        // `dvc.api.params_show()` reads the parameter files without naming them.
                        || source.contains("params_show")
                });
                let is_usable = !is_read_from_file
                    && !keys_in_paths_or_loops.iter().any(|key| is_under(&variable.key, key))
                    && !self.names_path(stage, &variable.value)
                    // Quoting works differently in a here-document or a substitution.
                    && !["<<", "$(", "`"].iter().any(|syntax| command.contains(syntax));

                match existing_index {
                    Some(index) => {
                        let (_, is_usable_so_far) = &mut candidates[index];
                        *is_usable_so_far &= is_usable;
                    }
                    None => candidates.push((variable, is_usable)),
                }
            }
        }

        let mut taken_names = BTreeSet::new();
        candidates
            .into_iter()
            .filter(|(_, is_usable)| *is_usable)
            .filter_map(|(variable, _)| {
                Some((variable.clone(), declare_parameter(variable, &mut taken_names)?))
            })
            .collect()
    }

    /// Returns whether a value is a word of one of the stage's paths, or the path of a file.
    fn names_path(&self, stage: &DvcStage, value: &DvcValue) -> bool {
        let DvcValue::Text(text) = value else { return false };

        let mut paths = stage.dependencies.iter().chain(&stage.outputs);
        resolve_path(&stage.working_dir, text).is_some_and(|path| {
            self.repository.snapshot_contains(&path)
                || paths.any(|stage_path| {
                    is_within(&path, stage_path)
                        || is_within(stage_path, &path)
                        || stage_path.split(['/', '.']).any(|word| word == text)
                })
        })
    }

    /// Writes `run:`.
    pub(super) fn write_command(&self, stage: &DvcStage, imported: &mut ImportedStage) {
        let mut lines = Vec::new();
        // Git has no empty directories, and DVC's users may have created these by hand.
        let parents = stage.outputs.iter().map(|path| folder_of(path)).chain([&*stage.working_dir]);
        let missing_folders: BTreeSet<String> = parents
            .filter(|path| !path.is_empty() && !self.repository.files.has_folder(path))
            .filter(|path| !stage.outputs.iter().any(|output| is_within(path, output)))
            .map(shell_path)
            .collect();
        if !missing_folders.is_empty() {
            lines.push(format!("mkdir -p {}", Vec::from_iter(missing_folders).join(" ")));
        }
        if !stage.working_dir.is_empty() {
            lines.push(format!("cd {}", shell_path(&stage.working_dir)));
        }

        let mut copied_variables = BTreeSet::new();
        for parts in &stage.commands {
            let mut line = String::new();
            for part in parts {
                let CommandPart::Variable(variable) = part else {
                    line.push_str(&part.literal());
                    continue;
                };
                match self.params.iter().find(|(chosen, _)| chosen == variable) {
                    Some((_, param)) => {
                        line.push_str(&parameter_reference(&line, &param.name));
                        imported.params.push(param.clone());
                    }
                    None => {
                        line.push_str(&part.literal());
                        copied_variables
                            .extend(variable.file.as_ref().map(|file| (file, &variable.key)));
                    }
                }
            }

            // DVC gives each command its own shell and stops at the first failure, whereas `bash -e`
            // shares `cd` and variables, and carries on after a failure before `&&`.
            let is_simple = !line.contains(['&', '|', ';', '\n'])
                && !["cd ", "export ", "source ", ". ", "! "]
                    .iter()
                    .any(|prefix| line.starts_with(prefix));
            lines.push(if is_simple || stage.commands.len() == 1 {
                line
            } else if line.contains(['#', '\n']) {
                format!("(\n{line}\n)")
            } else {
                format!("( {line} )")
            });
        }

        for (file, key) in copied_variables {
            let text = format!("`{key}` is copied from {file}; change it in both places.");
            imported.write_line(&format!("# {}", yaml::comment_text(&text)));
        }

        let command = lines.join("\n");
        let fits_block = !command.contains(|c: char| c.is_control() && c != '\n')
            && !command.starts_with([' ', '\n']);
        if command.contains('\n') && fits_block {
            imported.write_line("run: |");
            command.lines().for_each(|line| imported.write_line(&format!("  {line}")));
        } else {
            imported.write_line(&format!("run: {}", yaml::command(&command)));
        }
    }
}

/// Maximum number of variables that are considered as parameters.
const PARAMS_MAX: usize = 200;

/// Quotes a path for the shell, so that it cannot be taken for an option.
fn shell_path(path: &str) -> String {
    let prefix = if path.starts_with('-') { "./" } else { "" };
    format!("{prefix}{}", quote_path_for_shell(path))
}

/// Declares the parameter for a variable. Returns `None` unless its value is one shell word, because
/// DVC substitutes text that the shell then splits.
fn declare_parameter(
    variable: &DvcVariable,
    taken_names: &mut BTreeSet<String>,
) -> Option<ImportedParam> {
    let default = match &variable.value {
        DvcValue::Bool(value) => value.to_string(),
        DvcValue::Int(value) => value.to_string(),
        DvcValue::Float(value) if value.is_finite() => format!("{value:?}"),
        DvcValue::Text(text) if !text.is_empty() && quote_path_for_shell(text) == text.as_str() => {
            yaml::string(text)
        }
        _ => return None,
    };

    Some(ImportedParam {
        name: yaml::claim_unique_name(&yaml::identifier(&variable.key, "param"), taken_names),
        declaration: default,
    })
}

/// Returns the shell text that expands a parameter after `before`, which may end inside quotes.
fn parameter_reference(before: &str, name: &str) -> String {
    let mut quote = None;
    let mut is_escaped = false;
    for c in before.chars() {
        match (quote, c) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if c == open => quote = None,
            _ => {}
        }
    }

    let variable = format!("RUNYARD_PARAM_{}", variable_suffix(name));
    match quote {
        None => format!("\"${variable}\""),
        Some('"') => format!("${{{variable}}}"),
        Some(_) => format!("'\"${variable}\"'"),
    }
}
