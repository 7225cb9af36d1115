//! The entry points for parsing and validating a pipeline file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::StageName;

use crate::check;
use crate::codes::Code;
use crate::diagnostic::{Diagnostic, Label, SourceFile, excerpt};
use crate::imports::load_files;
use crate::lookalikes;
use crate::model::{Pipeline, SecretName, Stage, StageKind, StageWarning};
use crate::read::{self, PipelineDraft, ReadContext, StagePart};
use crate::snapshot_paths::matches_no_file;

/// A successfully parsed pipeline file.
#[derive(Debug, Clone, PartialEq)]
pub struct Parsed {
    pub pipeline: Pipeline,
    /// The warnings that are not silenced, in file order.
    pub warnings: Vec<Diagnostic>,
    /// The warnings that `ignore-warnings:` silences.
    pub silenced_warnings: Vec<Diagnostic>,
    /// The warnings of both lists that are about a gate or an evaluation.
    pub verdict_warnings: Vec<StageWarning>,
    /// The local files that the pipeline refers to (`file:` inputs, `python:` files and warm-up
    /// requests), each with the location of its first mention. The caller must check that they
    /// exist.
    pub files: BTreeMap<String, Label>,
    /// The dataset's name and the path of each `local:`. Only the CLI acts on them, so no run stores them.
    pub local_copies: BTreeSet<(String, String)>,
}

/// Parses and validates `source`. Diagnostics refer to it as `file_name`.
///
/// A file with `import:` must be completed as a [`PipelineText`](crate::PipelineText). Parameters that
/// choose versions or resources have their defaults, so a run needs [`parse_with_params`].
///
/// # Errors
/// Returns all errors and warnings in file order; at least one is a
/// [`Severity::Error`](crate::Severity::Error). If the text is not valid YAML, only that error is
/// reported. If characters such as a no-break space cause errors, only they are reported.
pub fn parse(file_name: &str, source: &str) -> Result<Parsed, Vec<Diagnostic>> {
    let parsed = parse_with_params(file_name, source, &BTreeMap::new())?;

    // A trigger's values fail here, and not only when it fires.
    let choosing_params = parsed.pipeline.choosing_params();
    let chooses = |name: &String| choosing_params.iter().any(|param| param.as_str() == name);
    for params in parsed.pipeline.triggers.param_sets() {
        if params.keys().any(chooses) {
            parse_verbatim(file_name, source, params)?;
        }
    }
    Ok(parsed)
}

/// Like [`parse`], with `params` instead of the defaults where they choose versions or resources.
/// [`resolve_params`](crate::resolve_params) checks the others.
///
/// # Errors
/// Fails like [`parse`]. An error that a value causes names the parameter and the value.
pub fn parse_with_params(
    file_name: &str,
    source: &str,
    params: &BTreeMap<String, String>,
) -> Result<Parsed, Vec<Diagnostic>> {
    parse_verbatim(file_name, source, params).map_err(|diagnostics| {
        let diagnose =
            |text: &str| parse_verbatim(file_name, text, params).err().unwrap_or_default();
        let lookalike_errors =
            lookalikes::find_character_errors(file_name, source, &diagnostics, diagnose);
        if lookalike_errors.is_empty() { diagnostics } else { lookalike_errors }
    })
}

/// Returns what a stored file declares, even if this release refuses it. The result is for describing the
/// file and for its `notify:`, and must never run. `None` if the file has no name or no valid graph.
pub fn parse_despite_errors(
    file_name: &str,
    source: &str,
    params: &BTreeMap<String, String>,
) -> Option<Pipeline> {
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    cx.choices.overrides.clone_from(params);
    let trees = load_files(&mut cx)?;
    let draft = read::read_root(&mut cx, &trees);
    check::check(&mut cx, draft)
}

fn parse_verbatim(
    file_name: &str,
    source: &str,
    params: &BTreeMap<String, String>,
) -> Result<Parsed, Vec<Diagnostic>> {
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    cx.choices.overrides.clone_from(params);
    let Some(trees) = load_files(&mut cx) else { return Err(cx.finish()) };

    let draft = read::read_root(&mut cx, &trees);
    let ignored = cx.ignored_warnings.clone();
    let spans = gate_and_evaluation_spans(&draft);
    let args_spans = check::args_spans(&draft);
    let pipeline = check::check(&mut cx, draft);
    if let Some(pipeline) = &pipeline {
        check::check_false_values(&mut cx, pipeline, &args_spans);
    }

    let has_errors = cx.has_errors();
    let files = std::mem::take(&mut cx.required_files);
    let local_copies = std::mem::take(&mut cx.local_copies);
    let diagnostics = cx.finish();
    let verdict_warnings = warnings_within(&spans, &diagnostics);
    let (silenced_warnings, diagnostics) =
        diagnostics.into_iter().partition(|it| it.is_silenced_by(&ignored));
    match pipeline {
        Some(pipeline) if !has_errors => Ok(Parsed {
            pipeline,
            warnings: diagnostics,
            silenced_warnings,
            verdict_warnings,
            files,
            local_copies,
        }),
        _ => Err(diagnostics),
    }
}

/// A stage, and the locations of its name and its values. A YAML alias can put those anywhere.
type StageSpans = (StageName, Vec<Range<usize>>);

fn gate_and_evaluation_spans(draft: &PipelineDraft) -> Vec<StageSpans> {
    let stages = draft.stages.iter();
    stages
        .filter(|it| matches!(it.stage.kind, StageKind::Gate(_) | StageKind::Evaluation))
        .map(|draft| {
            let overlaps = draft.overlap.iter().map(|overlap| &overlap.train.span);
            let spans = draft.spans.values().chain(overlaps).chain([&draft.span]);
            (draft.stage.name.clone(), spans.cloned().collect())
        })
        .collect()
}

/// Returns the first few diagnostics that point into each of `stages`.
fn warnings_within(stages: &[StageSpans], diagnostics: &[Diagnostic]) -> Vec<StageWarning> {
    const PER_STAGE_MAX: usize = 20;

    let mut warnings = Vec::new();
    for (stage, spans) in stages {
        let is_within = |position| spans.iter().any(|span| span.contains(&position));
        let found = diagnostics.iter().filter(|it| it.position().is_some_and(is_within));
        warnings.extend(found.take(PER_STAGE_MAX).map(
            |Diagnostic { code, message, help, .. }| {
                let help = help.as_ref().map(|help| format!("; {help}")).unwrap_or_default();
                StageWarning::new(stage, *code, format!("{message}{help}"))
            },
        ));
    }
    warnings
}

/// Returns diagnostics for the secrets that an otherwise valid file declares or uses in `notify:`
/// but its project lacks. Only a coordinator knows which are `missing`.
pub fn missing_secrets(
    file_name: &str,
    source: &str,
    missing: &BTreeSet<SecretName>,
) -> Vec<Diagnostic> {
    let draft = read_draft(file_name, source);

    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    let mut secret_spans = draft.notify_secrets;
    secret_spans.extend(draft.secrets);
    for (name, span) in secret_spans.iter().filter(|(name, _)| missing.contains(name)) {
        cx.error(Code::UnknownSecret, span, format!("the project has no secret `{name}`"));
        cx.help(format!("a project admin can set it with `runyard secrets set {name}`"));
    }
    cx.finish()
}

/// Returns an error for each pattern under the `test.files` of `stages` that matches none of `paths`,
/// the files of the code snapshot. The file that was meant would otherwise count as part of the model.
pub fn missing_test_files<'s>(
    file_name: &str,
    source: &str,
    stages: impl IntoIterator<Item = &'s Stage>,
    paths: &[&str],
) -> Vec<Diagnostic> {
    let tests = stages.into_iter().filter_map(|stage| stage.test.as_ref());
    let mut patterns: BTreeSet<_> = tests.flat_map(|test| &test.files).collect();
    patterns.retain(|pattern| matches_no_file(pattern, paths));
    if patterns.is_empty() {
        return Vec::new();
    }

    let draft = read_draft(file_name, source);
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    for pattern in patterns {
        let part = StagePart::TestFile(pattern.clone());
        let span = draft.stages.iter().find_map(|stage| stage.spans.get(&part).cloned());
        let message =
            format!("`{}` in `test.files` matches no file of the code snapshot", excerpt(pattern));
        cx.error(Code::MissingFile, &span.unwrap_or_default(), message);
        cx.help(if pattern.starts_with('!') {
            "`test.files` does not support `!`; list only the files of the test"
        } else {
            "correct the pattern or the ignore rules; name an input under `test.inputs` instead"
        });
    }
    cx.finish()
}

/// Reads a valid file again, for the locations of its values.
fn read_draft(file_name: &str, source: &str) -> PipelineDraft {
    let mut cx = ReadContext::new(SourceFile::new(file_name, source));
    load_files(&mut cx).map(|trees| read::read_root(&mut cx, &trees)).unwrap_or_default()
}
