//! Says when so many models were judged on a test that its scores flatter the latest ones.

use runyard_evaluation::gate::{DecisionRecord, Remark, Side};
use runyard_evaluation::results::Results;
use runyard_pipeline::{Gate, StageKind};
use runyard_state::State;
use runyard_state::entity::{ExampleSketch, Run, TestUse};
use runyard_types::{Digest, TaskKey};

/// The number of other models from which a verdict mentions them.
const MODELS_MIN: usize = 20;

/// Returns `None` unless `record` reveals a score of known weights on examples with IDs.
pub(super) fn test_use(candidate: &Side, record: &DecisionRecord) -> Option<TestUse> {
    let Ok(Results::Rows(table)) = &candidate.results else { return None };
    if record.metrics.is_empty() {
        return None;
    }

    let weights = Digest::parse(&candidate.model).ok()?;
    Some(TestUse {
        model: u64::from_le_bytes(*weights.as_bytes().first_chunk()?),
        examples: ExampleSketch(table.example_hashes(ExampleSketch::SIZE)),
    })
}

/// Returns how many other models were judged on the verdict's examples, and the note if they are many.
pub(super) fn assess(
    state: &State,
    (run, gate): (&Run, &Gate),
    key: &TaskKey,
    used: Option<&TestUse>,
) -> (u32, Option<Remark>) {
    let models = used.map_or(0, |used| state.other_models_judged(key, used));
    let holdout = run.stage_of(key).and_then(|stage| run.pipeline.holdouts_of(stage).next());
    let remedy = match holdout {
        Some((stage, _)) => {
            format!(
                "Go by the scores of `{}` in `runyard releases`, or use new examples with new IDs",
                stage.name
            )
        }
        None if gate.is_holdout => "Use new examples with new IDs".to_owned(),
        None => "Use new examples with new IDs, or add a `holdout` gate that only releases take"
            .to_owned(),
    };

    let text = format!(
        "The test is wearing out: {models} other models were judged on mostly these examples, so gains \
         on them are probably overstated. {remedy}."
    );
    let is_worn = models >= MODELS_MIN && !is_sanity_check(run, gate, key);
    (u32::try_from(models).unwrap_or(u32::MAX), is_worn.then(|| Remark::note(text)))
}

/// Returns whether the gate only sets a floor before another gate, so that it reports no gain.
fn is_sanity_check(run: &Run, gate: &Gate, key: &TaskKey) -> bool {
    let compares = gate.against.is_some() || gate.against_results.is_some();
    let mut gates = run.pipeline.stages.iter().filter(|it| matches!(it.kind, StageKind::Gate(_)));
    let is_needed =
        run.stage_of(key).is_some_and(|own| gates.any(|it| it.needs.contains(&own.name)));
    is_needed && !compares && !gate.is_holdout && gate.promote.is_none()
}
