//! From text to a pipeline.

use std::collections::{BTreeMap, BTreeSet};

use crate::check;
use crate::codes::Code;
use crate::diagnostic::{Diagnostic, Label, SourceFile};
use crate::model::{Pipeline, SecretName};
use crate::read::{self, ReadContext};
use crate::yaml;

/// A file that was accepted.
#[derive(Debug, Clone, PartialEq)]
pub struct Parsed {
    pub pipeline: Pipeline,
    /// In the order of the file.
    pub warnings: Vec<Diagnostic>,
    /// The files that must lie beside it, each with the place that names it first: `file:` inputs,
    /// those of `python:`, warm-up requests. Whether they do, the caller can tell.
    pub files: BTreeMap<String, Label>,
}

/// Reads `source`; `file_name` is what diagnostics call it.
///
/// # Errors
/// Everything that is wrong with the file and, beside it, its warnings, in the order of the file; at
/// least one is a [`Severity::Error`](crate::Severity::Error). Only a text that is not YAML is reported
/// alone.
pub fn parse(file_name: &str, source: &str) -> Result<Parsed, Vec<Diagnostic>> {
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

/// The findings of a file that was accepted, and whose project lacks some of its secrets: that only a coordinator knows.
pub fn missing_secrets(
    file_name: &str,
    source: &str,
    missing: &BTreeSet<SecretName>,
) -> Vec<Diagnostic> {
    let Ok(node) = yaml::read(source) else { return Vec::new() };
    let draft = read::root(&mut ReadContext::new(SourceFile::new(file_name, source)), &node);
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    for (name, place) in draft.secrets.iter().filter(|(name, _)| missing.contains(name)) {
        cx.error(Code::UnknownSecret, place, format!("the project has no secret `{name}`"));
        cx.help(format!("an admin of the project sets it: `runyard secrets set {name}`"));
    }
    cx.finish()
}
