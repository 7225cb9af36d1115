//! Parses and validates the parameter values given at submission, such as `-p lr=0.1`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use runyard_types::Name;

use crate::diagnostic::{closest_match, excerpt};
use crate::model::{Day, Param, ParamType, ParamValue, Pipeline};
use crate::number::{compare_int_to_float, parse_float};

/// The reason a parameter's value was rejected. Every message names the parameter.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum ParamError {
    /// The pipeline has no such parameter.
    #[error("unknown parameter `{name}`{}", suggestion.as_ref().map(|s| format!("; did you mean `{s}`?")).unwrap_or_default())]
    Unknown { name: String, suggestion: Option<String> },
    /// No value was given and the declaration has no default.
    #[error("parameter `{name}` has no default; set it with `-p {name}=…`")]
    Missing { name: Name },
    /// The parameter was given more than once.
    #[error("parameter `{name}` is set more than once")]
    Twice { name: String },
    /// The text is not a valid value of the parameter's type.
    #[error("parameter `{name}`: `{text}` is not a valid {kind}{}", type_hint(*kind))]
    Type { name: Name, text: String, kind: ParamType },
    /// The value lies outside `min` and `max`.
    #[error("parameter `{name}`: {value} is {} {limit}", if *below { "below the minimum" } else { "above the maximum" })]
    Range { name: Name, value: String, limit: f64, below: bool },
    /// The value is not one of the choices.
    #[error("parameter `{name}`: `{value}` is not one of {choices}")]
    Choice { name: Name, value: String, choices: String },
}

fn type_hint(kind: ParamType) -> &'static str {
    match kind {
        ParamType::Bool => " (true or false)",
        ParamType::Int => " (a 64-bit integer)",
        ParamType::Float => " (a finite number such as 0.1 or 1e-5)",
        ParamType::String => " (text without NUL)",
    }
}

/// Parses `text` as a value of type `kind`.
pub(crate) fn parse_value(
    name: &Name,
    kind: ParamType,
    text: &str,
) -> Result<ParamValue, ParamError> {
    let value = match kind {
        ParamType::Bool => text.parse().ok().map(ParamValue::Bool),
        ParamType::Int => text.parse().ok().map(ParamValue::Int),
        ParamType::Float => parse_float(text).map(ParamValue::Float),
        ParamType::String => (!text.contains('\0')).then(|| ParamValue::String(text.to_owned())),
    };
    value.ok_or_else(|| ParamError::Type { name: name.clone(), text: excerpt(text), kind })
}

/// Checks a value of the right type against `min`, `max` and `choices`.
pub(crate) fn check_value(
    name: &Name,
    param: &Param,
    value: &ParamValue,
) -> Result<(), ParamError> {
    let range_error = |below, limit| ParamError::Range {
        name: name.clone(),
        value: value.to_string(),
        limit,
        below,
    };
    let compare_to = |limit: f64| match value {
        ParamValue::Int(value) => compare_int_to_float(*value, limit),
        ParamValue::Float(value) => value.partial_cmp(&limit),
        ParamValue::Bool(_) | ParamValue::String(_) => None,
    };

    if let Some(min) = param.min
        && compare_to(min) == Some(Ordering::Less)
    {
        let is_below = true;
        return Err(range_error(is_below, min));
    }
    if let Some(max) = param.max
        && compare_to(max) == Some(Ordering::Greater)
    {
        let is_below = false;
        return Err(range_error(is_below, max));
    }

    if !param.choices.is_empty() && !param.choices.contains(value) {
        let choices: Vec<_> = param
            .choices
            .iter()
            .map(|choice| format!("`{}`", excerpt(&choice.to_string())))
            .collect();
        return Err(ParamError::Choice {
            name: name.clone(),
            value: excerpt(&value.to_string()),
            choices: choices.join(", "),
        });
    }
    Ok(())
}

/// Returns the value of every parameter, taken from `overrides` or else from its default.
///
/// # Errors
/// Returns all problems found: unknown or repeated names, values of the wrong type or outside
/// their limits, and missing required parameters.
pub fn resolve_params<'t>(
    pipeline: &Pipeline,
    overrides: impl IntoIterator<Item = (&'t str, &'t str)>,
) -> Result<BTreeMap<Name, ParamValue>, Vec<ParamError>> {
    let mut errors = Vec::new();
    let mut override_texts = BTreeMap::new();
    for (name, text) in overrides {
        if !pipeline.params.contains_key(name) {
            let suggestion = closest_match(name, pipeline.params.keys().map(Name::as_str));
            errors.push(ParamError::Unknown {
                name: excerpt(name),
                suggestion: suggestion.map(str::to_owned),
            });
        } else if override_texts.insert(name, text).is_some() {
            errors.push(ParamError::Twice { name: name.to_owned() });
        }
    }

    let mut values = BTreeMap::new();
    for (name, param) in &pipeline.params {
        let value = match override_texts.get(name.as_str()) {
            Some(text) => parse_value(name, param.kind, text)
                .and_then(|value| check_value(name, param, &value).map(|()| value)),
            None => param.default.clone().ok_or_else(|| ParamError::Missing { name: name.clone() }),
        };
        match value {
            Ok(value) => {
                values.insert(name.clone(), value);
            }
            Err(error) => errors.push(error),
        }
    }

    if errors.is_empty() { Ok(values) } else { Err(errors) }
}

/// Makes `requested` the date parameter unless it is empty, and checks the date among a run's
/// `params`. The default need not be a date; a run with such a default has none.
///
/// # Errors
/// Fails if a schedule sets another parameter, or if the value is no date.
pub fn resolve_date_param(
    pipeline: &mut Pipeline,
    requested: &str,
    params: &BTreeMap<String, String>,
) -> Result<(), String> {
    if !requested.is_empty() {
        let Some((name, _)) = pipeline.params.get_key_value(requested) else {
            return Err(format!("the pipeline has no parameter `{}`", excerpt(requested)));
        };
        if let Some(known) = &pipeline.date_param
            && known != name
        {
            return Err(format!(
                "the pipeline's date parameter is `{known}`, not `{name}`; write `--days \
                 {known}=FIRST..LAST`"
            ));
        }
        pipeline.date_param = Some(name.clone());
    }

    let Some(name) = &pipeline.date_param else { return Ok(()) };
    match params.get(name.as_str()) {
        Some(value) if !pipeline.is_default_value(name.as_str(), value) => value
            .parse::<Day>()
            .map(drop)
            .map_err(|reason| format!("parameter `{name}` is the run's date, but {reason}")),
        _ => Ok(()),
    }
}
