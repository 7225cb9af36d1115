//! The entry points for parsing and validating a pipeline file.

use std::collections::{BTreeMap, BTreeSet};

use crate::check;
use crate::codes::Code;
use crate::diagnostic::{Diagnostic, Label, SourceFile};
use crate::lookalikes;
use crate::model::{Pipeline, SecretName};
use crate::read::{self, ReadContext};
use crate::yaml;

/// A successfully parsed pipeline file.
#[derive(Debug, Clone, PartialEq)]
pub struct Parsed {
    pub pipeline: Pipeline,
    /// The warnings, in file order.
    pub warnings: Vec<Diagnostic>,
    /// The local files that the pipeline refers to (`file:` inputs, `python:` files and warm-up
    /// requests), each with the location of its first mention. The caller must check that they
    /// exist.
    pub files: BTreeMap<String, Label>,
}

/// Parses and validates `source`. Diagnostics refer to it as `file_name`.
///
/// # Errors
/// Returns all errors and warnings in file order; at least one is a
/// [`Severity::Error`](crate::Severity::Error). If the text is not valid YAML, only that error is
/// reported. If characters such as a no-break space cause errors, only they are reported.
pub fn parse(file_name: &str, source: &str) -> Result<Parsed, Vec<Diagnostic>> {
    parse_as_typed(file_name, source).map_err(|found| {
        let diagnose = |text: &str| parse_as_typed(file_name, text).err().unwrap_or_default();
        let causes = lookalikes::blame(file_name, source, &found, diagnose);
        if causes.is_empty() { found } else { causes }
    })
}

fn parse_as_typed(file_name: &str, source: &str) -> Result<Parsed, Vec<Diagnostic>> {
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    let node = match yaml::read(source) {
        Ok(node) => node,
        Err(error) => {
            cx.error(error.code, &error.span, error.message);
            return Err(cx.finish());
        }
    };
    let draft = read::root(&mut cx, &node);
    let pipeline = check::check(&mut cx, draft);
    let refused = cx.has_errors();
    let files = std::mem::take(&mut cx.files);
    let diagnostics = cx.finish();
    match pipeline {
        Some(pipeline) if !refused => Ok(Parsed { pipeline, warnings: diagnostics, files }),
        _ => Err(diagnostics),
    }
}

/// Returns diagnostics for the secrets that an otherwise valid file declares or uses in `notify:`
/// but its project lacks. Only a coordinator knows which are `missing`.
pub fn missing_secrets(
    file_name: &str,
    source: &str,
    missing: &BTreeSet<SecretName>,
) -> Vec<Diagnostic> {
    let Ok(node) = yaml::read(source) else { return Vec::new() };
    let draft = read::root(&mut ReadContext::new(SourceFile::new(file_name, source)), &node);
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    let mut named = draft.notify_secrets;
    named.extend(draft.secrets);
    for (name, place) in named.iter().filter(|(name, _)| missing.contains(name)) {
        cx.error(Code::UnknownSecret, place, format!("the project has no secret `{name}`"));
        cx.help(format!("a project admin can set it with `runyard secrets set {name}`"));
    }
    cx.finish()
}
