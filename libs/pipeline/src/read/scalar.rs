//! Parses scalar values: strings, numbers, durations, sizes, choices, paths and glob patterns.
//!
//! In each method, `subject` names the value in error messages.

use std::fmt;
use std::ops::RangeInclusive;

use runyard_types::{ByteSize, DurationMs, IdError};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::number::parse_float;
use crate::patterns::check_glob_syntax;
use crate::read::context::{ReadContext, format_alternatives};
use crate::yaml::{YamlNode, YamlValue};

/// Maximum length of a path or pattern, in bytes.
const PATH_BYTES_MAX: usize = 1_024;

/// Returns the text of a scalar of any type.
fn scalar_text(node: &YamlNode) -> Option<&str> {
    match &node.value {
        YamlValue::Text(text) | YamlValue::Number(text) => Some(text),
        YamlValue::Bool(true) => Some("true"),
        YamlValue::Bool(false) => Some("false"),
        YamlValue::Null | YamlValue::List(_) | YamlValue::Map(_) => None,
    }
}

impl ReadContext<'_> {
    /// Parses a string. A number or bool is taken as written.
    pub(crate) fn text<'n>(&mut self, node: &'n YamlNode, subject: &str) -> Option<&'n str> {
        let text = scalar_text(node);
        match text {
            None => self.report_wrong_type(node, subject, "a string"),
            Some(text) if text.contains('\0') => {
                let message = format!("{subject} contains a NUL character");
                self.error(Code::OutOfRange, &node.span, message);
                return None;
            }
            Some(_) => {}
        }
        text
    }

    /// Parses a non-blank string.
    pub(crate) fn non_blank<'n>(&mut self, node: &'n YamlNode, subject: &str) -> Option<&'n str> {
        let text = self.text(node, subject)?;
        if text.trim().is_empty() {
            self.error(Code::OutOfRange, &node.span, format!("{subject} is empty"));
            return None;
        }
        Some(text)
    }

    /// Returns the items of a list, treating a scalar as a list of one.
    pub(crate) fn items<'n>(&mut self, node: &'n YamlNode, subject: &str) -> Vec<&'n YamlNode> {
        match &node.value {
            YamlValue::List(items) => items.iter().collect(),
            YamlValue::Map(_) | YamlValue::Null => {
                self.report_wrong_type(node, subject, "a string or a list");
                Vec::new()
            }
            YamlValue::Bool(_) | YamlValue::Number(_) | YamlValue::Text(_) => vec![node],
        }
    }

    /// Returns the items of a list of 1 to `max` items, treating any other value as a list of one.
    pub(crate) fn one_or_many<'n>(
        &mut self,
        node: &'n YamlNode,
        subject: &str,
        max: usize,
    ) -> &'n [YamlNode] {
        let items = match &node.value {
            YamlValue::List(items) => items.as_slice(),
            YamlValue::Null => &[],
            _ => std::slice::from_ref(node),
        };

        if items.is_empty() {
            self.error(Code::OutOfRange, &node.span, format!("{subject} is empty"));
            self.help("add an item, or remove the key");
        } else if items.len() > max {
            let message = format!("{subject} has {} items; the limit is {max}", items.len());
            self.error(Code::OutOfRange, &node.span, message);
            return &[];
        }
        items
    }

    /// Parses `true` or `false`.
    pub(crate) fn boolean(&mut self, node: &YamlNode, subject: &str) -> Option<bool> {
        if let YamlValue::Bool(value) = node.value {
            return Some(value);
        }
        self.report_wrong_type(node, subject, "`true` or `false`");
        None
    }

    /// Parses a finite number, even if YAML read it as a string (`1e-5`, `"0.1"`).
    pub(crate) fn number(&mut self, node: &YamlNode, subject: &str) -> Option<f64> {
        let number = scalar_text(node).and_then(parse_float);
        if number.is_none() {
            self.report_invalid_number(node, subject, "a number");
        }
        number
    }

    /// Parses a number, where the suffixes `pt` and `%` mean hundredths.
    pub(crate) fn ratio(&mut self, node: &YamlNode, subject: &str) -> Option<f64> {
        let text = scalar_text(node).unwrap_or("");
        for suffix in ["pt", "%"] {
            if let Some(number) = text.strip_suffix(suffix).map(str::trim_end) {
                // Parse with an exponent, so that `2pt` is exactly the same float as `0.02`.
                if let Some(value) = parse_float(&format!("{number}e-2")) {
                    return Some(value);
                }
            }
        }
        self.number(node, subject)
    }

    /// Parses a percentage from 0.1% to 100% and returns it in thousandths.
    pub(crate) fn permille(&mut self, node: &YamlNode, subject: &str) -> Option<u16> {
        self.permille_in(node, subject, 1..=1_000)
    }

    /// Parses a percentage and returns it in thousandths, which must be within `allowed`.
    pub(crate) fn permille_in(
        &mut self,
        node: &YamlNode,
        subject: &str,
        allowed: RangeInclusive<u16>,
    ) -> Option<u16> {
        let text = self.text(node, subject)?;
        let (min, max) = (f64::from(*allowed.start()), f64::from(*allowed.end()));
        let parsed = text
            .strip_suffix('%')
            .and_then(|percent| parse_float(&format!("{}e1", percent.trim_end())));
        let permille =
            parsed.filter(|permille| (min..=max).contains(permille) && permille.fract() == 0.0);

        if permille.is_none() {
            let message = match parsed {
                Some(_) => format!("{subject} cannot be `{}`", excerpt(text)),
                None => format!("{subject} must be a percentage, but it is `{}`", excerpt(text)),
            };
            self.error(Code::OutOfRange, &node.span, message);
            let (min, max) = (min / 10.0, max / 10.0);
            self.help(format!(
                "use a value from `{min}%` to `{max}%`, with at most one decimal place"
            ));
        }

        // The cast is exact: the value was checked above to be whole and within `allowed`.
        permille.map(|permille| permille as u16)
    }

    fn report_invalid_number(&mut self, node: &YamlNode, subject: &str, expected: &str) {
        match scalar_text(node) {
            Some(text) => {
                let message =
                    format!("{subject} must be {expected}, but it is `{}`", excerpt(text));
                self.error(Code::WrongType, &node.span, message);
            }
            None => self.report_wrong_type(node, subject, expected),
        }
    }

    /// Parses an integer from `min` to `max`, inclusive.
    pub(crate) fn integer_between(
        &mut self,
        node: &YamlNode,
        subject: &str,
        min: u32,
        max: u32,
    ) -> Option<u32> {
        let text = scalar_text(node).filter(|text| {
            let digits = text.strip_prefix('-').unwrap_or(text);
            !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())
        });
        let Some(text) = text else {
            self.report_invalid_number(node, subject, "an integer");
            return None;
        };

        let value = text.parse().ok().filter(|value| (min..=max).contains(value));
        if value.is_none() {
            let message =
                format!("{subject} must be between {min} and {max}, but it is `{}`", excerpt(text));
            self.error(Code::OutOfRange, &node.span, message);
        }
        value
    }

    /// Parses a value with a unit, using the error from `parse` as the message.
    pub(crate) fn quantity<T, E: fmt::Display>(
        &mut self,
        node: &YamlNode,
        subject: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let Some(text) = scalar_text(node) else {
            self.report_wrong_type(node, subject, "a quantity");
            return None;
        };

        match parse(text) {
            Ok(value) => Some(value),
            Err(error) => {
                self.error(Code::BadQuantity, &node.span, format!("{subject}: {error}"));
                None
            }
        }
    }

    /// Parses a nonzero duration.
    pub(crate) fn nonzero_duration(
        &mut self,
        node: &YamlNode,
        subject: &str,
    ) -> Option<DurationMs> {
        let value = self.quantity(node, subject, DurationMs::parse)?;
        self.require_above_zero(node, subject, value.get()).map(DurationMs)
    }

    /// Parses a nonzero size.
    pub(crate) fn nonzero_size(&mut self, node: &YamlNode, subject: &str) -> Option<ByteSize> {
        let value = self.quantity(node, subject, ByteSize::parse)?;
        self.require_above_zero(node, subject, value.get()).map(ByteSize)
    }

    /// Rejects a quantity of zero.
    pub(crate) fn require_above_zero(
        &mut self,
        node: &YamlNode,
        subject: &str,
        value: u64,
    ) -> Option<u64> {
        if value == 0 {
            self.error(
                Code::OutOfRange,
                &node.span,
                format!("{subject} must be greater than zero"),
            );
            self.help("omit the key to use the default");
            return None;
        }
        Some(value)
    }

    /// Parses one of a fixed set of keywords.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        node: &YamlNode,
        subject: &str,
        choices: &[(&'static str, T)],
    ) -> Option<T> {
        let text = self.text(node, subject)?;
        if let Some((_, value)) = choices.iter().find(|(word, _)| *word == text) {
            return Some(*value);
        }

        let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        let message = format!(
            "{subject} must be {}, but it is `{}`",
            format_alternatives(&words),
            excerpt(text)
        );
        self.error(Code::OutOfRange, &node.span, message);
        self.suggest(text, words);
        None
    }

    /// Parses and validates a name.
    pub(crate) fn name<N>(
        &mut self,
        node: &YamlNode,
        subject: &str,
        parse: impl Fn(&str) -> Result<N, IdError>,
    ) -> Option<N> {
        let text = self.text(node, subject)?;
        match parse(text) {
            Ok(name) => Some(name),
            Err(error) => {
                self.error(Code::BadName, &node.span, error.to_string());
                None
            }
        }
    }

    /// Parses a path relative to the workspace, removing `./` and any trailing `/`.
    pub(crate) fn workspace_path(&mut self, node: &YamlNode, subject: &str) -> Option<String> {
        let text = self.text(node, subject)?;
        match relative_path(text) {
            Ok(path) => Some(path),
            Err(reason) => {
                let message = format!("{subject} `{}` {reason}", excerpt(text));
                self.error(Code::BadPath, &node.span, message);
                self.help(
                    "paths are relative to the working directory, which is the code snapshot",
                );
                None
            }
        }
    }

    /// Parses glob patterns relative to the workspace.
    pub(crate) fn globs(&mut self, node: &YamlNode, subject: &str) -> Vec<String> {
        self.items(node, subject).into_iter().filter_map(|item| self.glob(item, subject)).collect()
    }

    /// Parses one glob pattern, relative to the workspace.
    pub(crate) fn glob(&mut self, node: &YamlNode, subject: &str) -> Option<String> {
        let pattern = self.workspace_path(node, subject)?;
        if let Err(reason) = check_glob_syntax(&pattern) {
            let message = format!("{subject} `{}`: {reason}", excerpt(&pattern));
            self.error(Code::BadGlob, &node.span, message);
            return None;
        }
        Some(pattern)
    }
}

/// Normalises a relative path. On failure, returns the reason, phrased as the end of a sentence.
pub(crate) fn relative_path(text: &str) -> Result<String, &'static str> {
    if text.len() > PATH_BYTES_MAX {
        return Err("is longer than 1,024 bytes");
    }
    if text.chars().any(char::is_control) {
        return Err("contains control characters");
    }
    if text.starts_with(['/', '~', '\\']) || text.as_bytes().get(1) == Some(&b':') {
        return Err("is not relative");
    }
    if text.split(['/', '\\']).any(|part| part == "..") {
        return Err("escapes the workspace with `..`");
    }

    let parts: Vec<_> = text.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    if parts.is_empty() {
        return Err("does not name anything inside the workspace");
    }
    Ok(parts.join("/"))
}

/// Validates an absolute host path. On failure, returns the reason, phrased as the end of a
/// sentence.
pub(crate) fn host_path(text: &str) -> Result<String, &'static str> {
    match text.strip_prefix('/') {
        None => Err("is not absolute"),
        Some("") => Err("is the host's root directory"),
        Some(rest) => relative_path(rest).map(|path| format!("/{path}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_are_normalised_or_refused() {
        assert_eq!(relative_path("./out//a/"), Ok("out/a".into()));
        assert_eq!(relative_path("a..b/c"), Ok("a..b/c".into()));
        for bad in ["", ".", "./", "..", "a/../b", "/etc", "~", "~/x", "a\\..\\b", "C:/x", "a\0b"] {
            assert!(relative_path(bad).is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn a14_host_paths_must_be_absolute_without_parent_components() {
        assert_eq!(host_path("/mnt/nas/"), Ok("/mnt/nas".into()));
        for bad in ["mnt", "/", "/a/../b", "//"] {
            assert!(host_path(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
