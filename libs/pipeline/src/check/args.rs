//! Rejects an `args:` whose parameters might not reach the stage's program.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::env::param_variable;
use crate::model::{ParamType, ParamValue, Pipeline};
use crate::read::{PipelineDraft, ReadContext, StagePart};
use crate::script::{args_obstacle, interpreter_name, is_shell, shebang};
use crate::switches::{LostFalse, lost_false_values};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    check_commands(cx, draft);
    check_if_false_names(cx, draft);
}

/// Returns where each stage with `args:` has that key.
pub(crate) fn args_spans(draft: &PipelineDraft) -> BTreeMap<StageName, Range<usize>> {
    let stages = draft.stages.iter().filter(|it| it.stage.args.is_some());
    stages.map(|it| (it.stage.name.clone(), it.span_of(&StagePart::Args))).collect()
}

/// Rejects a boolean without `if-false` that is false by default, in a trigger, in a trial, or in
/// the run for which the file is parsed.
pub(crate) fn check_false_values(
    cx: &mut ReadContext<'_>,
    pipeline: &Pipeline,
    args_spans: &BTreeMap<StageName, Range<usize>>,
) {
    let of_run = cx.choices.overrides.clone();
    let is_false = |name: &Name| {
        let mut given = pipeline.triggers.param_sets().chain([&of_run]);
        pipeline.params.get(name).is_some_and(|it| it.default == Some(ParamValue::Bool(false)))
            || given.any(|params| params.get(name.as_str()).is_some_and(|value| value == "false"))
    };
    for stage in &pipeline.stages {
        let Some(span) = args_spans.get(&stage.name) else { continue };
        for LostFalse { message, help } in lost_false_values(pipeline, stage, is_false) {
            cx.error(Code::ArgsMisplaced, span, message);
            cx.help(help);
        }
    }
}

/// Rejects the keys of `if-false` that name no boolean. A hyperparameter of any sweep counts,
/// because `defaults` apply to all stages.
fn check_if_false_names(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    // An invalid declaration has been reported already, so it counts as a boolean.
    let params = draft.param_names.iter().map(|(name, _)| name).filter(|name| {
        draft.params.get(*name).is_none_or(|(param, _)| param.kind == ParamType::Bool)
    });
    let hyperparameters = draft.stages.iter().flat_map(|stage| {
        stage.hyperparameters().map(|(name, _)| name).filter(move |name| {
            let parameter =
                stage.stage.tune.as_ref().and_then(|tune| tune.parameter(name.as_str()));
            parameter.is_none_or(|parameter| parameter.is_switch)
        })
    });
    let booleans: BTreeSet<&Name> = params.chain(hyperparameters).collect();

    let mut reported = BTreeSet::new();
    for stage in &draft.stages {
        for name in stage.stage.if_false.keys() {
            if booleans.contains(name) || !reported.insert(name) {
                continue;
            }
            let message = format!(
                "`if-false` names `{name}`, which is no boolean parameter or hyperparameter"
            );
            cx.error(
                Code::BadReference,
                &stage.span_of(&StagePart::IfFalse(name.clone())),
                message,
            );
            if !cx.suggest(name.as_str(), booleans.iter().map(|name| name.as_str())) {
                cx.help(format!("declare it under `params:`, as in `{name}: true`"));
            }
        }
    }
}

fn check_commands(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    for stage in draft.stages.iter().filter(|stage| stage.stage.args.is_some()) {
        // Without parameters, nothing is appended.
        let run_param = draft.param_names.first().map(|(name, _)| name);
        let param = stage.hyperparameters().next().map(|(name, _)| name).or(run_param);
        let Some(variable) = param.map(param_variable) else { continue };
        let Some(command) = stage.stage.run.as_deref() else { continue };

        let name = &stage.stage.name;
        let interpreter = stage.stage.shell.as_deref().or(shebang(command)).map(interpreter_name);
        if let Some(program) = interpreter.filter(|program| !is_shell(program)) {
            let message = format!(
                "`args` needs a shell command, but stage `{name}` runs with `{}`",
                excerpt(program)
            );
            cx.error(Code::ArgsMisplaced, &stage.span_of(&StagePart::Args), message);
            cx.help(format!("set `args: none`, and read variables such as `{variable}`"));
        } else if let Some(obstacle) = args_obstacle(command) {
            let message = format!(
                "`args` cannot be appended to the command of stage `{name}`, which has {}",
                obstacle.description
            );
            let span =
                cx.substring_line_span(&stage.span_of(&StagePart::Run), command, &obstacle.span);
            cx.error(Code::ArgsMisplaced, &span, message);
            cx.related(
                &stage.span_of(&StagePart::Args),
                "appends the parameters to the end of `run`",
            );
            cx.help(format!(
                "make `run` a single command with nothing after it, or set `args: none` and write \
                 variables such as `\"${variable}\"` where they belong"
            ));
        }
    }
}
