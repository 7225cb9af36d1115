//! Extracts the options of scripts that declare them as the fields of a class, as with tyro and
//! `HfArgumentParser`.

use crate::python::{PyParameter, PyValue, calls, signature};

/// Returns the classes and functions that are passed to a call of `name`, such as `tyro.cli`.
pub(super) fn passed_to(text: &str, name: &str) -> Vec<String> {
    let is_named = |called: &str| called == name || called.ends_with(&format!(".{name}"));
    let calls = calls(text).into_iter().filter(|call| is_named(&call.name));
    let values = calls.filter_map(|call| call.positional.into_iter().next());
    let values = values.flat_map(|value| match value {
        PyValue::List(items) => items,
        value => vec![value],
    });
    let names = values.filter_map(|value| match value {
        PyValue::Code(name) => Some(name),
        _ => None,
    });
    names.take(TARGETS_MAX).collect()
}

/// Maximum number of classes and functions that are read for one parser.
const TARGETS_MAX: usize = 16;

/// Returns the annotated fields of the top-level class `class`, without inherited ones.
pub(super) fn class_fields(text: &str, class: &str) -> Vec<PyParameter> {
    let is_header = |line: &str| {
        let rest = line.strip_prefix("class ").and_then(|rest| rest.strip_prefix(class));
        rest.is_some_and(|rest| rest.starts_with([':', '(']))
    };
    let lines = text.lines().skip_while(|line| !is_header(line)).skip(1);
    let lines = lines.filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));

    let mut statements: Vec<String> = Vec::new();
    let mut body_indent = None;
    let mut is_in_string = false;
    for line in lines {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        if indent == 0 && !is_in_string {
            break;
        }

        let starts_statement = indent <= *body_indent.get_or_insert(indent)
            && !is_in_string
            && !code.starts_with([')', ']', '}']);
        match statements.last_mut() {
            Some(statement) if !starts_statement => statement.extend(["\n", code]),
            _ => statements.push(code.to_owned()),
        }
        is_in_string ^= (code.matches("\"\"\"").count() + code.matches("'''").count()) % 2 == 1;
    }
    statements.iter().filter_map(|statement| field(statement)).collect()
}

/// Parses `name: type = default`, which has the syntax of a function's parameter.
fn field(statement: &str) -> Option<PyParameter> {
    let (name, _) = statement.split_once(':')?;
    if !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
        return None;
    }

    let mut field = signature(&format!("def f({statement}\n)"), "f").into_iter().next()?;
    let call = field.call.take_if(|call| call.method() == "field");
    if let Some(default) = call.as_ref().and_then(|call| call.keyword("default")) {
        field.default = Some(default.clone());
    }
    Some(field)
}

/// Returns the parameters that `tyro.cli` turns into flags. There are none if the script configures
/// tyro, which can change their form.
pub(super) fn tyro_parameters(text: &str) -> Vec<PyParameter> {
    if text.contains("tyro.conf") {
        return Vec::new();
    }

    let parameters_of = |target: &String| [class_fields(text, target), signature(text, target)];
    passed_to(text, "tyro.cli").iter().flat_map(parameters_of).flatten().collect()
}
