//! Implements `-o template=TEXT`, which prints one line per item with each `{field}` substituted.

use runyard_errors::{CliError, Result};
use serde_json::Value;

use crate::escape_controls;

/// A parsed output template: literal text and field references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<TemplatePart>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum TemplatePart {
    Text(String),
    /// A field path, such as `git.commit` or `stages.0.name`.
    Field(String),
}

impl Template {
    /// Parses a template such as `{name} {git.commit}\n`. Fields are in braces, `{{` and `}}` are
    /// literal braces, and `\n` and `\t` are as in C.
    pub fn parse(text: &str) -> std::result::Result<Self, String> {
        let mut parts = Vec::new();
        let mut literal = String::new();
        let mut chars = text.chars().peekable();

        while let Some(c) = chars.next() {
            match c {
                '{' | '}' if chars.peek() == Some(&c) => {
                    chars.next();
                    literal.push(c);
                }
                '{' => {
                    let mut is_closed = false;
                    let is_inside_braces = |c: &char| {
                        is_closed = *c == '}';
                        !is_closed
                    };
                    let field: String = chars.by_ref().take_while(is_inside_braces).collect();
                    if field.trim().is_empty() || !is_closed {
                        return Err("a `{` needs a field and its `}`, as in `{name}`; use `{{` for a literal brace".into());
                    }
                    parts.push(TemplatePart::Text(std::mem::take(&mut literal)));
                    parts.push(TemplatePart::Field(field.trim().to_owned()));
                }
                '}' => return Err("unmatched `}`; use `}}` for a literal brace".into()),
                '\\' => match chars.next() {
                    Some('n') => literal.push('\n'),
                    Some('t') => literal.push('\t'),
                    Some('\\') => literal.push('\\'),
                    unknown => {
                        return Err(format!(
                            "unknown escape `\\{}`; expected `\\n`, `\\t` or `\\\\`",
                            unknown.map(String::from).unwrap_or_default()
                        ));
                    }
                },
                c => literal.push(c),
            }
        }

        parts.push(TemplatePart::Text(literal));
        Ok(Self(parts))
    }

    /// Renders a document, or each of its items if it is a list.
    pub(super) fn render(&self, value: &Value) -> Result<String> {
        match value.get("items").and_then(Value::as_array) {
            Some(items) => items.iter().map(|item| self.render_line(item)).collect(),
            None => self.render_line(value),
        }
    }

    /// Renders one value, ending with a newline.
    pub(super) fn render_line(&self, value: &Value) -> Result<String> {
        let mut out = String::new();
        for part in &self.0 {
            match part {
                TemplatePart::Text(text) => out.push_str(text),
                TemplatePart::Field(path) => out.push_str(&render_field(value, path)?),
            }
        }

        if !out.ends_with('\n') {
            out.push('\n');
        }
        Ok(out)
    }
}

fn render_field(value: &Value, path: &str) -> Result<String> {
    let mut current = value;
    for key in path.split('.') {
        let next = match current {
            Value::Object(map) => map.get(key),
            Value::Array(items) => key.parse::<usize>().ok().and_then(|index| items.get(index)),
            _ => None,
        };
        current = next.ok_or_else(|| unknown_field_error(current, key, path))?;
    }

    Ok(match current {
        Value::Null => String::new(),
        Value::String(text) => escape_controls(text),
        Value::Array(_) | Value::Object(_) => current.to_string(),
        scalar => scalar.to_string(),
    })
}

fn unknown_field_error(parent: &Value, key: &str, path: &str) -> CliError {
    let error =
        CliError::usage(format!("unknown field `{key}` in template placeholder `{{{path}}}`"));
    match parent {
        Value::Object(map) => {
            let keys: Vec<&str> = map.keys().map(String::as_str).collect();
            error.help(format!("available fields: {}", keys.join(", ")))
        }
        Value::Array(items) => {
            error.help(format!("the parent is a list of length {}", items.len()))
        }
        _ => error.help("the parent is a scalar and has no fields"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shown(template: &str, value: &Value) -> Result<String> {
        Template::parse(template).expect("a template").render(value)
    }

    #[test]
    fn template_rejects_unclosed_brace_even_after_closed_one() {
        for text in ["{b", "{a} {b", "{a}{"] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn template_renders_one_line_per_item() {
        let list = json!({ "items": [
            { "name": "a-1", "git": { "commit": "0f" }, "n": 1, "tags": ["x"] },
            { "name": "a-2", "git": { "commit": null }, "n": 2, "tags": [] },
        ]});
        assert_eq!(
            shown("{name}\\t{git.commit} {{{n}}}", &list).expect("fits"),
            "a-1\t0f {1}\na-2\t {2}\n"
        );
        assert_eq!(shown("{tags}", &list).expect("fits"), "[\"x\"]\n[]\n");
        assert_eq!(
            shown("{items.1.name}", &json!({ "items": 3 })).expect_err("no list").kind,
            runyard_errors::CliErrorKind::Usage
        );
        assert_eq!(shown("{a.1}", &json!({ "a": [1, 2] })).expect("fits"), "2\n");
    }

    #[test]
    fn invalid_template_is_rejected_and_unknown_field_lists_alternatives() {
        for wrong in ["{", "{}", "{a", "}", "\\x", "{ }"] {
            assert!(Template::parse(wrong).is_err(), "{wrong}");
        }
        let error = shown("{nmae}", &json!({ "name": 1, "uid": 2 })).expect_err("no such field");
        assert!(error.render().contains("name, uid"), "{}", error.render());
    }

    #[test]
    fn a35_template_value_cannot_inject_terminal_escapes() {
        let text = shown("{a}", &json!({ "a": "x\u{1b}[2Jy" })).expect("fits");
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }
}
