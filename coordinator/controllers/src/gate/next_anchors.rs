//! Says what the automatic anchors are after a release, and tells the reader where that may surprise.

use runyard_evaluation::gate::{BaselineEvaluation, DecisionRecord, Remark, Verdict};
use runyard_leader::release::RunInState;
use runyard_pipeline::{Gate, ModelRef};
use runyard_state::entity::{AnchoredCheck, AutomaticAnchor, CheckAnchor};
use runyard_types::{Digest, TaskKey};

use super::anchor::{anchored_checks, anchors};

/// The anchor of a new check, and those of the known ones. `None` stands for the candidate.
pub(super) type NextAnchors = (Option<Box<AutomaticAnchor>>, Vec<CheckAnchor>);

/// Returns the alias whose automatic anchors the gate has.
fn anchored_alias(gate: &Gate) -> Option<&ModelRef> {
    gate.against.as_ref().filter(|against| against.has_automatic_anchor()).map(|it| &it.model)
}

/// Returns the anchors once the candidate of the gate `key` is live.
pub(super) fn next_anchors(
    today @ RunInState { state, run }: RunInState<'_>,
    (gate, key): (&Gate, &TaskKey),
    (record, digest): (&DecisionRecord, Digest),
) -> NextAnchors {
    let Some(champion) = anchored_alias(gate) else { return NextAnchors::default() };
    let (compared, parts) = (anchors(today, gate), record.by_anchor());
    let kept = |check: Option<&AnchoredCheck>| {
        let mut anchor = state.automatic_anchor(&run.project, champion, check)?;
        let position = compared.iter().zip(&parts).position(|(it, part)| {
            it.is(&anchor) && part.spec.anchor_evaluation != BaselineEvaluation::Earlier
        });
        if let Some(position) = position {
            anchor.scored_by = Some((key.clone(), digest));
            anchor.scored_as = position.checked_sub(1).and_then(|index| index.try_into().ok());
        }
        Some(anchor)
    };
    // After a refactoring, the new release stands for the same model, and can still be evaluated.
    let is_refactoring = record.equals_champion();
    let next = |check: Option<&AnchoredCheck>, is_replaced: bool| {
        let is_renewed = is_refactoring && state.is_own_anchor(&run.project, champion, check);
        if is_replaced || is_renewed { None } else { kept(check) }
    };
    let of_check = |check: AnchoredCheck| CheckAnchor {
        anchor: next(Some(&check), record.replaces_anchor_of(&check.name)),
        check,
    };
    let own: Vec<_> = anchored_checks(gate).map(of_check).collect();
    let oldest = own.iter().filter_map(|it| it.anchor.clone()).min_by_key(|it| it.version);

    let earlier = state.check_anchors(&run.project, champion);
    let continued: Vec<_> = own.iter().filter_map(|it| it.check.find_in(earlier)).collect();
    let absent = (earlier.iter().filter(|it| !continued.contains(it)))
        .map(|it| CheckAnchor { check: it.check.clone(), anchor: kept(Some(&it.check)) });
    (oldest.map(Box::new), own.into_iter().chain(absent).collect())
}

/// Returns what the reader of a verdict must know about the automatic anchors.
pub(super) fn anchor_remarks(
    RunInState { state, run }: RunInState<'_>,
    gate: &Gate,
    record: &str,
) -> Vec<Remark> {
    let Some(champion) = anchored_alias(gate) else { return Vec::new() };
    let Ok(record) = DecisionRecord::from_bytes(record.as_bytes()) else { return Vec::new() };
    let mut remarks: Vec<_> = record.by_anchor().iter().filter_map(renewal_warning).collect();

    // A check that was renamed together with its metric looks new, so say that it had a choice of anchors.
    let earlier = state.check_anchors(&run.project, champion);
    if earlier.iter().any(|it| it.anchor != earlier[0].anchor) {
        let checks = anchored_checks(gate);
        remarks.extend(checks.filter(|it| it.find_in(earlier).is_none()).filter_map(|check| {
            let (name, label) = (&check.name, &record.anchor_of(&check.name)?.label);
            let text =
                format!("The check {name} is new, and starts with the oldest anchor, {label}.");
            Some(Remark::note(text))
        }));
    }
    remarks
}

/// Tells the person who is asked about an inconclusive verdict that an approval lowers the record's anchor.
fn renewal_warning(record: &DecisionRecord) -> Option<Remark> {
    let (label, checks) = (&record.anchor.as_ref()?.label, record.checks_stopped_by_anchor()?);
    if record.verdict != Verdict::Inconclusive || record.champion.as_ref()?.label == *label {
        return None;
    }

    let basis = match record.spec.anchor_evaluation {
        BaselineEvaluation::Earlier => ", whose last results cover only the unchanged examples,",
        _ => "",
    };
    let text = format!(
        "The anchor {label}{basis} stops this model. If a person passes it, it becomes the anchor of {checks}."
    );
    Some(Remark::warning("an approval replaces the anchor", text))
}
