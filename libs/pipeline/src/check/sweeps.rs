//! Resolves and checks references to sweeps, such as `search.best.model` and `search.top(3)`.
//!
//! A *link* is one stage's reference to another stage, its *target*.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::env::param_variable;
use crate::model::{Source, StageKind};
use crate::read::{
    LinkKind, PipelineDraft, ReadContext, StageDraft, StageLink, StagePart, TrialReference,
};

/// Rewrites `STAGE.best.OUTPUT` wherever `STAGE` is a sweep. The first pass cannot, because another
/// stage may have an output called `best.model`.
pub(super) fn resolve(draft: &mut PipelineDraft) {
    let sweeps = draft.stages.iter().filter(|stage| stage.is_sweep());
    let sweeps: BTreeSet<StageName> = sweeps.map(|stage| stage.stage.name.clone()).collect();
    let best_trial_output = |stage: &StageName, output: &Name| {
        if !sweeps.contains(stage) {
            return None;
        }
        let rest = output.as_str().strip_prefix("best.")?;
        Name::new(rest.strip_prefix("outputs.").unwrap_or(rest)).ok()
    };

    for stage in &mut draft.stages {
        for link in stage.links.iter_mut().filter(|link| link.trial_reference.is_none()) {
            if let Some(output) =
                link.output.as_ref().and_then(|name| best_trial_output(&link.to, name))
            {
                (link.output, link.trial_reference) =
                    (Some(output), Some(TrialReference::BestOutput));
            }
        }

        for input in stage.stage.inputs.values_mut() {
            if let Source::Output { stage, output } = &input.source
                && let Some(output) = best_trial_output(stage, output)
            {
                input.source = Source::BestTrial { stage: stage.clone(), output };
            }
        }

        if let StageKind::Gate(gate) = &mut stage.stage.kind
            && let Some(promote) = &mut gate.promote
            && let Some(output) = best_trial_output(&promote.stage, &promote.output)
        {
            promote.output = output;
        }
    }
}

/// Checks that a link names trials if and only if its target is a sweep. Returns whether the
/// link's output remains to be checked.
pub(super) fn check_link(cx: &mut ReadContext<'_>, link: &StageLink, target: &StageDraft) -> bool {
    let sweep = &link.to;
    let output = link.output.as_ref().map_or("", Name::as_str);
    let is_declared = link.output.as_ref().is_some_and(|output| target.declares_output(output));

    if !target.is_sweep() {
        if link.trial_reference.is_none() && (is_declared || !output.starts_with("best.")) {
            return true;
        }

        let message = format!("stage `{sweep}` has no trials, because it has no `tune`");
        cx.error(Code::SweepReference, &link.span, message);
        cx.related(&target.span, "stage defined here");
        cx.help(format!(
            "use `{sweep}.OUTPUT`, `{sweep}.metrics[\"NAME\"]` or `{sweep}.values.KEY`"
        ));
        return false;
    }

    let tune = target.stage.tune.as_deref();
    let (message, help) = match &link.trial_reference {
        None if matches!(link.kind, LinkKind::Needs | LinkKind::Results) => return true,
        None => {
            let message =
                format!("`{sweep}` is a sweep, so the reference must choose among its trials");
            (message, trial_selection_help(link, if is_declared { output } else { "OUTPUT" }))
        }
        Some(TrialReference::BestOutput)
            if !is_declared && (output == "value" || output.starts_with("params.")) =>
        {
            let reference = format!("{sweep}.best.{output}");
            let help =
                format!("pass it as a variable: `env: {{ NAME: \"${{{{ {reference} }}}}\" }}`");
            (format!("`{reference}` is a value, not an output"), help)
        }
        Some(TrialReference::BestParam(name)) => {
            let names: Vec<_> = target.hyperparameters().map(|(name, _)| name.as_str()).collect();
            if tune.is_some() && !names.contains(&name.as_str()) {
                let message = format!("sweep `{sweep}` has no hyperparameter `{}`", excerpt(name));
                cx.error(Code::UnknownName, &link.span, message);
                if !cx.suggest(name, names.iter().copied()) {
                    cx.help(format!("available hyperparameters: {}", names.join(", ")));
                }
            }
            return true;
        }
        Some(TrialReference::Top(count)) => match tune.filter(|tune| tune.trials < *count) {
            Some(tune) => (
                format!(
                    "`top({count})` asks for more than the {} trials of `{sweep}`",
                    tune.trials
                ),
                "ask for fewer, or raise `trials`".to_owned(),
            ),
            None if link.output.is_none() && target.stage.outputs.is_empty() => (
                format!("the trials of `{sweep}` have no outputs"),
                "declare one: `outputs: { model: PATH }`".to_owned(),
            ),
            None => return true,
        },
        Some(TrialReference::BestOutput | TrialReference::BestValue) => return true,
    };

    cx.error(Code::SweepReference, &link.span, message);
    cx.help(help);
    false
}

/// Returns the remedy for a reference that treats a sweep as a single task.
fn trial_selection_help(link: &StageLink, output: &str) -> String {
    let sweep = &link.to;
    match link.kind {
        LinkKind::Expression => format!("use `{sweep}.best.value` or `{sweep}.best.params.NAME`"),
        LinkKind::Input => format!("use `{sweep}.best.{output}` or `{sweep}.top(3).{output}`"),
        LinkKind::Promote | LinkKind::Needs | LinkKind::Results => {
            format!("use `{sweep}.best.{output}`")
        }
    }
}

/// Rejects a hyperparameter that has the variable of a run parameter with another name, and a gate
/// that compares several trials with one model.
pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let params: BTreeMap<_, _> =
        draft.param_names.iter().map(|(name, span)| (param_variable(name), (name, span))).collect();

    for stage in &draft.stages {
        for (name, span) in stage.hyperparameters() {
            let variable = param_variable(name);
            let Some((param_name, param_span)) =
                params.get(&variable).filter(|(param_name, _)| *param_name != name)
            else {
                continue;
            };

            let message = format!(
                "the hyperparameter `{name}` and the parameter `{param_name}` both map to `${variable}`"
            );
            cx.error(Code::NamesCollide, span, message);
            cx.related(param_span, "conflicts with this name");
            cx.help("use the same name to override the parameter in trials, or rename one of them");
        }
        reject_top_trials_comparison(cx, draft, stage);
    }
}

fn reject_top_trials_comparison(
    cx: &mut ReadContext<'_>,
    draft: &PipelineDraft,
    gate: &StageDraft,
) {
    let StageKind::Gate(settings) = &gate.stage.kind else { return };
    let Some(against) = &settings.against else { return };
    let Some(evaluation) = draft.stages.iter().find(|stage| stage.stage.name == settings.results)
    else {
        return;
    };

    for input in
        evaluation.stage.evaluates.iter().filter_map(|name| evaluation.stage.inputs.get(name))
    {
        if let Source::TopTrials { stage, .. } = &input.source {
            let message = format!(
                "`{}` holds several models, so it cannot be compared with `{}`",
                input.source, against.model
            );
            cx.error(Code::SweepReference, &gate.span_of(&StagePart::Against), message);
            cx.related(&evaluation.span, "evaluation defined here");
            cx.help(format!(
                "evaluate `{stage}.best.OUTPUT`, or combine the models in another stage"
            ));
        }
    }
}
