//! Finds a gate's anchors and their last results.

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::{ResultsSource, SideRecord};
use runyard_leader::release::RunInState;
use runyard_pipeline::{Anchor, Gate, ModelAt, ModelRef};
use runyard_state::entity::{AnchoredCheck, AutomaticAnchor};
use runyard_types::{Digest, TaskKey};
use tonic::Status;

use super::earlier_runs::LoadedRun;
use super::job::JobSide;
use super::released_run::{ReleaseLookup, ReleasedRun, releasing_gate};
use super::rows::{read_record, recorded_parts};
use crate::context::ControllerContext;

/// A release that is the anchor of some of a gate's checks.
pub(super) struct GateAnchor {
    /// The names of those checks. The gate's first anchor serves all checks that no other names.
    pub(super) checks: Vec<String>,
    /// The champion's alias, if that is an automatic anchor too.
    pub(super) model: ModelRef,
    pub(super) released_by: Option<(TaskKey, Digest)>,
    /// `None` for a fixed anchor, and while there is no champion.
    automatic: Option<AutomaticAnchor>,
}

/// An anchor, and the run that released it.
pub(super) type AnchorLookup = (GateAnchor, ReleaseLookup);

impl GateAnchor {
    /// Returns whether this is the same release as `other`.
    pub(super) fn is(&self, other: &AutomaticAnchor) -> bool {
        let own = self.automatic.as_ref();
        own.is_some_and(|it| it.version == other.version && it.released_by == other.released_by)
    }
}

/// Returns the identities under which the gate's checks have anchors of their own.
pub(super) fn anchored_checks(gate: &Gate) -> impl Iterator<Item = AnchoredCheck> {
    let anchor = gate.against.as_ref().and_then(|against| against.anchor.as_ref());
    let covers_relative = anchor.is_some_and(|it| it.margin == Anchor::OF_EACH_CHECK);
    (gate.checks.iter())
        .filter(move |(_, check)| {
            check.has_absolute_margin() || covers_relative && check.is_relative
        })
        .map(|(name, check)| AnchoredCheck {
            name: name.to_string(),
            measure: (check.metric.clone(), check.stat.clone(), check.by.clone()),
        })
}

/// Returns the gate's distinct anchors. If the champion is among them, it comes first.
pub(super) fn anchors(today: RunInState<'_>, gate: &Gate) -> Vec<GateAnchor> {
    let Some(against) = &gate.against else { return Vec::new() };
    let Some(declared) = &against.anchor else { return Vec::new() };
    let (state, project, champion) = (today.state, &today.run.project, &against.model);
    let named = || GateAnchor {
        checks: Vec::new(),
        model: declared.model.clone(),
        released_by: releasing_gate(today, gate, Some(&declared.model))
            .map(|(gate, record)| (gate.clone(), record)),
        automatic: None,
    };
    let (true, Some(version)) = (against.has_automatic_anchor(), state.model_at(project, champion))
    else {
        return vec![named()];
    };

    let mut anchors: Vec<GateAnchor> = Vec::new();
    for check in anchored_checks(gate) {
        let Some(own) = state.automatic_anchor(project, champion, Some(&check)) else { continue };
        if let Some(shared) = anchors.iter_mut().find(|it| it.is(&own)) {
            shared.checks.push(check.name);
            continue;
        }

        let mut anchor = GateAnchor { checks: vec![check.name], ..named() };
        let champions_gate = anchor.released_by.as_ref().map(|(key, _)| key);
        let is_champion = version.number == own.version
            && own.released_by.as_ref().is_none_or(|(key, _)| Some(key) == champions_gate);
        if !is_champion {
            anchor.model.at = ModelAt::Version(own.version);
            anchor.released_by.clone_from(&own.released_by);
        }
        anchors.push(GateAnchor { automatic: Some(own), ..anchor });
    }
    anchors.sort_by_key(|anchor| anchor.model != *champion);
    if anchors.is_empty() { vec![named()] } else { anchors }
}

/// Loads the runs that released the gate's anchors. Fails while the archive cannot be read.
pub(super) async fn load(
    ctx: &ControllerContext,
    current: &LoadedRun,
    gate: &Gate,
) -> Result<Vec<AnchorLookup>, Status> {
    let mut loaded = Vec::new();
    for anchor in anchors(current.in_state(), gate) {
        let is_earlier_champion =
            anchor.automatic.is_some() && matches!(anchor.model.at, ModelAt::Version(_));
        let release = if is_earlier_champion {
            ReleasedRun::load_judged(ctx, current, anchor.released_by.as_ref()).await?
        } else {
            ReleasedRun::load(ctx, current, gate, Some(&anchor.model)).await?
        };
        loaded.push((anchor, release));
    }
    Ok(loaded)
}

/// Lists the results of an automatic anchor's last evaluation, unless they are gone. Blocks.
pub(super) fn last_results(
    store: &BlobStore,
    today: RunInState<'_>,
    GateAnchor { model, automatic, .. }: &GateAnchor,
) -> Option<JobSide> {
    let (anchor, project) = (automatic.as_ref()?, &today.run.project);
    // They have a row for each example, which may be captured traffic.
    if today.state.has_captures(project) && today.run.policy.is_fork() {
        return None;
    }

    let (_, digest) = anchor.scored_by.as_ref().or(anchor.released_by.as_ref())?;
    let position = anchor.scored_as.map_or(0, |index| index as usize + 1);
    let record = read_record(store, project, *digest)?.for_anchor(position);
    let sources = record.sources?;
    let (side, parts, sibling_parts) = match anchor.scored_by {
        Some(_) => (record.anchor?, sources.anchor, sources.siblings.anchor),
        None => (record.candidate, sources.candidate, sources.siblings.candidate),
    };

    let label = format!("{}@{}", model.name, anchor.version);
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
