//! Finds what has changed since a baseline's release, where its results cannot show that.

use runyard_evaluation::gate::{BaselineEvaluation, SinceRelease};
use runyard_leader::release::RunInState;
use runyard_pipeline::{Gate, ModelRef, Source, Stage};
use runyard_state::entity::{ResolvedSource, Task};
use runyard_types::{Digest, Name};

use super::baseline::{Baseline, Evaluation};
use super::job::JobRelease;
use super::released_run::{ReleaseLookup, ReleasedRun};
use super::settings::{gate_results_options, results_options};

/// Lists the results with which `reference` was released, or says why there are none. That model has the
/// champion's place in the comparison.
pub(super) fn champion_release(
    evaluation @ Evaluation { store, state, run, stage }: Evaluation<'_>,
    (gate, task): (&Gate, &Task),
    (reference, champion, how): (&ModelRef, &Baseline<'_>, BaselineEvaluation),
    release: &ReleaseLookup,
) -> Option<Result<JobRelease, String>> {
    let version = state.model_at(&run.project, reference)?;
    let today = RunInState { state, run };

    let list = || {
        let label = format!("{}@{}", reference.name, version.number);
        let side = evaluation.released_results(release, &label, version.root)?;
        let release = release.as_ref().map_err(String::clone)?;
        let judged_by = release.loaded.run.stage_of(&release.gate);
        if gate.is_holdout && judged_by.and_then(Stage::holdout).is_none() {
            return Err("it was released without this holdout".to_owned());
        }
        let options = results_options(release.evaluation().ok_or("its release has no evaluation")?);
        let mut since = unchanged_settings(release, gate).unwrap_or_default();
        if matches!(champion, Baseline::Stored(_)) {
            // These are the champion's results of today too, and must be read like those.
            return Ok(JobRelease {
                side,
                options: gate_results_options(gate, stage),
                has_same_data: true,
                since,
            });
        }

        if how == BaselineEvaluation::AsReleased {
            since.changed_helpers = release.changed_test_helpers(store, today, stage);
        }
        since.changed_producers = release.changed_test_producers(store, today, stage);
        since.has_other_test_changes = !since.changed_producers.is_empty()
            && release.has_other_test_changes(store, today, stage);

        let (then, test) = (release.loaded.in_state(), stage.test.as_ref());
        let has_same_data = then.state.test_data(then.run, &release.gate, test)
            == state.test_data(run, &task.key, test);
        Ok(JobRelease { side, options, has_same_data, since })
    };
    Some(list())
}

/// Finds which of the gate's settings the release's gate had too.
fn unchanged_settings(release: &ReleasedRun, gate: &Gate) -> Option<SinceRelease> {
    let earlier = release.loaded.gate(&release.loaded.run.stage_of(&release.gate)?.name)?;
    let [then, now] =
        [earlier, gate].map(|it| it.against.as_ref().and_then(|against| against.anchor.as_ref()));
    let unchanged = gate.checks.iter().filter(|(name, check)| {
        earlier.checks.get(*name).is_some_and(|it| check.is_unchanged_since(it))
    });
    Some(SinceRelease {
        unchanged_checks: unchanged.map(|(name, _)| name.to_string()).collect(),
        has_same_anchor: then == now,
        ..SinceRelease::default()
    })
}

/// Returns whether the data that `test:` or `server:` makes part of the test has other contents than at the
/// release. Examples can change and keep their IDs and labels.
pub(super) fn has_other_test_data(
    Evaluation { state, run, stage, .. }: Evaluation<'_>,
    release: &ReleasedRun,
) -> bool {
    let is_test = |name: &Name| match &stage.test {
        Some(test) => test.inputs.contains(name),
        None => stage.deployed_server().is_some() && !stage.evaluates.contains(name),
    };
    let contents = |task: Option<&Task>, name: &Name| -> Option<Digest> {
        let input = task?.inputs.iter().find(|input| input.name == name.as_str())?;
        let ResolvedSource::Tree(root) = input.source else { return None };
        Some(root)
    };

    let now = state.stage_tasks(&run.project, &run.name, &stage.name).next().map(|task| &**task);
    let then = release.evaluation_tasks().first().copied();
    let mut data = stage
        .inputs
        .iter()
        .filter(|(name, it)| is_test(name) && !matches!(it.source, Source::Model(_)));
    data.any(|(name, _)| contents(then, name) != contents(now, name))
}
