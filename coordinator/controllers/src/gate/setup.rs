//! Asks a person about a *setup* that may make a verdict wrong, such as a test that the training has read.
//!
//! A yes lasts until the setup changes, and the evaluation's `allow:` is a yes to every setup.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{
    BaselineEvaluation, CheckRecord, ConditionKind, DecisionRecord, OnFail, Remark, UnopenedModel,
};
use runyard_leader::release::server_setup;
use runyard_pipeline::{self as pipeline, Gate, Risk, Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{Digest, encode};
use serde::Serialize;

use super::{unopened_model, unused_weights};

/// A doubt about how a verdict came about.
pub(super) struct SetupQuestion {
    pub(super) risk: Risk,
    pub(super) warning: Remark,
    /// Identifies what a yes covers.
    setup: Digest,
}

impl SetupQuestion {
    pub(super) fn new(risk: Risk, warning: Remark, setup: &impl Serialize) -> Self {
        Self { risk, warning, setup: Digest::of(&encode(setup)) }
    }
}

/// Returns the questions that the `record` of `evaluation` raises, and takes those out that it has. Blocks.
pub(super) fn find(
    store: &BlobStore,
    (state, run): (&State, &Run),
    evaluation: &Stage,
    record: &mut DecisionRecord,
) -> Vec<SetupQuestion> {
    let server = || server_setup(store, run, evaluation);
    let unused = unopened_model::find(state, run, record, server)
        .or_else(|| unused_weights::find(store, run, evaluation, record));
    let mut found: Vec<_> = unused.into_iter().chain(missed_bound(record)).collect();

    let under_load = record.questions.extract_if(.., |it| it.title == Remark::FIRST_UNDER_LOAD);
    let is_first = !is_compared_with_champion((state, run), evaluation);
    let under_load = under_load.filter(|_| is_first);
    found.extend(under_load.map(|it| SetupQuestion::new(Risk::FailuresUnderLoad, it, &server())));
    found
}

/// Returns whether a gate of `run` that can wait for a person compares `evaluation` with an existing champion.
fn is_compared_with_champion((state, run): (&State, &Run), evaluation: &Stage) -> bool {
    run.pipeline.stages.iter().any(|stage| {
        let StageKind::Gate(gate) = &stage.kind else { return false };
        let champion = gate.against.as_ref().and_then(|it| state.model_at(&run.project, &it.model));
        gate.results == evaluation.name
            && champion.is_some()
            && gate
                .checks
                .values()
                .any(|it| it.margin.is_some() && it.on_fail == pipeline::OnFail::Reject)
    })
}

/// Puts each question into `record`, or a note if it has an answer. Returns the setups that an approval of
/// the gate accepts.
pub(super) fn ask(
    (state, run, gate): (&State, &Run, &Gate),
    questions: Vec<SetupQuestion>,
    record: &mut DecisionRecord,
) -> BTreeSet<Digest> {
    let evaluation = run.pipeline.stage(gate.results.as_str());
    let only_advises = record.checks.iter().all(|check| check.on_fail == OnFail::Warn);
    let is_asked = !only_advises && !record.is_rejected();
    let mut open = BTreeSet::new();
    for SetupQuestion { risk, mut warning, setup } in questions {
        let setup = Digest::of(&encode(&(&run.name.pipeline, risk, setup)));
        let acceptance = if evaluation.is_some_and(|it| it.allowed.contains(&risk)) {
            Some("`allow`")
        } else {
            state.setup_acceptance(&run.project, setup)
        };
        if let Some(by) = acceptance {
            record.remarks.push(Remark::note(format!("{} Accepted by {by}.", warning.text)));
            continue;
        }

        let (stage, word) = (&gate.results, risk.as_str());
        warning.text += &format!(" If that is intended, give stage {stage} `allow: [{word}]`.");
        if risk == Risk::UnusedModel {
            // It can also explain a rejection, so it starts every report.
            record.unopened_model = Some(UnopenedModel { warning, needs_approval: is_asked });
        } else if is_asked {
            record.questions.push(warning);
        } else {
            // Whoever follows the advice, or overrides the rejection, must see it.
            record.remarks.insert(0, warning);
        }
        if is_asked && state.version_remembers_setups() {
            open.insert(setup);
        }
    }
    open
}

/// Asks if the champion misses a bound with today's evaluation, and has no released results that would show
/// whether that evaluation has harmed it.
fn missed_bound(record: &DecisionRecord) -> Option<SetupQuestion> {
    let champion = record.champion.as_ref()?;
    let reason = record.released.as_ref()?.unavailable.as_ref()?;
    if record.spec.champion_evaluation != BaselineEvaluation::Shared {
        return None;
    }

    let deciding = || record.checks.iter().filter(|it| it.on_fail == OnFail::Reject);
    let check = deciding().find(|bounds| deciding().any(|it| champion_misses(bounds, it)))?;
    let text = format!(
        "The champion {} misses the bound of {} with today's evaluation, and cannot be compared with its \
         release: {reason}. Check that today's code suits it, or a worse model may replace it.",
        champion.label, check.name
    );
    let warning = Remark::warning("the champion misses the gate's bound", text);
    let setup = (&champion.model, &champion.evaluation_key);
    Some(SetupQuestion::new(Risk::WeakChampion, warning, &setup))
}

/// Returns whether the champion's score in a margin of `margins` is beyond a `min` or `max` of `bounds`.
fn champion_misses(bounds: &CheckRecord, margins: &CheckRecord) -> bool {
    let is_same_measure = (&bounds.metric, &bounds.stat) == (&margins.metric, &margins.stat);
    is_same_measure
        && bounds.conditions.iter().any(|bound| {
            let compared = margins.conditions.iter();
            let compared =
                compared.filter(|it| it.kind == ConditionKind::Margin && it.slice == bound.slice);
            compared.filter_map(|it| it.champion).any(|score| match bound.kind {
                ConditionKind::Min => score < bound.bound,
                ConditionKind::Max => score > bound.bound,
                ConditionKind::Margin | ConditionKind::AnchorMargin => false,
            })
        })
}
