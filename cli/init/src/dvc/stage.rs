//! Reads one stage of `dvc.yaml`.

use super::resolve_path;
use super::template::{CommandPart, TEXT_BYTES_MAX, VariableScope};
use super::value::DvcValue;

/// Maximum number of entries in each of a stage's lists.
const ENTRIES_MAX: usize = 256;
/// Maximum length of a path or a key, in bytes.
const PATH_BYTES_MAX: usize = 1024;
const KEYS: [&str; 13] = [
    "cmd",
    "wdir",
    "deps",
    "params",
    "vars",
    "outs",
    "metrics",
    "plots",
    "frozen",
    "always_changed",
    "desc",
    "meta",
    "matrix",
];

/// A DVC stage with its templates resolved. Paths are relative to the repository.
#[derive(Debug, Clone, Default)]
pub(crate) struct DvcStage {
    /// DVC's name, such as `train` or `train@small`.
    pub(crate) name: String,
    pub(crate) description: Option<String>,
    /// The working directory; empty for the repository's root.
    pub(crate) working_dir: String,
    pub(crate) commands: Vec<Vec<CommandPart>>,
    pub(crate) dependencies: Vec<String>,
    /// The paths of `outs`, `metrics` and `plots`.
    pub(crate) outputs: Vec<String>,
    /// The entries of `params`, as a file and a dotted key. An empty key is the whole file.
    pub(crate) file_params: Vec<(String, String)>,
    /// The keys of the variables that determine paths or loops, which a run cannot change.
    pub(crate) fixed_variable_keys: Vec<String>,
    pub(crate) always_changed: bool,
    /// What has no equivalent in Runyard, each with a remedy.
    pub(crate) unsupported_notes: Vec<String>,
}

impl DvcStage {
    /// Reads a stage of the `dvc.yaml` in `folder`.
    pub(super) fn read(
        name: &str,
        definition: &DvcValue,
        folder: &str,
        scope: &VariableScope<'_>,
    ) -> Result<Self, String> {
        let entries = definition.as_map("a stage")?;
        if let Some((key, _)) = entries.iter().find(|(key, _)| !KEYS.contains(&key.as_str())) {
            return Err(format!("`{key}` is not a key of a stage"));
        }

        let mut stage = Self { name: name.to_owned(), ..Self::default() };
        let wdir = match definition.field("wdir") {
            DvcValue::Null => String::new(),
            wdir => stage.interpolate_fixed(scope, wdir, "wdir")?,
        };
        stage.working_dir = resolve_path(folder, &wdir)
            .ok_or_else(|| format!("its `wdir`, `{wdir}`, is outside the repository"))?;

        let mut scope = scope.clone();
        let is_global = false;
        scope.load_vars(&stage.working_dir, definition.field("vars"), is_global)?;
        stage.read_commands(&scope, definition)?;

        for entry in list_field(definition, "deps")? {
            let path = stage.interpolate_fixed(&scope, entry, "deps")?;
            match resolve_path(&stage.working_dir, &path) {
                Some(path) => stage.dependencies.push(path),
                None => stage.unsupported_notes.push(format!(
                    "the dependency `{path}` is outside the repository, so a change to it does not rerun \
                     the stage: declare it as a `mount:`, `s3://` or `https://` input, or set `cache: false`"
                )),
            }
        }
        for key in ["outs", "metrics", "plots"] {
            for entry in list_field(definition, key)? {
                stage.read_output(&scope, entry, key)?;
            }
        }
        for entry in list_field(definition, "params")? {
            stage.read_param(&scope, entry)?;
        }

        if stage.read_bool(&scope, definition.field("frozen"), "frozen")? {
            stage.unsupported_notes.push(
                "the stage is frozen in DVC, but Runyard runs it: to keep its outputs, delete it and \
                 declare them as `file:` inputs of the later stages"
                    .into(),
            );
        }
        // DVC always runs a stage that has neither dependencies nor outputs.
        stage.always_changed = stage.dependencies.is_empty() && stage.outputs.is_empty()
            || stage.read_bool(&scope, definition.field("always_changed"), "always_changed")?;
        stage.description = definition
            .field("desc")
            .scalar()
            .and_then(|description| scope.interpolate(&description).ok());
        Ok(stage)
    }

    fn read_commands(
        &mut self,
        scope: &VariableScope<'_>,
        definition: &DvcValue,
    ) -> Result<(), String> {
        let commands = match definition.field("cmd") {
            DvcValue::List(_) => list_field(definition, "cmd")?,
            single_command => std::slice::from_ref(single_command),
        };

        let mut bytes = 0;
        for command in commands {
            let text = command.scalar().ok_or("`cmd` must be a string or a list of strings")?;
            // DVC runs each line of a string in a shell of its own.
            let is_string = !matches!(definition.field("cmd"), DvcValue::List(_));
            let lines = if is_string { text.lines().collect() } else { vec![text.trim_end()] };
            for line in lines.into_iter().filter(|line| !line.trim().is_empty()) {
                let is_command = true;
                let parts = scope.split_template(line, is_command)?;
                bytes += parts.iter().map(|part| part.literal().len() + 1).sum::<usize>();
                if bytes > TEXT_BYTES_MAX {
                    return Err("`cmd` is longer than 64 KiB".into());
                }
                self.commands.push(parts);
            }
        }

        if self.commands.is_empty() { Err("`cmd` is empty".into()) } else { Ok(()) }
    }

    fn read_output(
        &mut self,
        scope: &VariableScope<'_>,
        entry: &DvcValue,
        key: &str,
    ) -> Result<(), String> {
        let outputs = match entry {
            DvcValue::Map(entries) => entries
                .iter()
                .map(|(path, options)| (DvcValue::Text(path.clone()), options))
                .collect(),
            path => vec![(path.clone(), &DvcValue::Null)],
        };

        for (path, options) in outputs {
            let path = self.interpolate_fixed(scope, &path, key)?;
            if self.read_bool(scope, options.field("persist"), "persist")? {
                self.unsupported_notes.push(format!(
                    "DVC keeps `{path}` between runs, but a stage starts without its earlier outputs: to \
                     resume after an interruption, declare `checkpoint:`"
                ));
            }
            match resolve_path(&self.working_dir, &path).filter(|path| !path.is_empty()) {
                Some(path) if self.outputs.len() < ENTRIES_MAX => self.outputs.push(path),
                Some(_) => return Err(format!("it has more than {ENTRIES_MAX} outputs")),
                None => self.unsupported_notes.push(format!(
                    "the output `{path}` is not inside the repository, so it is not collected: write it to \
                     the working directory, or set `cache: false`"
                )),
            }
        }
        Ok(())
    }

    fn read_param(&mut self, scope: &VariableScope<'_>, entry: &DvcValue) -> Result<(), String> {
        let mut file_keys = Vec::new();
        match entry {
            DvcValue::Map(files) => {
                for (file, keys) in files {
                    let file =
                        self.interpolate_fixed(scope, &DvcValue::Text(file.clone()), "params")?;
                    let keys = keys.as_list("the keys of a file in `params`")?;
                    if keys.is_empty() {
                        file_keys.push((file.clone(), String::new()));
                    }
                    for key in keys {
                        file_keys
                            .push((file.clone(), self.interpolate_fixed(scope, key, "params")?));
                    }
                }
            }
            key => file_keys
                .push(("params.yaml".to_owned(), self.interpolate_fixed(scope, key, "params")?)),
        }

        for (file, key) in file_keys {
            let outside_error = || format!("`{file}` in `params` is outside the repository");
            self.file_params
                .push((resolve_path(&self.working_dir, &file).ok_or_else(outside_error)?, key));
        }
        Ok(())
    }

    fn read_bool(
        &mut self,
        scope: &VariableScope<'_>,
        value: &DvcValue,
        key: &str,
    ) -> Result<bool, String> {
        if *value == DvcValue::Null {
            return Ok(false);
        }
        let text = self.interpolate_fixed(scope, value, key)?;
        text.parse().map_err(|_| format!("`{key}` must be true or false, not `{text}`"))
    }

    /// Interpolates a value of `key`, and records its variables as fixed.
    fn interpolate_fixed(
        &mut self,
        scope: &VariableScope<'_>,
        value: &DvcValue,
        key: &str,
    ) -> Result<String, String> {
        let text = value.scalar().ok_or_else(|| format!("a value of `{key}` is not a string"))?;
        let is_command = false;
        let parts = scope.split_template(&text, is_command)?;
        for part in &parts {
            match part {
                // An empty variable would give a path such as `None`.
                CommandPart::Variable(variable) if variable.value == DvcValue::Null => {
                    return Err(format!("`${{{}}}` in `{key}` is null", variable.key));
                }
                CommandPart::Variable(variable) => {
                    self.fixed_variable_keys.push(variable.key.clone())
                }
                CommandPart::Text(_) => {}
            }
        }

        let text: String = parts.iter().map(CommandPart::literal).collect();
        if text.len() > PATH_BYTES_MAX {
            return Err(format!("a value of `{key}` is longer than {PATH_BYTES_MAX} bytes"));
        }
        Ok(text)
    }
}

fn list_field<'v>(definition: &'v DvcValue, key: &str) -> Result<&'v [DvcValue], String> {
    let entries = definition.field(key).as_list(&format!("`{key}`"))?;
    if entries.len() > ENTRIES_MAX {
        return Err(format!("`{key}` has more than {ENTRIES_MAX} entries"));
    }
    Ok(entries)
}
