//! Resolves DVC's `${…}` templates against `params.yaml`, `vars` and the items of a loop.

use std::path::Path;
use std::rc::Rc;

use super::resolve_path;
use super::value::{self, DvcValue};
use crate::shell::quote_path_for_shell;

/// Maximum length of one string after interpolation, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of entries in one `vars` list.
const VARS_MAX: usize = 32;

/// A scalar that a template refers to.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DvcVariable {
    /// The dotted key, such as `train.lr`.
    pub(crate) key: String,
    /// The file that defines it; `None` if `dvc.yaml` itself does.
    pub(crate) file: Option<String>,
    /// Whether it has this value in every stage, unlike `item` and a stage's own `vars`.
    pub(crate) is_global: bool,
    pub(crate) value: DvcValue,
}

/// A piece of an interpolated string.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CommandPart {
    Text(String),
    Variable(DvcVariable),
}

impl CommandPart {
    /// Returns the text that DVC would substitute.
    pub(crate) fn literal(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Variable(variable) => variable.value.python_text().unwrap_or_default(),
        }
    }
}

/// How a map is unpacked into flags: the section `[parsing]` of `.dvc/config`.
#[derive(Debug, Clone, Copy)]
pub(super) struct FlagStyle {
    /// Whether false becomes `--no-NAME` instead of nothing.
    negates_false: bool,
    /// Whether a list repeats the flag for each element.
    repeats_for_lists: bool,
}

impl FlagStyle {
    pub(super) fn from_config(text: &str) -> Self {
        let has_setting =
            |setting: &str| text.lines().any(|line| line.replace([' ', '\t'], "") == setting);
        Self {
            negates_false: has_setting("bool=boolean_optional"),
            repeats_for_lists: has_setting("list=append"),
        }
    }
}

#[derive(Debug, Clone)]
struct VariableSource {
    values: Rc<DvcValue>,
    file: Option<String>,
    is_global: bool,
}

/// The variables that a template can use. DVC merges its sources and rejects a redefinition, so at
/// most one source has a given scalar.
#[derive(Debug, Clone)]
pub(super) struct VariableScope<'a> {
    root: &'a Path,
    style: FlagStyle,
    sources: Vec<VariableSource>,
    /// `item` and `key`, which hide other variables of those names.
    iteration: DvcValue,
}

impl<'a> VariableScope<'a> {
    pub(super) fn new(root: &'a Path, style: FlagStyle) -> Self {
        Self { root, style, sources: Vec::new(), iteration: DvcValue::Null }
    }

    /// Returns the scope of one iteration of `foreach` or `matrix`.
    pub(super) fn with_item(&self, key: Option<&str>, item: DvcValue) -> Self {
        let mut entries = vec![("item".to_owned(), item)];
        entries.extend(key.map(|key| ("key".to_owned(), DvcValue::Text(key.to_owned()))));
        Self { iteration: DvcValue::Map(entries), ..self.clone() }
    }

    /// Adds a file's variables: all, or those under the comma-separated top-level `keys`.
    pub(super) fn load_file(&mut self, path: &str, keys: Option<&str>) -> Result<(), String> {
        let document = value::load(self.root, path)?;
        let is_selected =
            |name: &str| keys.is_none_or(|keys| keys.split(',').any(|key| key.trim() == name));
        let entries = document.as_map(path)?.iter().filter(|(name, _)| is_selected(name));
        let values = Rc::new(DvcValue::Map(entries.cloned().collect()));
        self.sources.push(VariableSource { values, file: Some(path.to_owned()), is_global: true });
        Ok(())
    }

    /// Adds a `vars` list, whose files are relative to `folder`.
    pub(super) fn load_vars(
        &mut self,
        folder: &str,
        vars: &DvcValue,
        is_global: bool,
    ) -> Result<(), String> {
        let vars = vars.as_list("`vars`")?;
        if vars.len() > VARS_MAX {
            return Err(format!("`vars` has more than {VARS_MAX} entries"));
        }

        for entry in vars {
            if let DvcValue::Text(text) = entry {
                let (file, keys) = text
                    .split_once(':')
                    .map_or((text.as_str(), None), |(file, keys)| (file, Some(keys)));
                let outside_error = || format!("`{text}` in `vars` is outside the repository");
                self.load_file(&resolve_path(folder, file).ok_or_else(outside_error)?, keys)?;
            } else {
                entry.as_map("an entry of `vars`")?;
                self.sources.push(VariableSource {
                    values: Rc::new(entry.clone()),
                    file: None,
                    is_global,
                });
            }
        }
        Ok(())
    }

    /// Looks up a dotted key. Maps from several sources are merged.
    fn lookup(&self, key: &str) -> Result<DvcVariable, String> {
        let find = |values: &DvcValue| key.split('.').try_fold(values, DvcValue::get).cloned();
        let variable =
            |value, file, is_global| DvcVariable { key: key.to_owned(), file, is_global, value };
        if let Some(value) = find(&self.iteration) {
            return Ok(variable(value, None, false));
        }

        let mut merged: Option<DvcVariable> = None;
        for source in &self.sources {
            let Some(value) = find(&source.values) else { continue };
            match &mut merged {
                None => merged = Some(variable(value, source.file.clone(), source.is_global)),
                Some(first) if first.file.is_some() && first.file == source.file => {}
                Some(first) => {
                    merge(&mut first.value, value)
                        .ok_or_else(|| format!("`${{{key}}}` is defined twice"))?;
                    first.is_global = false;
                }
            }
        }
        merged.ok_or_else(|| format!("`${{{key}}}` is not defined in params.yaml or `vars`"))
    }

    /// Splits a template into text and variables. In a command, a map becomes flags.
    pub(super) fn split_template(
        &self,
        text: &str,
        is_command: bool,
    ) -> Result<Vec<CommandPart>, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        let mut bytes = text.len();
        while let Some((before, after)) = rest.split_once("${") {
            if let Some(before) = before.strip_suffix('\\') {
                parts.push(CommandPart::Text(format!("{before}${{")));
                rest = after;
                continue;
            }

            let Some((expression, after)) = after.split_once('}') else { break };
            parts.push(CommandPart::Text(before.to_owned()));
            let variable = self.lookup(&dotted_key(expression))?;
            let first_new_part = parts.len();
            bytes += variable.value.size();
            if bytes > TEXT_BYTES_MAX {
                break;
            }

            match &variable.value {
                DvcValue::Map(_) if is_command => {
                    self.push_flags(&variable, "", &mut parts)?;
                    if let Some(CommandPart::Text(flag)) = parts.get_mut(first_new_part) {
                        *flag = flag.trim_start().to_owned();
                    }
                }
                DvcValue::Map(_) | DvcValue::List(_) => {
                    return Err(format!("`${{{expression}}}` is a list or a map, not a value"));
                }
                _ => parts.push(CommandPart::Variable(variable)),
            }
            rest = after;
        }

        if bytes > TEXT_BYTES_MAX {
            return Err("a value is longer than 64 KiB after interpolation".into());
        }
        parts.push(CommandPart::Text(rest.to_owned()));
        Ok(parts)
    }

    /// Appends ` --name VALUE` for each scalar in `variable`, whose flag is `name`.
    fn push_flags(
        &self,
        variable: &DvcVariable,
        name: &str,
        parts: &mut Vec<CommandPart>,
    ) -> Result<(), String> {
        let shell_word = |value: &DvcValue| match value {
            DvcValue::Bool(value) => Some(if *value { "True" } else { "False" }.to_owned()),
            DvcValue::Text(text) if text.is_empty() => Some("''".to_owned()),
            value => Some(quote_path_for_shell(&value.python_text()?).into_owned()),
        };
        let mut push_text = |text: String| parts.push(CommandPart::Text(text));

        match &variable.value {
            DvcValue::Map(entries) => {
                for (key, value) in entries {
                    let child = DvcVariable {
                        key: format!("{}.{key}", variable.key),
                        file: variable.file.clone(),
                        is_global: variable.is_global,
                        value: value.clone(),
                    };
                    self.push_flags(
                        &child,
                        format!("{name}.{key}").trim_start_matches('.'),
                        parts,
                    )?;
                }
            }
            DvcValue::Bool(true) => push_text(format!(" --{name}")),
            DvcValue::Bool(false) if self.style.negates_false => push_text(format!(" --no-{name}")),
            DvcValue::Bool(false) => {}
            DvcValue::List(items) => {
                for (index, item) in items.iter().enumerate() {
                    if index == 0 || self.style.repeats_for_lists {
                        push_text(format!(" --{name}"));
                    }
                    let nested_list_error = || format!("`{}` is a nested list", variable.key);
                    push_text(format!(" {}", shell_word(item).ok_or_else(nested_list_error)?));
                }
            }
            value if shell_word(value) == value.python_text() => {
                push_text(format!(" --{name} "));
                parts.push(CommandPart::Variable(variable.clone()));
            }
            value => push_text(format!(" --{name} {}", shell_word(value).unwrap_or_default())),
        }
        Ok(())
    }

    /// Interpolates a string that is not a command.
    pub(super) fn interpolate(&self, text: &str) -> Result<String, String> {
        Ok(self.split_template(text, false)?.iter().map(CommandPart::literal).collect())
    }

    /// Returns the value of a string that is exactly one `${…}`, which may be a list or a map.
    pub(super) fn lookup_sole_variable(&self, text: &str) -> Option<Result<DvcVariable, String>> {
        let expression =
            text.strip_prefix("${")?.strip_suffix('}').filter(|text| !text.contains('}'))?;
        Some(self.lookup(&dotted_key(expression)))
    }
}

/// Converts `a.b[0]` to `a.b.0`.
fn dotted_key(expression: &str) -> String {
    expression.trim().replace('[', ".").replace(']', "")
}

/// Merges two maps recursively. Returns `None` if both define the same scalar or list.
fn merge(into: &mut DvcValue, from: DvcValue) -> Option<()> {
    let (DvcValue::Map(entries), DvcValue::Map(added)) = (into, from) else { return None };
    for (key, value) in added {
        match entries.iter_mut().find(|(name, _)| *name == key) {
            Some((_, existing)) => merge(existing, value)?,
            None => entries.push((key, value)),
        }
    }
    Some(())
}
