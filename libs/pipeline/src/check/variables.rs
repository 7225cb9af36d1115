//! Warns about unused parameters, variables that will not be set, and `torchrun` in commands. These are
//! only warnings, because a script can read its environment in ways that are not visible here.

use std::collections::BTreeSet;

use runyard_types::Launch;

use crate::codes::Code;
use crate::env::{input_variable, matrix_variable, param_variable};
use crate::expr::{Expr, Reference, Template};
use crate::model::{Stage, StageKind};
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let params: Vec<_> = draft.param_names.iter().map(|(name, _)| param_variable(name)).collect();
    for stage in &draft.stages {
        unknown(cx, stage, &params);
        check_torchrun_stage(cx, stage);
    }
    unused(cx, draft);
}

fn unused(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let stages = || draft.stages.iter().map(|stage| &stage.stage);
    if stages().any(|stage| stage.args.is_some()) {
        return;
    }
    let mut used = BTreeSet::new();
    for stage in stages() {
        if let Some(expr) = stage.condition.as_deref().and_then(|text| Expr::parse(text).ok()) {
            used.extend(expr.references().filter_map(|(reference, _)| parameter(reference)));
        }
        for template in stage.env.values().filter_map(|text| Template::parse(text).ok()) {
            used.extend(template.references().filter_map(|(reference, _)| parameter(reference)));
        }
    }
    let group = draft.concurrency.as_ref().map(|(concurrency, _)| &concurrency.group);
    if let Some(template) = group.and_then(|text| Template::parse(text).ok()) {
        used.extend(template.references().filter_map(|(reference, _)| parameter(reference)));
    }
    // Also count mentions without `$`, such as `os.environ["RUNYARD_PARAM_LR"]`.
    let read: BTreeSet<_> =
        stages().filter_map(Stage::command).flat_map(|run| mentions(run, false)).collect();
    for (name, span) in &draft.param_names {
        let variable = param_variable(name);
        if !used.contains(name.as_str()) && !read.contains(variable.as_str()) {
            let text = format!("parameter `{name}` is not referenced by any stage");
            cx.warn(Code::UnusedParameter, span, text);
            cx.help(format!(
                "use `${variable}` in a command; ignore this if a script reads it, since it is passed to \
                 every stage"
            ));
        }
    }
}

fn parameter(reference: &Reference) -> Option<String> {
    match reference {
        Reference::Param(name) => Some(name.clone()),
        _ => None,
    }
}

/// Returns the `RUNYARD_…` words in a command. If `expanded` is set, returns only those preceded by
/// `$` or `${`.
fn mentions(run: &str, expanded: bool) -> impl Iterator<Item = &str> {
    run.match_indices("RUNYARD_").filter_map(move |(at, _)| {
        let before = &run[..at];
        if expanded && !before.ends_with('$') && !before.ends_with("${") {
            return None;
        }
        let word = &run[at..];
        let end = word.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        Some(&word[..end.unwrap_or(word.len())])
    })
}

fn unknown(cx: &mut ReadContext<'_>, stage: &StageDraft, params: &[String]) {
    let Some(run) = stage.stage.command() else { return };
    let inputs = stage.spans.keys().filter_map(|spot| match spot {
        StagePart::Input(name) => Some(input_variable(name)),
        StagePart::Axis(name) => Some(matrix_variable(name)),
        _ => None,
    });
    let known: BTreeSet<_> = inputs.chain(params.iter().cloned()).collect();
    let mut said = BTreeSet::new();
    for word in mentions(run, true) {
        let is_ours = ["RUNYARD_INPUT_", "RUNYARD_PARAM_", "RUNYARD_MATRIX_"]
            .iter()
            .any(|prefix| word.starts_with(prefix));
        if !is_ours || known.contains(word) || !said.insert(word) {
            continue;
        }
        let message = format!("`${word}` will not be set in `{}`", stage.stage.name);
        let at = run.find(word).unwrap_or(0);
        let place = cx.inner(&stage.spot(&StagePart::Run), run, &(at..at + word.len()));
        cx.warn(Code::UnknownVariable, &place, message);
        let near = crate::diagnostic::nearest(word, known.iter().map(String::as_str));
        // All candidates share a prefix, which inflates their similarity, so also require a small
        // edit distance.
        match near.filter(|near| strsim::levenshtein(near, word) <= 3) {
            Some(near) => cx.help(format!("did you mean `${near}`?")),
            None => cx.help("declare the corresponding input, parameter or matrix axis"),
        }
    }
}

fn check_torchrun_stage(cx: &mut ReadContext<'_>, stage: &StageDraft) {
    if matches!(stage.stage.kind, StageKind::Gate(_) | StageKind::Deploy(_)) {
        return;
    }
    let Some(run) = stage.stage.run.as_deref() else { return };
    if run.split_whitespace().next() != Some("torchrun") {
        return;
    }
    let message = match stage.stage.launch {
        Launch::PerGpu => {
            "`launch: per-gpu` starts one process per device, and `torchrun` would start more inside each"
        }
        Launch::Torchrun => {
            "`launch: torchrun` prepends `torchrun` to the command, but `run` already begins with it"
        }
        Launch::None => {
            "`run` begins with `torchrun`, but Runyard can start these processes itself"
        }
    };
    cx.warn(Code::TorchrunInRun, &stage.spot(&StagePart::Run), message);
    cx.help(match stage.stage.launch {
        Launch::Torchrun => "remove `torchrun` from the command, e.g. `python train.py`",
        Launch::PerGpu | Launch::None => {
            "remove `torchrun` from the command and use `launch: per-gpu`"
        }
    });
}
