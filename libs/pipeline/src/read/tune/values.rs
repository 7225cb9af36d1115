//! Parses the listed values of hyperparameters into the text that a trial receives.

use std::collections::BTreeSet;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Distribution, ParamValue, TuneParameter};
use crate::number::parse_float;
use crate::read::context::{MapFields, ReadContext};
use crate::yaml::{YamlNode, YamlValue};

/// Maximum length of a value, in bytes.
const VALUE_BYTES_MAX: usize = 1_024;
/// How far the sum of `probabilities` may be from 1, which allows `[0.33, 0.33, 0.33]`.
const SUM_TOLERANCE: f64 = 0.02;
/// Maximum number of a hyperparameter's values that a message lists.
const VALUES_SHOWN_MAX: usize = 8;

/// Parses one value. A number is formatted as a run's parameter is, and null, a list or a map as
/// JSON.
pub(super) fn read_value(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = match &node.value {
        YamlValue::Text(text) => Some(text.clone()),
        _ => json_text(node),
    };
    let Some(text) = text else {
        cx.error(Code::OutOfRange, &node.span, "a hyperparameter's value must be finite");
        cx.help("to pass the word, quote it: `\"inf\"`");
        return None;
    };

    if text.len() > VALUE_BYTES_MAX || text.chars().any(char::is_control) {
        let message = format!("a value must be a single line of at most {VALUE_BYTES_MAX} bytes");
        cx.error(Code::OutOfRange, &node.span, message);
        cx.help("put the text in a file, and tune the file's name");
        return None;
    }
    Some(text)
}

/// Formats a node as JSON on one line, which is also valid YAML. Returns `None` if it contains a
/// number that is not finite.
pub(crate) fn json_text(node: &YamlNode) -> Option<String> {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    Some(match &node.value {
        YamlValue::Null => "null".to_owned(),
        YamlValue::Bool(value) => value.to_string(),
        YamlValue::Text(text) => quoted(text),
        YamlValue::Number(text) if text.contains(['.', 'e', 'E']) => {
            ParamValue::Float(parse_float(text)?).to_string()
        }
        YamlValue::Number(text) => text.parse::<i64>().map_or(text.clone(), |int| int.to_string()),
        YamlValue::List(items) => {
            format!("[{}]", items.iter().map(json_text).collect::<Option<Vec<_>>>()?.join(", "))
        }
        YamlValue::Map(entries) => {
            let entries = entries
                .iter()
                .map(|entry| Some(format!("{}: {}", quoted(&entry.key), json_text(&entry.node)?)));
            format!("{{{}}}", entries.collect::<Option<Vec<_>>>()?.join(", "))
        }
    })
}

/// Parses a value that must be in the distribution of `parameter`.
pub(super) fn read_allowed_value(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    parameter: &TuneParameter,
) -> Option<String> {
    let text = read_value(cx, node)?;
    let matching_value = parameter.distribution.find(&text);
    if matching_value.is_none() {
        let message = format!("`{}` cannot have the value `{}`", parameter.name, excerpt(&text));
        cx.error(Code::BadSearchSpace, &node.span, message);
        cx.help(format!("it takes {}", describe_values(&parameter.distribution)));
    }
    matching_value
}

fn describe_values(distribution: &Distribution) -> String {
    let describe_numbers =
        |step: &Option<f64>| step.map_or("numbers".into(), |q| format!("multiples of {q}"));
    match distribution {
        Distribution::Values { values, .. } => {
            let listed =
                values.iter().take(VALUES_SHOWN_MAX).map(|value| format!("`{}`", excerpt(value)));
            let suffix = if values.len() > VALUES_SHOWN_MAX { " and others" } else { "" };
            listed.collect::<Vec<_>>().join(", ") + suffix
        }
        Distribution::Int { min, max } => format!("integers from {min} to {max}"),
        Distribution::Uniform { min, max, step, .. } => {
            format!("{} from {min:?} to {max:?}", describe_numbers(step))
        }
        Distribution::Normal { log: true, step, .. } => {
            format!("positive {}", describe_numbers(step))
        }
        Distribution::Normal { log: false, step, .. } => describe_numbers(step),
        Distribution::Beta { step, .. } => format!("{} from 0 to 1", describe_numbers(step)),
    }
}

/// Returns whether a hyperparameter lists only unquoted `true` and `false`.
pub(super) fn are_booleans(fields: MapFields<'_>) -> bool {
    let is_bool = |node: &YamlNode| matches!(node.value, YamlValue::Bool(_));
    match fields.get("values").map(|node| &node.value) {
        Some(YamlValue::List(items)) => items.iter().all(is_bool),
        _ => fields.get("value").is_some_and(is_bool),
    }
}

/// Parses `values:` and `probabilities:`.
pub(super) fn read_categorical(
    cx: &mut ReadContext<'_>,
    name: &str,
    node: &YamlNode,
    weights: Option<&YamlNode>,
) -> Option<Distribution> {
    let YamlValue::List(items) = &node.value else {
        cx.report_wrong_type(node, "`values`", "a list");
        cx.help("write `values: [X, Y]`, or `value: X` for a constant");
        return None;
    };
    if items.is_empty() {
        cx.error(
            Code::BadSearchSpace,
            &node.span,
            format!("hyperparameter `{name}` has no values"),
        );
        cx.help("add a value, or remove the hyperparameter");
        return None;
    }

    let values: Vec<_> = items.iter().map(|item| read_value(cx, item)).collect();
    let values: Vec<_> = values.into_iter().collect::<Option<_>>()?;
    let mut seen = BTreeSet::new();
    if let Some((text, item)) = values.iter().zip(items).find(|(text, _)| !seen.insert(*text)) {
        let message = format!("hyperparameter `{name}` lists `{}` twice", excerpt(text));
        cx.error(Code::BadSearchSpace, &item.span, message);
        cx.help("remove one; to draw a value more often, set `probabilities`");
        return None;
    }

    let Some(weights) = weights else {
        return Some(Distribution::Values { values, probabilities: Vec::new() });
    };
    let probabilities = read_probabilities(cx, weights, values.len())?;
    let (values, probabilities) =
        values.into_iter().zip(probabilities).filter(|(_, share)| *share > 0.0).unzip();
    Some(Distribution::Values { values, probabilities })
}

fn read_probabilities(cx: &mut ReadContext<'_>, node: &YamlNode, count: usize) -> Option<Vec<f64>> {
    let items = cx.items(node, "`probabilities`");
    let shares: Vec<_> =
        items.into_iter().map(|item| cx.number(item, "a probability")).collect::<Option<_>>()?;
    let sum: f64 = shares.iter().sum();

    let problem = if shares.len() != count {
        format!("there are {count} values but {} probabilities", shares.len())
    } else if shares.iter().any(|share| *share < 0.0) {
        "a probability is negative".to_owned()
    } else if (sum - 1.0).abs() > SUM_TOLERANCE {
        format!("the probabilities add up to {sum:.3}")
    } else {
        return Some(shares);
    };

    cx.error(Code::BadSearchSpace, &node.span, problem);
    cx.help("list one number from 0 to 1 for each value, with a sum of 1");
    None
}
