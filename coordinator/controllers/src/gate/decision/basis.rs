//! Identifies what a verdict is about, so that the state can recognize the same question in another run.

use std::collections::BTreeSet;

use runyard_evaluation::gate::{DecisionRecord, OnFail, ResultsSource, SideRecord, Verdict};
use runyard_leader::release::{CodeSnapshots, gated_servers};
use runyard_state::State;
use runyard_state::entity::{Run, VerdictBasis};
use runyard_types::{Digest, Parent, StageName, TaskKey, encode};
use serde::Serialize;

/// Returns `None` if the code snapshot cannot be read.
pub(super) fn verdict_basis(
    snapshots: &dyn CodeSnapshots,
    (state, run): (&State, &Run),
    key: &TaskKey,
    record: &DecisionRecord,
    setups: BTreeSet<Digest>,
) -> Option<VerdictBasis> {
    let stage = run.stage_of(key)?;
    let weights = (state.gate_candidate(run, stage), &record.candidate.model);
    let release = digest_of(&(weights, &stage.kind, gated_servers(snapshots, state, run, stage)?));
    // Without scores, only its evaluation tells a champion from another with the same weights.
    let unscored = if record.champion.is_none() { state.champion_evaluation_of(key) } else { None };
    let champion = (state.champion_of(key), unscored);

    let results = Vec::from_iter(seeds(&record.candidate).map(|side| &side.results_digest));
    Some(VerdictBasis {
        candidate: digest_of(&(release, results)),
        comparison: digest_of(&(release, champion, scores_digest(record))),
        stages_with_error_rows: (record.by_anchor().iter())
            .flat_map(|part| stages_with_error_rows(run, part))
            .collect(),
        setups,
    })
}

/// Covers the models, their examples and the figures that decide. It leaves out what differs between
/// equal runs: the resampled intervals, and columns that no check reads, such as a latency.
fn scores_digest(record: &DecisionRecord) -> Digest {
    let checks = record.checks.iter().filter(|check| check.on_fail != OnFail::Warn);
    let conditions = Vec::from_iter(checks.flat_map(|check| &check.conditions));
    let figures =
        conditions.iter().map(|it| (&it.slice, it.n, it.candidate, it.champion, it.discordant));
    let lacks_figures = record.verdict == Verdict::CannotTest
        || conditions.iter().any(|condition| condition.candidate.is_none());

    let sides = [&record.candidate].into_iter().chain(&record.champion).chain(record.anchors());
    let sides = sides.flat_map(seeds).map(|side| {
        (
            &side.model,
            &side.set_digest,
            side.error_rows,
            lacks_figures.then_some(&side.results_digest),
        )
    });
    digest_of(&(Vec::from_iter(sides), Vec::from_iter(figures), record.approval_reason()))
}

fn stages_with_error_rows(run: &Run, record: &DecisionRecord) -> BTreeSet<StageName> {
    let Some(sources) = &record.sources else { return BTreeSet::new() };
    let sides = [
        (Some(&record.candidate), &sources.candidate, &sources.siblings.candidate),
        (record.champion.as_ref(), &sources.champion, &sources.siblings.champion),
        (record.anchor.as_ref(), &sources.anchor, &sources.siblings.anchor),
    ];
    let evaluations = sides.into_iter().flat_map(|(side, first, siblings)| {
        side.into_iter().flat_map(seeds).zip([first].into_iter().chain(siblings))
    });
    evaluations
        .filter(|(side, _)| side.error_rows > 0)
        .filter_map(|(_, tasks)| own_stage(run, tasks.first()?))
        .collect()
}

/// Returns the stage that wrote `results`, unless they are the stored results of another run.
fn own_stage(run: &Run, results: &ResultsSource) -> Option<StageName> {
    match TaskKey::parse(&run.project, &results.task).ok()?.parent {
        Parent::Stage { run: name, stage } if name == run.name => Some(stage),
        Parent::Stage { .. } | Parent::Revision { .. } => None,
    }
}

fn seeds(side: &SideRecord) -> impl Iterator<Item = &SideRecord> {
    [side].into_iter().chain(&side.siblings)
}

fn digest_of(value: &impl Serialize) -> Digest {
    Digest::of(&encode(value))
}
