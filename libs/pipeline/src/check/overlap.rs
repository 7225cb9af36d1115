//! Looks up the inputs that each `overlap:` names, and makes its stage wait for their producers.

use std::collections::BTreeMap;

use runyard_types::Name;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Input, OverlapCheck, OverlapSide, Source, StageKind};
use crate::read::{
    LinkKind, OverlapDraft, OverlapSideDraft, PipelineDraft, ReadContext, StageDraft, StageLink,
    StagePart,
};

/// Maximum number of a stage's inputs that a message lists.
const LISTED_INPUTS_MAX: usize = 10;

type StagesByName<'a> = BTreeMap<&'a str, &'a StageDraft>;

pub(super) fn resolve(cx: &mut ReadContext<'_>, pipeline: &mut PipelineDraft) {
    let stages: StagesByName<'_> =
        pipeline.stages.iter().map(|draft| (draft.stage.name.as_str(), draft)).collect();
    let mut resolved = Vec::new();
    for (index, owner) in pipeline.stages.iter().enumerate() {
        for overlap in &owner.overlap {
            let check = resolve_check(cx, &stages, owner, overlap);
            let spans = [overlap.train.span.clone(), overlap.test.span.clone()];
            resolved.extend(check.map(|check| (index, check, spans)));
        }
    }

    for (index, check, spans) in resolved {
        let owner = &mut pipeline.stages[index];
        for ((_, side), span) in check.sides().into_iter().zip(spans) {
            owner.links.extend(side.input.source.stage().map(|producer| StageLink {
                to: producer.clone(),
                output: None,
                trial_reference: None,
                span,
                kind: LinkKind::Input,
            }));
        }
        owner.stage.overlap.push(check);
    }
}

fn resolve_check(
    cx: &mut ReadContext<'_>,
    stages: &StagesByName<'_>,
    owner: &StageDraft,
    overlap: &OverlapDraft,
) -> Option<OverlapCheck> {
    let train = resolve_side(cx, stages, owner, &overlap.train);
    let test = resolve_side(cx, stages, owner, &overlap.test);
    let (train, test) = train.zip(test)?;

    if train.input == test.input && train.files == test.files {
        let message = format!("`overlap` compares {} with itself", test.input.source);
        cx.error(Code::BadReference, &overlap.test.span, message);
        cx.help(
            "if it holds both splits, select the tables of each side, as in \
             `train: { input: data, files: train/ }`",
        );
        return None;
    }

    let [is_train_evaluated, is_test_evaluated] = [&overlap.train, &overlap.test].map(|side| {
        named_input(stages, owner, &side.reference).0.stage.kind == StageKind::Evaluation
    });
    if is_train_evaluated && !is_test_evaluated {
        let message = "`train` names an input of an evaluation, and `test` does not";
        cx.refuse(Code::BadReference, &overlap.train.span, message);
        cx.help("swap the two; `max` is a share of the rows of `test`");
    }

    let OverlapDraft { columns, max, matching, .. } = overlap;
    Some(OverlapCheck { train, test, columns: columns.clone(), max: *max, matching: *matching })
}

fn resolve_side(
    cx: &mut ReadContext<'_>,
    stages: &StagesByName<'_>,
    owner: &StageDraft,
    side: &OverlapSideDraft,
) -> Option<OverlapSide> {
    let reference = side.reference.as_str();
    let (stage, name) = named_input(stages, owner, reference);
    if !declares_input(stage, name) {
        let message = format!("stage `{}` has no input `{}`", stage.stage.name, excerpt(name));
        cx.error(Code::BadReference, &side.span, message);
        cx.help(format!(
            "name an input of this stage, or `STAGE.INPUT` for one of another stage{}",
            listed_inputs(stage)
        ));
        return None;
    }
    // An invalid input has been reported already.
    let input = stage.stage.inputs.get(name)?;

    if matches!(input.source, Source::Model(_)) || stage.stage.evaluates.contains(name) {
        let message = format!("`overlap` compares data, but `{}` is a model", excerpt(reference));
        cx.error(Code::BadReference, &side.span, message);
        cx.help("name the input with the training data, such as `train.data`");
        return None;
    }

    if input.streamed {
        let message =
            format!("`overlap` needs a copy of `{}`, which has `fetch: false`", excerpt(reference));
        cx.error(Code::BadReference, &side.span, message);
        cx.help("compare an input that is fetched, or an output with the columns to compare");
        return None;
    }

    Some(OverlapSide {
        reference: reference.to_owned(),
        input: Input { at: None, checks: Vec::new(), ..input.clone() },
        files: side.files.clone(),
    })
}

/// Returns the stage that `reference` points into, and the name of the input there.
fn named_input<'a>(
    stages: &StagesByName<'a>,
    owner: &'a StageDraft,
    reference: &'a str,
) -> (&'a StageDraft, &'a str) {
    // An input's name may contain a dot, but a stage's name may not.
    let other_stage =
        reference.split_once('.').and_then(|(stage, name)| Some((*stages.get(stage)?, name)));
    other_stage.filter(|_| !declares_input(owner, reference)).unwrap_or((owner, reference))
}

/// Returns whether the stage declares an input, even an invalid one.
fn declares_input(stage: &StageDraft, name: &str) -> bool {
    Name::new(name).is_ok_and(|name| stage.spans.contains_key(&StagePart::Input(name)))
}

fn listed_inputs(stage: &StageDraft) -> String {
    let names = stage.stage.inputs.keys().take(LISTED_INPUTS_MAX);
    let names: Vec<_> = names.map(|name| format!("`{name}`")).collect();
    if names.is_empty() {
        return String::new();
    }
    format!("; `{}` has {}", stage.stage.name, names.join(", "))
}
