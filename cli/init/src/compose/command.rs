//! Builds the command line that runs a script.

use std::collections::BTreeMap;

use crate::options::ScriptOption;
use crate::paths::is_plain_relative;
use crate::python::PyValue;
use crate::repository::Script;

/// A command line under construction. Flags appear in the order added, and positional arguments in
/// the script's order.
#[derive(Debug, Clone)]
pub(super) struct ScriptCommandLine {
    parts: Vec<String>,
    positional_by_index: BTreeMap<usize, String>,
}

impl ScriptCommandLine {
    pub(super) fn new(script: &Script) -> Self {
        Self { parts: vec![script.launch_command.clone()], positional_by_index: BTreeMap::new() }
    }

    /// Passes `value` for `option`.
    pub(super) fn pass_option(&mut self, script: &Script, option: &ScriptOption, value: &str) {
        if !option.flag.is_empty() {
            self.parts.push(format!("{} {value}", option.flag));
            return;
        }

        let index = script.options.iter().position(|declared| declared.name == option.name);
        self.positional_by_index.insert(index.unwrap_or(usize::MAX), value.to_owned());
    }

    /// Sets a switch.
    pub(super) fn set_switch(&mut self, option: &ScriptOption) {
        self.parts.push(option.flag.clone());
    }

    /// Renders the command. Unset positional arguments that precede a set one are filled in with
    /// their default or `""`.
    pub(super) fn text(&self, script: &Script) -> String {
        let last_set_index = self.positional_by_index.keys().next_back().copied();
        let mut parts = self.parts.clone();
        for (index, option) in script.options.iter().enumerate() {
            if !option.flag.is_empty() {
                continue;
            }
            match (self.positional_by_index.get(&index), &option.default) {
                (Some(value), _) => parts.push(value.clone()),
                (None, Some(default)) if Some(index) < last_set_index => {
                    parts.push(format_default(default))
                }
                (None, None) if Some(index) < last_set_index => parts.push("\"\"".into()),
                (None, _) => {}
            }
        }

        parts.join(" ")
    }
}

fn format_default(value: &PyValue) -> String {
    match value {
        PyValue::Bool(value) => value.to_string(),
        PyValue::Int(value) => value.to_string(),
        PyValue::Float(value) => format!("{value:?}"),
        PyValue::Text(text) if is_plain_relative(text) => text.clone(),
        _ => "\"\"".into(),
    }
}
