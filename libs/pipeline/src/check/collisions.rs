//! Detects names that map to the same environment variable, and overlapping paths.

use std::collections::BTreeMap;
use std::ops::Range;

use runyard_types::Name;

use crate::codes::Code;
use crate::env::variable_suffix;
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let params = draft.param_names.iter().map(|(name, span)| (name, span.clone()));
    variables(cx, "parameters", "RUNYARD_PARAM_", params);
    for stage in &draft.stages {
        let spots = |pick: fn(&StagePart) -> Option<&Name>| {
            stage.spans.iter().filter_map(move |(spot, span)| Some((pick(spot)?, span.clone())))
        };
        let inputs = spots(|spot| match spot {
            StagePart::Input(name) => Some(name),
            _ => None,
        });
        variables(cx, "inputs", "RUNYARD_INPUT_", inputs);
        let axes = spots(|spot| match spot {
            StagePart::Axis(name) => Some(name),
            _ => None,
        });
        variables(cx, "axes", "RUNYARD_MATRIX_", axes);
        paths(cx, stage);
    }
}

fn variables<'d>(
    cx: &mut ReadContext<'_>,
    what: &str,
    prefix: &str,
    names: impl Iterator<Item = (&'d Name, Range<usize>)>,
) {
    let mut seen: BTreeMap<String, (&Name, Range<usize>)> = BTreeMap::new();
    for (name, span) in names {
        let suffix = variable_suffix(name.as_str());
        if let Some((other, place)) = seen.get(&suffix) {
            let message =
                format!("the {what} `{other}` and `{name}` both map to `${prefix}{suffix}`");
            // Report the error at whichever name comes later in the file.
            let (first, second) =
                if place.start < span.start { (place, &span) } else { (&span, place) };
            let (first, second) = (first.clone(), second.clone());
            cx.error(Code::NamesCollide, &second, message);
            cx.also(&first, "conflicts with this name");
            cx.help("rename one of them");
        } else {
            seen.insert(suffix, (name, span));
        }
    }
}

fn paths(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let outputs = stage.stage.outputs.iter().map(|(name, output)| {
        (output.path.as_str(), name, stage.spot(&StagePart::Output(name.clone())))
    });
    overlaps(cx, "outputs", outputs.collect());
    let inputs = stage.stage.inputs.iter().filter_map(|(name, input)| {
        Some((input.at.as_deref()?, name, stage.spot(&StagePart::Input(name.clone()))))
    });
    overlaps(cx, "inputs", inputs.collect());
    checkpoints(cx, stage);
}

/// Rejects inputs that overlap the checkpoint directory: their files would be mistaken for
/// checkpoints, and a `mount:` is read-only.
fn checkpoints(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    let Some(checkpoint) = &stage.stage.checkpoint else { return };
    let holds = |outer: &str, inner: &str| {
        inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    for (name, input) in &stage.stage.inputs {
        let Some(at) = &input.at else { continue };
        if holds(at, &checkpoint.path) || holds(&checkpoint.path, at) {
            let span = stage.spot(&StagePart::Checkpoint);
            let message =
                format!("checkpoint path `{}` overlaps the input `{name}`", checkpoint.path);
            cx.error(Code::PathsCollide, &span, message);
            cx.also(&stage.spot(&StagePart::Input(name.clone())), "input defined here");
            cx.help("use a separate directory for checkpoints");
        }
    }
}

/// Reports paths that are equal or nested. When paths are sorted by component, a parent comes
/// directly before its descendants.
fn overlaps(cx: &mut ReadContext<'_>, what: &str, mut paths: Vec<(&str, &Name, Range<usize>)>) {
    paths.sort_by(|a, b| a.0.split('/').cmp(b.0.split('/')).then(a.2.start.cmp(&b.2.start)));
    let mut outer: Option<(&str, &Name, Range<usize>)> = None;
    for (path, name, span) in paths {
        if let Some((outer_path, outer_name, outer_span)) = &outer {
            let inside = path.strip_prefix(outer_path);
            if inside.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
                let message = if path == *outer_path {
                    format!("the {what} `{outer_name}` and `{name}` have the same path `{path}`")
                } else {
                    format!(
                        "path `{path}` of `{name}` is inside path `{outer_path}` of `{outer_name}`"
                    )
                };
                cx.error(Code::PathsCollide, &span, message);
                cx.also(outer_span, "conflicts with this path");
                continue;
            }
        }
        outer = Some((path, name, span));
    }
}
