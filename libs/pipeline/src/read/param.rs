//! Parses the declarations under `params:`, in short form (`epochs: 10`) or long form.

use runyard_types::Name;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Param, ParamType, ParamValue};
use crate::number::parse_float;
use crate::params::{check_value, parse_value};
use crate::read::context::{MapShape, ReadContext};
use crate::schema;
use crate::yaml::{YamlNode, YamlValue};

const PARAM: MapShape = MapShape::new("a parameter", schema::Param::KEYS);

const TYPES: &[(&str, ParamType)] = &[
    ("int", ParamType::Int),
    ("float", ParamType::Float),
    ("string", ParamType::String),
    ("bool", ParamType::Bool),
];

/// Parses one parameter declaration.
pub(crate) fn read_param(cx: &mut ReadContext<'_>, name: &Name, node: &YamlNode) -> Option<Param> {
    if !matches!(node.value, YamlValue::Map(_)) {
        let default = read_literal(cx, name, node)?;
        let kind = default.kind();
        return Some(Param {
            kind,
            default: Some(default),
            min: None,
            max: None,
            choices: Vec::new(),
            help: None,
        });
    }

    let fields = cx.fields(node, &PARAM)?;
    let kind = match fields.get("type") {
        Some(node) => cx.choice(node, "`type`", TYPES)?,
        None => match fields.get("default") {
            Some(node) => read_literal(cx, name, node)?.kind(),
            None => {
                let message = format!("parameter `{name}` has neither `type` nor `default`");
                cx.error(Code::MissingKey, fields.span, message);
                cx.help("for a required parameter, declare only its type: `{ type: float }`");
                return None;
            }
        },
    };

    let mut param =
        Param { kind, default: None, min: None, max: None, choices: Vec::new(), help: None };
    param.min = read_bound(cx, &param, fields.get("min"), "`min`");
    param.max = read_bound(cx, &param, fields.get("max"), "`max`");
    if let (Some(min), Some(max), Some(node)) = (param.min, param.max, fields.get("max"))
        && min > max
    {
        let message = format!("parameter `{name}`: `min` {min} is greater than `max` {max}");
        cx.error(Code::BadParameter, &node.span, message);
    }

    if let Some(node) = fields.get("choices") {
        let items = cx.items(node, "`choices`");
        if items.is_empty() {
            cx.error(Code::BadParameter, &node.span, format!("parameter `{name}` has no choices"));
        }
        let choices = items.into_iter().filter_map(|item| read_typed_value(cx, name, &param, item));
        param.choices = choices.collect();
    }

    param.default = fields.get("default").and_then(|node| read_typed_value(cx, name, &param, node));
    param.help = fields.get("help").and_then(|node| cx.text(node, "`help`")).map(str::to_owned);
    Some(param)
}

/// Parses a value, inferring its type from its YAML form.
fn read_literal(cx: &mut ReadContext<'_>, name: &Name, node: &YamlNode) -> Option<ParamValue> {
    match &node.value {
        YamlValue::Bool(value) => Some(ParamValue::Bool(*value)),
        YamlValue::Text(_) => {
            cx.text(node, "the value").map(|text| ParamValue::String(text.into()))
        }
        YamlValue::Number(text) => {
            let value = match text.parse() {
                Ok(int) => Some(ParamValue::Int(int)),
                Err(_) => parse_float(text).map(ParamValue::Float),
            };
            if value.is_none() {
                let message = format!(
                    "parameter `{name}`: `{}` is not a finite decimal number",
                    excerpt(text)
                );
                cx.error(Code::BadParameter, &node.span, message);
            }
            value
        }
        YamlValue::Null | YamlValue::List(_) | YamlValue::Map(_) => {
            cx.report_wrong_type(node, &format!("parameter `{name}`"), "a value or a declaration");
            None
        }
    }
}

/// Parses a value of the parameter's type and checks it against the parameter's limits.
fn read_typed_value(
    cx: &mut ReadContext<'_>,
    name: &Name,
    param: &Param,
    node: &YamlNode,
) -> Option<ParamValue> {
    let text = cx.text(node, &format!("parameter `{name}`"))?;
    let value = parse_value(name, param.kind, text)
        .and_then(|value| check_value(name, param, &value).map(|()| value));
    match value {
        Ok(value) => Some(value),
        Err(error) => {
            cx.error(Code::BadParameter, &node.span, error.to_string());
            None
        }
    }
}

fn read_bound(
    cx: &mut ReadContext<'_>,
    param: &Param,
    node: Option<&YamlNode>,
    subject: &str,
) -> Option<f64> {
    let node = node?;
    if !matches!(param.kind, ParamType::Int | ParamType::Float) {
        let message = format!(
            "{subject} only applies to int and float parameters, but this one has type {}",
            param.kind
        );
        cx.error(Code::BadParameter, &node.span, message);
        return None;
    }

    cx.number(node, subject)
}
