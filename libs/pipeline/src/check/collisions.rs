//! Detects names that map to the same environment variable, and overlapping paths.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::Name;

use crate::codes::Code;
use crate::env::variable_suffix;
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let params = draft.param_names.iter().map(|(name, span)| (name, span.clone()));
    check_variable_names(cx, "parameters", "RUNYARD_PARAM_", params);

    for stage in &draft.stages {
        let names_of = |name_of: fn(&StagePart) -> Option<&Name>| {
            stage.spans.iter().filter_map(move |(part, span)| Some((name_of(part)?, span.clone())))
        };

        let inputs = names_of(|part| match part {
            StagePart::Input(name) => Some(name),
            _ => None,
        });
        check_variable_names(cx, "inputs", "RUNYARD_INPUT_", inputs);

        let axes = names_of(|part| match part {
            StagePart::Axis(name) => Some(name),
            _ => None,
        });
        check_variable_names(cx, "axes", "RUNYARD_MATRIX_", axes);

        check_paths(cx, stage);
    }
}

fn check_variable_names<'d>(
    cx: &mut ReadContext<'_>,
    plural_noun: &str,
    prefix: &str,
    names: impl Iterator<Item = (&'d Name, Range<usize>)>,
) {
    let mut by_suffix: BTreeMap<String, (&Name, Range<usize>)> = BTreeMap::new();
    for (name, span) in names {
        let suffix = variable_suffix(name.as_str());
        if let Some((other_name, other_span)) = by_suffix.get(&suffix) {
            let message = format!(
                "the {plural_noun} `{other_name}` and `{name}` both map to `${prefix}{suffix}`"
            );
            // Report the error at whichever name comes later in the file.
            let (first, second) = if other_span.start < span.start {
                (other_span, &span)
            } else {
                (&span, other_span)
            };
            let (first, second) = (first.clone(), second.clone());
            cx.error(Code::NamesCollide, &second, message);
            cx.related(&first, "conflicts with this name");
            cx.help("rename one of them");
        } else {
            by_suffix.insert(suffix, (name, span));
        }
    }
}

fn check_paths(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let outputs = stage.stage.outputs.iter().map(|(name, output)| {
        (output.path.as_str(), name, stage.span_of(&StagePart::Output(name.clone())))
    });
    check_overlaps(cx, "outputs", outputs.collect());

    let inputs = stage.stage.inputs.iter().filter_map(|(name, input)| {
        Some((input.at.as_deref()?, name, stage.span_of(&StagePart::Input(name.clone()))))
    });
    check_overlaps(cx, "inputs", inputs.collect());

    check_checkpoint_path(cx, stage);
}

/// Rejects inputs that overlap the checkpoint directory: their files would be mistaken for
/// checkpoints, and a `mount:` is read-only.
fn check_checkpoint_path(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let Some(checkpoint) = &stage.stage.checkpoint else { return };
    let contains = |outer: &str, inner: &str| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };

    for (name, input) in &stage.stage.inputs {
        let Some(input_path) = &input.at else { continue };
        if contains(input_path, &checkpoint.path) || contains(&checkpoint.path, input_path) {
            let span = stage.span_of(&StagePart::Checkpoint);
            let message =
                format!("checkpoint path `{}` overlaps the input `{name}`", checkpoint.path);
            cx.error(Code::PathsCollide, &span, message);
            cx.related(&stage.span_of(&StagePart::Input(name.clone())), "input defined here");
            cx.help("use a separate directory for checkpoints");
        }
    }
}

/// Reports paths that are equal or nested. When paths are sorted by component, a parent comes
/// directly before its descendants.
fn check_overlaps(
    cx: &mut ReadContext<'_>,
    plural_noun: &str,
    mut paths: Vec<(&str, &Name, Range<usize>)>,
) {
    paths.sort_by(|(a_path, _, a_span), (b_path, _, b_span)| {
        a_path.split('/').cmp(b_path.split('/')).then(a_span.start.cmp(&b_span.start))
    });

    let mut outer: Option<(&str, &Name, Range<usize>)> = None;
    for (path, name, span) in paths {
        if let Some((outer_path, outer_name, outer_span)) = &outer {
            let relative = path.strip_prefix(outer_path);
            if relative.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
                let message = if path == *outer_path {
                    format!(
                        "the {plural_noun} `{outer_name}` and `{name}` have the same path `{path}`"
                    )
                } else {
                    format!(
                        "path `{path}` of `{name}` is inside path `{outer_path}` of `{outer_name}`"
                    )
                };
                cx.error(Code::PathsCollide, &span, message);
                cx.related(outer_span, "conflicts with this path");
                continue;
            }
        }
        outer = Some((path, name, span));
    }
}
