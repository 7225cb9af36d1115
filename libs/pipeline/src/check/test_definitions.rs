//! Checks that each `test:` names inputs and parameters that can be part of a test.

use runyard_types::Name;

use crate::codes::Code;
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    for stage in &draft.stages {
        let Some(test) = &stage.stage.test else { continue };
        for name in &test.inputs {
            check_input(cx, stage, name);
        }
        for name in &test.params {
            check_param(cx, draft, stage, name);
        }
    }
}

fn check_input(cx: &mut ReadContext<'_>, draft: &StageDraft, name: &Name) {
    let stage = &draft.stage;
    let span = draft.span_of(&StagePart::TestInput(name.clone()));

    if !draft.spans.contains_key(&StagePart::Input(name.clone())) {
        cx.error(Code::BadTest, &span, format!("stage `{}` has no input `{name}`", stage.name));
        let inputs = stage.inputs.keys().filter(|input| !stage.evaluates.contains(*input));
        if !cx.suggest(name.as_str(), inputs.map(Name::as_str)) {
            cx.help("use a name from the stage's `inputs`; paths go under `test.files`");
        }
    } else if stage.evaluates.contains(name) {
        let message = format!("`{name}` is the evaluated model, so it cannot be part of the test");
        cx.error(Code::BadTest, &span, message);
        cx.help("remove it from `test.inputs`");
    }
}

fn check_param(cx: &mut ReadContext<'_>, draft: &PipelineDraft, stage: &StageDraft, name: &Name) {
    let declared = || draft.param_names.iter().map(|(name, _)| name.as_str());
    if declared().any(|declared| declared == name.as_str()) {
        return;
    }

    let span = stage.span_of(&StagePart::TestParam(name.clone()));
    cx.error(Code::BadTest, &span, format!("the pipeline has no parameter `{name}`"));
    if !cx.suggest(name.as_str(), declared()) {
        cx.help("declare it under the top-level `params`, or remove it from `test.params`");
    }
}
