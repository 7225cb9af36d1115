//! Finds a gate's automatic anchor and its last results, and says what the anchor is after the release.

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{
    BaselineEvaluation, DecisionRecord, Remark, ResultsSource, SideRecord, Verdict,
};
use runyard_leader::release::RunInState;
use runyard_pipeline::Gate;
use runyard_state::entity::AutomaticAnchor;
use runyard_types::{Digest, TaskKey};
use tonic::Status;

use super::earlier_runs::LoadedRun;
use super::job::JobSide;
use super::released_run::{ReleaseLookup, ReleasedRun, releasing_gate};
use super::rows::{read_record, recorded_parts};
use crate::context::ControllerContext;

/// Returns `None` if the gate has no automatic anchor, or no champion yet.
pub(super) fn automatic_anchor(
    RunInState { state, run }: RunInState<'_>,
    gate: &Gate,
) -> Option<AutomaticAnchor> {
    let against = gate.against.as_ref().filter(|against| against.has_automatic_anchor())?;
    state.automatic_anchor(&run.project, &against.model)
}

/// Returns the automatic anchor, unless that is the champion.
pub(super) fn earlier_champion(today: RunInState<'_>, gate: &Gate) -> Option<AutomaticAnchor> {
    let (anchor, champion) = (automatic_anchor(today, gate)?, &gate.against.as_ref()?.model);
    let released_by = releasing_gate(today, gate, Some(champion)).map(|(key, _)| key);
    let is_champion = today.state.model_at(&today.run.project, champion)?.number == anchor.version
        && anchor.released_by.as_ref().is_none_or(|(key, _)| Some(key) == released_by);
    (!is_champion).then_some(anchor)
}

/// Loads the run that released the gate's anchor. Fails while the archive cannot be read.
pub(super) async fn load_release(
    ctx: &ControllerContext,
    current: &LoadedRun,
    gate: &Gate,
) -> Result<ReleaseLookup, Status> {
    let Some(anchor) = earlier_champion(current.in_state(), gate) else {
        let anchor = gate.against.as_ref().and_then(|against| against.anchor.as_ref());
        return ReleasedRun::load(ctx, current, gate, anchor.map(|it| &it.model)).await;
    };

    ReleasedRun::load_judged(ctx, current, anchor.released_by.as_ref()).await
}

/// Lists the results of the automatic anchor's last evaluation, unless they are gone. Blocks.
pub(super) fn last_results(
    store: &BlobStore,
    today: RunInState<'_>,
    gate: &Gate,
) -> Option<JobSide> {
    let (anchor, project) = (automatic_anchor(today, gate)?, &today.run.project);
    // They have a row for each example, which may be captured traffic.
    if today.state.has_captures(project) && today.run.policy.is_fork() {
        return None;
    }

    let (_, digest) = anchor.scored_by.as_ref().or(anchor.released_by.as_ref())?;
    let record = read_record(store, project, *digest)?;
    let sources = record.sources?;
    let (side, parts, sibling_parts) = match anchor.scored_by {
        Some(_) => (record.anchor?, sources.anchor, sources.siblings.anchor),
        None => (record.candidate, sources.candidate, sources.siblings.candidate),
    };

    let label = format!("{}@{}", gate.against.as_ref()?.model.name, anchor.version);
    let list = |side: &SideRecord, parts: &[ResultsSource]| {
        Some(JobSide {
            label: label.clone(),
            model: side.model.clone(),
            evaluation_key: side.evaluation_key.clone(),
            parts: recorded_parts(store, project, parts)?,
            siblings: Vec::new(),
        })
    };
    let siblings =
        side.siblings.iter().zip(&sibling_parts).filter_map(|(side, parts)| list(side, parts));
    Some(JobSide { siblings: siblings.collect(), ..list(&side, &parts)? })
}

/// Returns the anchor once the candidate of the gate `key` is live; `None` if that is the candidate.
pub(super) fn next_anchor(
    today: RunInState<'_>,
    (gate, key): (&Gate, &TaskKey),
    (record, digest): (&DecisionRecord, Digest),
) -> Option<Box<AutomaticAnchor>> {
    let mut anchor = automatic_anchor(today, gate)?;
    // After a refactoring, the new release stands for the same model, and can still be evaluated.
    let champion = &gate.against.as_ref()?.model;
    if record.replaces_anchor()
        || record.equals_champion() && today.state.is_own_anchor(&key.project, champion)
    {
        return None;
    }

    if record.spec.anchor_evaluation != BaselineEvaluation::Earlier {
        anchor.scored_by = Some((key.clone(), digest));
    }
    Some(Box::new(anchor))
}

/// Tells the person who is asked about an inconclusive verdict that an approval lowers the automatic anchor.
pub(super) fn renewal_warning(gate: &Gate, record: &str) -> Option<Remark> {
    gate.against.as_ref().filter(|against| against.has_automatic_anchor())?;
    let record = DecisionRecord::from_bytes(record.as_bytes()).ok()?;
    let label = &record.anchor.as_ref()?.label;
    if record.verdict != Verdict::Inconclusive
        || !record.is_stopped_by_anchor()
        || record.champion.as_ref()?.label == *label
    {
        return None;
    }

    let basis = match record.spec.anchor_evaluation {
        BaselineEvaluation::Earlier => ", whose last results cover only the unchanged examples,",
        _ => "",
    };
    let text = format!(
        "The anchor {label}{basis} stops this model. If a person passes it, it becomes the anchor."
    );
    Some(Remark::warning("an approval replaces the anchor", text))
}
