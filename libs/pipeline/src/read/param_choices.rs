//! Substitutes the parameters that choose an input's version or files, or a stage's resources or image.
//!
//! The values go in while the file is read, so they are checked like written ones, and a parsed
//! pipeline has only concrete versions and resources.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::Name;

use crate::codes::Code;
use crate::diagnostic::{Severity, excerpt};
use crate::model::{CommitImage, DatasetAt, Param, Source};
use crate::params::{check_value, parse_value};
use crate::patterns::escape;
use crate::read::context::ReadContext;
use crate::read::draft::{PipelineDraft, StagePart};
use crate::yaml::{YamlNode, YamlValue};

/// Maximum length of a value with its parameters substituted.
const VALUE_BYTES_MAX: usize = 256;

/// The kind of value in which parameters are substituted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChosenValue {
    VersionOrResources,
    Image,
    /// The path of a source. A value is at most one component of it.
    Path,
    /// A pattern of `include`. A value is limited as in a path, and matches only itself.
    Pattern,
}

/// The parameters that can be substituted, and where that has been done.
#[derive(Debug, Default)]
pub(crate) struct ParamChoices {
    /// The values that replace the defaults.
    pub(crate) overrides: BTreeMap<String, String>,
    /// `None` stands for an invalid declaration.
    declared: BTreeMap<Name, Option<Param>>,
    /// The parameters that a version or resources name, even if their values are invalid.
    pub(crate) referenced: BTreeSet<Name>,
    /// The values in each scalar, by the scalar's start.
    substituted: BTreeMap<usize, BTreeMap<Name, String>>,
    /// The substituted values that come from `overrides`.
    used_overrides: BTreeMap<Name, String>,
    /// The sources whose versions are chosen, each with its span.
    pub(super) sources: Vec<(String, Range<usize>)>,
    /// The parameters that choose the version of the input that is being read.
    pub(super) version_params: BTreeSet<Name>,
    /// The parameters that choose the files of the input that is being read.
    pub(super) file_params: BTreeSet<Name>,
}

impl ParamChoices {
    pub(super) fn declare(&mut self, draft: &PipelineDraft) {
        for (name, _) in &draft.param_names {
            let param = draft.params.get(name).map(|(param, _)| param.clone());
            self.declared.insert(name.clone(), param);
        }
    }

    pub(super) fn is_default(&self, name: &Name, value: &str) -> bool {
        let default = self.declared.get(name).and_then(|it| it.as_ref()?.default.as_ref());
        default.is_some_and(|it| it.to_string() == value)
    }

    /// Returns whether a parameter at `span` has the version of `source` as its default.
    fn has_default_version_of(&self, span: &Range<usize>, source: &str) -> bool {
        let version = source.rsplit('@').next();
        let names = self.substituted.get(&span.start).into_iter().flat_map(BTreeMap::keys);
        let mut defaults =
            names.filter_map(|name| self.declared.get(name)?.as_ref()?.default.as_ref());
        defaults.any(|default| Some(default.to_string().as_str()) == version)
    }

    /// Adds the values that were substituted at `span` to a message about it. An error elsewhere
    /// gets all overrides, since `gpu: 0.5`, for example, makes `nodes: 2` wrong.
    pub(super) fn with_values(
        &self,
        message: String,
        span: &Range<usize>,
        severity: Severity,
    ) -> String {
        let overrides = (severity == Severity::Error).then_some(&self.used_overrides);
        let values = self.substituted.get(&span.start).or(overrides).into_iter().flatten();
        let values =
            values.map(|(name, value)| format!("parameter `{name}` is `{}`", excerpt(value)));
        match Vec::from_iter(values).join(", ") {
            values if values.is_empty() => message,
            values => format!("{message} ({values})"),
        }
    }
}

/// Returns the source `text`, written at `span`, with the parameters in its version or path substituted.
pub(super) fn choose_source(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    text: &str,
) -> Option<String> {
    let (literal, _) = text.split_once("${{").unwrap_or((text, ""));
    let is_in_key = literal.strip_prefix("s3://").is_some_and(|rest| rest.contains('/'));
    if is_in_key || literal.starts_with("mount:") || literal.starts_with("file:") {
        return choose_files(cx, span, text, ChosenValue::Path);
    }

    let is_versioned = literal.starts_with("dataset://") || literal.starts_with("model://");
    if !is_versioned || !literal.contains('@') {
        let message = "in a source, `${{ }}` can only choose the version of a dataset or model, \
                       or a part of a path or an S3 key";
        cx.error(Code::Interpolation, span, message);
        cx.help("write `dataset://NAME@${{ params.NAME }}` or `s3://BUCKET/${{ params.NAME }}/`");
        return None;
    }

    let mut params = BTreeSet::new();
    let source = substitute(cx, span, text, ChosenValue::VersionOrResources, &mut params)?;
    cx.choices.version_params.extend(params);
    Some(source)
}

/// Returns a pattern of `include` with its parameters substituted.
pub(super) fn choose_pattern(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    text: &str,
) -> Option<String> {
    choose_files(cx, span, text, ChosenValue::Pattern)
}

fn choose_files(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    text: &str,
    chosen: ChosenValue,
) -> Option<String> {
    let mut params = BTreeSet::new();
    let result = substitute(cx, span, text, chosen, &mut params)?;
    cx.choices.file_params.extend(params);

    let is_name =
        |value: &String| !matches!(value.as_str(), "" | "." | "..") && !value.contains(['/', '\\']);
    if cx.choices.substituted.get(&span.start).is_some_and(|it| it.values().all(is_name)) {
        return Some(result);
    }
    cx.error(
        Code::BadPath,
        span,
        "a value in a path cannot be empty, `.` or `..`, or have a slash",
    );
    cx.help("give the name of one file or folder, and use a parameter for each level");
    None
}

/// Returns `resources:` with its parameters substituted, and their names.
pub(super) fn choose_resources(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
) -> Option<(YamlNode, BTreeSet<Name>)> {
    let (mut resources, mut params) = (node.clone(), BTreeSet::new());
    substitute_all(cx, &mut resources, &mut params)?;

    // A parameter cannot omit the key, so its 0 stands for that.
    if let YamlValue::Map(entries) = &mut resources.value {
        entries.retain(|entry| {
            let is_zero =
                matches!(&entry.node.value, YamlValue::Text(text) if matches!(text.rsplit(':').next(), Some("0" | "0.0")));
            let is_chosen = cx.choices.substituted.contains_key(&entry.node.span.start);
            !(entry.key == "gpu" && is_zero && is_chosen)
        });
    }
    Some((resources, params))
}

/// Returns `image:` with its parameters substituted, and their names. `${{ git.commit }}` stays.
pub(super) fn choose_image(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    text: &str,
) -> Option<(String, BTreeSet<Name>)> {
    let mut params = BTreeSet::new();
    if !text.contains("${{") {
        return Some((text.to_owned(), params));
    }
    Some((substitute(cx, span, text, ChosenValue::Image, &mut params)?, params))
}

/// Substitutes in every scalar below `node`, whose depth the YAML reader has limited.
fn substitute_all(
    cx: &mut ReadContext<'_>,
    node: &mut YamlNode,
    params: &mut BTreeSet<Name>,
) -> Option<()> {
    match &mut node.value {
        YamlValue::Text(text) if text.contains("${{") => {
            *text = substitute(cx, &node.span, text, ChosenValue::VersionOrResources, params)?;
        }
        YamlValue::List(items) => {
            for item in items {
                substitute_all(cx, item, params)?;
            }
        }
        YamlValue::Map(entries) => {
            for entry in entries.iter_mut().filter(|entry| !entry.key.starts_with("x-")) {
                substitute_all(cx, &mut entry.node, params)?;
            }
        }
        YamlValue::Text(_) | YamlValue::Number(_) | YamlValue::Bool(_) | YamlValue::Null => {}
    }
    Some(())
}

/// Replaces each `${{ params.NAME }}` in `text`, and adds the names to `params`.
fn substitute(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    text: &str,
    chosen: ChosenValue,
    params: &mut BTreeSet<Name>,
) -> Option<String> {
    let mut values = BTreeMap::new();
    let mut parts = text.split("${{");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if let Some((expression, rest)) = part.split_once("}}")
            && (chosen, expression.trim()) == (ChosenValue::Image, "git.commit")
        {
            result.extend([CommitImage::EXPRESSION, rest]);
            continue;
        }

        let reference = part
            .split_once("}}")
            .and_then(|(expression, rest)| Some((param_name(expression)?, rest)));
        let Some((name, rest)) = reference else {
            let message = match chosen {
                ChosenValue::VersionOrResources => {
                    "only `${{ params.NAME }}` can choose a version or resources"
                }
                ChosenValue::Path | ChosenValue::Pattern => {
                    "only `${{ params.NAME }}` can choose an input's files"
                }
                ChosenValue::Image => {
                    "only `${{ params.NAME }}` and `${{ git.commit }}` can choose an image"
                }
            };
            cx.error(Code::Interpolation, span, message);
            cx.help("they are the same for all tasks of a stage; to compare several, start several runs");
            return None;
        };

        let value = value_of(cx, span, &name)?;
        let literal = if chosen == ChosenValue::Pattern { escape(&value) } else { value.clone() };
        result.extend([literal.as_str(), rest]);
        values.insert(name, value);
        if result.len() > VALUE_BYTES_MAX {
            break;
        }
    }

    params.extend(values.keys().cloned());
    cx.choices.substituted.insert(span.start, values);
    if result.len() > VALUE_BYTES_MAX {
        cx.error(
            Code::OutOfRange,
            span,
            format!("the value is longer than {VALUE_BYTES_MAX} bytes"),
        );
        return None;
    }
    Some(result)
}

/// Returns the name in `params.NAME` or `params["NAME"]`.
pub(super) fn param_name(expression: &str) -> Option<Name> {
    let selector = expression.trim().strip_prefix("params")?;
    let name = [(".", ""), ("[\"", "\"]"), ("['", "']")]
        .into_iter()
        .find_map(|(open, close)| selector.strip_prefix(open)?.strip_suffix(close))?;
    Name::new(name).ok()
}

/// Returns the override or the default of the parameter that is named at `span`.
pub(super) fn value_of(
    cx: &mut ReadContext<'_>,
    span: &Range<usize>,
    name: &Name,
) -> Option<String> {
    cx.choices.referenced.insert(name.clone());
    let Some(declared) = cx.choices.declared.get(name) else {
        let names = Vec::from_iter(cx.choices.declared.keys().cloned());
        cx.error(Code::UnknownName, span, format!("unknown parameter `{name}`"));
        if !cx.suggest(name.as_str(), names.iter().map(Name::as_str)) {
            cx.help("declare it under `params:` in the main file");
        }
        return None;
    };
    let param = declared.as_ref()?;

    let Some(default) = &param.default else {
        let message = format!(
            "parameter `{name}` chooses a version, files, an image or resources, but has no default"
        );
        cx.error(Code::BadParameter, span, message);
        cx.help("give it one, such as `latest` for a version; the file is checked with it");
        return None;
    };
    let Some(text) = cx.choices.overrides.get(name.as_str()) else {
        return Some(default.to_string());
    };

    let value = parse_value(name, param.kind, text)
        .and_then(|value| check_value(name, param, &value).map(|()| value.to_string()));
    match &value {
        Ok(value) => drop(cx.choices.used_overrides.insert(name.clone(), value.clone())),
        Err(error) => cx.error(Code::BadParameter, span, error.to_string()),
    }
    value.ok()
}

/// Checks the choices against the sweeps, matrices and triggers of the whole file.
pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    reject_varied_params(cx, draft);
    warn_of_unused_triggers(cx, draft);
}

/// Rejects a hyperparameter or an axis that would seem to vary a version or resources.
fn reject_varied_params(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let choosing: BTreeSet<&Name> =
        draft.stages.iter().flat_map(|stage| stage.stage.chosen_by.names()).collect();
    for (part, span) in draft.stages.iter().flat_map(|stage| &stage.spans) {
        if let StagePart::Hyperparameter(name) | StagePart::Axis(name) = part
            && choosing.contains(name)
        {
            let message = format!(
                "`{name}` cannot vary between tasks, because parameter `{name}` chooses a version, \
                 files, an image or resources for the whole run"
            );
            cx.error(Code::BadParameter, span, message);
            cx.help(format!("rename it here, or start one run for each value with `-p {name}=…`"));
        }
    }
}

/// Warns if a trigger's dataset or model is read only at versions that its new ones do not change, or
/// if a parameter's value takes an input away from the watched version.
fn warn_of_unused_triggers(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let inputs = draft.stages.iter().flat_map(|stage| stage.stage.inputs.values());
    let sources =
        BTreeMap::from_iter(inputs.map(|input| (input.source.to_string(), &input.source)));

    let mut reported = BTreeSet::new();
    for (chosen, span) in std::mem::take(&mut cx.choices.sources) {
        let watched = match sources.get(&chosen) {
            Some(Source::Dataset(dataset)) if draft.triggers.dataset.contains(&dataset.name) => {
                vec![format!("dataset://{}@{}", dataset.name, DatasetAt::Latest)]
            }
            Some(Source::Model(model)) => {
                let triggers = draft.triggers.model.iter().filter(|it| it.name == model.name);
                triggers.map(|trigger| format!("model://{trigger}")).collect()
            }
            _ => continue,
        };

        let is_unread = !watched.iter().any(|source| sources.contains_key(source));
        let is_replaced = !watched.contains(&chosen)
            && watched.iter().any(|source| cx.choices.has_default_version_of(&span, source));
        if let Some(first) = watched.first()
            && (is_unread || is_replaced)
            && reported.insert(chosen.clone())
        {
            let message =
                format!("a trigger watches `{first}`, but its runs would read `{chosen}`");
            cx.warn(Code::TriggerOnChosenVersion, &span, message);
            cx.help(if is_replaced {
                "this run leaves the trigger as it is; to change it, run with the parameter's default"
            } else {
                "make the watched version the parameter's default"
            });
        }
    }
}
