//! Builds the command line that runs a script.

use std::collections::BTreeMap;

use crate::options::ScriptOption;
use crate::paths::is_relative;
use crate::python::PyValue;
use crate::repository::Script;

/// A command line under construction. Flags appear in the order added, and positional arguments in
/// the script's order.
#[derive(Debug, Clone)]
pub(super) struct ScriptCommandLine {
    parts: Vec<String>,
    by_place: BTreeMap<usize, String>,
}

impl ScriptCommandLine {
    pub(super) fn new(script: &Script) -> Self {
        Self { parts: vec![script.launch.clone()], by_place: BTreeMap::new() }
    }

    /// Passes `value` for `option`.
    pub(super) fn give(&mut self, script: &Script, option: &ScriptOption, value: &str) {
        if !option.flag.is_empty() {
            self.parts.push(format!("{} {value}", option.flag));
            return;
        }
        let place = script.options.iter().position(|known| known.name == option.name);
        self.by_place.insert(place.unwrap_or(usize::MAX), value.to_owned());
    }

    /// Sets a switch.
    pub(super) fn switch(&mut self, option: &ScriptOption) {
        self.parts.push(option.flag.clone());
    }

    /// Renders the command. Unset positional arguments that precede a set one are filled in with
    /// their default or `""`.
    pub(super) fn text(&self, script: &Script) -> String {
        let last = self.by_place.keys().next_back().copied();
        let mut parts = self.parts.clone();
        for (place, option) in script.options.iter().enumerate() {
            if !option.flag.is_empty() {
                continue;
            }
            match (self.by_place.get(&place), &option.default) {
                (Some(value), _) => parts.push(value.clone()),
                (None, Some(default)) if Some(place) < last => parts.push(literal(default)),
                (None, None) if Some(place) < last => parts.push("\"\"".into()),
                (None, _) => {}
            }
        }
        parts.join(" ")
    }
}

fn literal(value: &PyValue) -> String {
    match value {
        PyValue::Bool(value) => value.to_string(),
        PyValue::Int(value) => value.to_string(),
        PyValue::Float(value) => format!("{value:?}"),
        PyValue::Text(text) if is_relative(text) => text.clone(),
        _ => "\"\"".into(),
    }
}
