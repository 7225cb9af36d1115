//! Loads the run that released a baseline model (the champion or the anchor), which has the
//! baseline's own evaluation and the results with which it passed.

mod test_files;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::DecisionRecord;
use runyard_leader::model_places;
use runyard_leader::release::{RunInState, TestChanges, changed_test_helpers, test_changes};
use runyard_leader::released_stage::{judged_stage, released_stage};
use runyard_leader::resolve::model_root;
use runyard_pipeline::{Gate, ModelRef, Stage};
use runyard_state::entity::{ReleaseOutcome, ReleasedStage, RetainedData, Task, promoted_alias};
use runyard_types::{Digest, RunName, TaskKey};
use tonic::Status;

use self::test_files::with_test_files;
use super::earlier_runs::LoadedRun;
use super::job::JobSide;
use super::rows;
use super::siblings::{evaluated_siblings, with_siblings};
use crate::context::ControllerContext;

/// Stands for the changed files if they are unknown.
const UNREADABLE_CODE: &str = "code that is no longer stored";

/// The run whose gate judged a baseline's release.
#[derive(Clone)]
pub(super) struct ReleasedRun {
    pub(super) loaded: LoadedRun,
    pub(super) gate: TaskKey,
    record: Digest,
    /// The run whose server has replaced the release's, by a rollback or without a gate, or why it is
    /// unavailable.
    redeployed: Option<Result<LoadedRun, String>>,
}

/// A baseline's run, or the reason why there is none.
pub(super) type ReleaseLookup = Result<ReleasedRun, String>;

/// Returns the gate that judged the release which `gate` means by `model`, and its record.
pub(super) fn releasing_gate<'a>(
    RunInState { state, run }: RunInState<'a>,
    gate: &Gate,
    model: Option<&ModelRef>,
) -> Option<(&'a TaskKey, Digest)> {
    let test = run.pipeline.stage(gate.results.as_str())?.test.as_ref();
    state.releasing_gate(&run.project, model?, test)
}

/// Returns the run whose server is live with the champion's weights, if it replaced that of `judged`.
fn redeploying_run<'a>(
    RunInState { state, run }: RunInState<'a>,
    gate: &Gate,
    model: Option<&ModelRef>,
    judged: RunInState<'_>,
) -> Option<&'a RunName> {
    let server = run.pipeline.stage(gate.results.as_str())?.deployed_server()?;
    let champion = model.filter(|model| server.aliases.contains(*model))?;
    let root = model_root(state, &run.project, champion).ok()?;
    let deployment = &server.stage.deploy()?.name;
    let revision = state.deployment(&run.project, deployment)?.restored_or_serving()?;
    let name = &revision.release.as_ref()?.origin.as_ref()?.run;
    // A release that did not stay the champion is compared as one that production serves.
    let is_former_champion = state.release_of(&run.project, revision).is_some_and(|release| {
        release.may_replace.is_some()
            && (matches!(release.outcome, ReleaseOutcome::Stopped(_))
                || !release.rollbacks.is_empty())
    });
    if is_former_champion {
        return None;
    }

    let (stage, _) = judged.run.deploy_stages().find(|(_, deploy)| deploy.name == *deployment)?;
    let own_revision = judged.state.result_task(judged.run, &stage.name)?.revision?;
    let is_replaced =
        judged.run.state.is_final() && own_revision != revision.number && *name != judged.run.name;
    (is_replaced && revision.spec.models().any(|(_, served)| served == root)).then_some(name)
}

/// If `today` is a holdout, returns the one that the gate `promoting` of a release needed, and its record.
fn same_holdout(
    released: &LoadedRun,
    promoting: &TaskKey,
    today: &Gate,
) -> Option<(TaskKey, Digest)> {
    let RunInState { state, run } = released.in_state();
    let mut holdouts = run.pipeline.holdouts_of(run.stage_of(promoting)?);
    let (stage, _) =
        holdouts.find(|(_, gate)| today.is_holdout && gate.results == today.results)?;
    let task = state.result_task(run, &stage.name)?;
    Some((task.key.clone(), task.gate.as_ref()?.record))
}

impl ReleasedRun {
    /// Loads the run that released `model`. Fails while the archive cannot be read.
    pub(super) async fn load(
        ctx: &ControllerContext,
        current: &LoadedRun,
        gate: &Gate,
        model: Option<&ModelRef>,
    ) -> Result<ReleaseLookup, Status> {
        if let Some(model) = model
            && let Some(name) = current.state.unrecorded_releasing_run(&current.run.project, model)
            && let Some(loaded) = current.load_required(ctx, &name).await?
            && let Some(released) = Self::of_promotion(&loaded, model)
        {
            return Ok(Ok(released));
        }

        let found = releasing_gate(current.in_state(), gate, model);
        let Some(((key, record), name)) = found.zip(found.and_then(|(gate, _)| gate.run())) else {
            return Ok(Err("no gate released it".to_owned()));
        };
        let gone = |name: &RunName| format!("its run {name} is no longer stored");
        let Some(loaded) = current.load_required(ctx, name).await? else {
            return Ok(Err(gone(name)));
        };

        let redeployed = match redeploying_run(current.in_state(), gate, model, loaded.in_state()) {
            Some(name) => Some(current.load_required(ctx, name).await?.ok_or_else(|| gone(name))),
            None => None,
        };
        let (gate, record) = same_holdout(&loaded, key, gate).unwrap_or((key.clone(), record));
        Ok(Ok(Self { loaded, gate, record, redeployed }))
    }

    /// Like [`Self::load`], for the release that a gate judged with this record, and the server that it judged.
    pub(super) async fn load_judged(
        ctx: &ControllerContext,
        current: &LoadedRun,
        released_by: Option<&(TaskKey, Digest)>,
    ) -> Result<ReleaseLookup, Status> {
        let Some(((gate, record), name)) = released_by.and_then(|it| Some((it, it.0.run()?)))
        else {
            return Ok(Err("no gate released it".to_owned()));
        };
        Ok(match current.load_required(ctx, name).await? {
            Some(loaded) => {
                Ok(Self { loaded, gate: gate.clone(), record: *record, redeployed: None })
            }
            None => Err(format!("its run {name} is no longer stored")),
        })
    }

    /// Finds the gate of `loaded` that passed the weights of `alias`, unless its results have expired.
    fn of_promotion(loaded: &LoadedRun, alias: &ModelRef) -> Option<Self> {
        let RunInState { state, run } = loaded.in_state();
        let root = model_root(state, &run.project, alias).ok()?;
        let stage = run.pipeline.stages.iter().find(|stage| {
            promoted_alias(stage).as_ref() == Some(alias)
                && state.gate_candidate(run, stage) == Some(root)
        })?;
        let gate = state
            .result_task(run, &stage.name)
            .filter(|_| !state.is_past_retention(run, RetainedData::Outputs))?;
        Some(Self {
            loaded: loaded.clone(),
            gate: gate.key.clone(),
            record: gate.gate.as_ref()?.record,
            redeployed: None,
        })
    }

    /// Returns the task that identifies the baseline's side of `evaluation`: the deploy task that has
    /// replaced its server, or else its gate.
    pub(super) fn released_by(&self, evaluation: &Stage) -> &TaskKey {
        if let Some(Ok(loaded)) = &self.redeployed
            && let Some(server) = evaluation.deployed_server().and_then(|it| it.stage.deploy())
            && let Some((stage, _)) =
                loaded.run.deploy_stages().find(|(_, it)| it.name == server.name)
            && let Some(task) = loaded.in_state().state.result_task(&loaded.run, &stage.name)
        {
            return &task.key;
        }
        &self.gate
    }

    pub(super) fn evaluation(&self) -> Option<&Stage> {
        judged_stage(&self.loaded.run, &self.gate)
    }

    /// Returns the tasks of the first seed's evaluation.
    pub(super) fn evaluation_tasks(&self) -> Vec<&Task> {
        let RunInState { state, run } = self.loaded.in_state();
        let Some(evaluation) = self.evaluation() else { return Vec::new() };
        state.stage_tasks(&run.project, &run.name, &evaluation.name).map(|task| &**task).collect()
    }

    /// Returns the results of all seeds that the gate judged, unless any are gone.
    pub(super) fn results(&self, store: &BlobStore, label: &str, root: Digest) -> Option<JobSide> {
        let RunInState { state, run } = self.loaded.in_state();
        let bytes = store.get_blob(&run.project, &self.record).ok()?;
        let record = DecisionRecord::from_bytes(&bytes).ok()?;

        let evaluation = self.evaluation()?;
        let parts = rows::list(store, &self.evaluation_tasks()).ok();
        let first_seed = JobSide {
            label: label.to_owned(),
            model: root.to_string(),
            evaluation_key: record.candidate.evaluation_key,
            parts: parts.filter(|parts| parts.iter().any(|part| !part.files.is_empty()))?,
            siblings: Vec::new(),
        };
        with_siblings(store, first_seed, &evaluated_siblings(state, run, evaluation)).ok()
    }

    /// Returns the released evaluation with the test of `today`, and stores its code.
    ///
    /// # Errors
    /// Returns why today's run cannot repeat that evaluation.
    pub(super) fn stage_for(
        &self,
        store: &BlobStore,
        today: RunInState<'_>,
        evaluation: &Stage,
    ) -> Result<ReleasedStage, String> {
        let project = &today.run.project;
        let source = self.redeployed.clone().unwrap_or_else(|| Ok(self.loaded.clone()))?;
        let mut stage =
            released_stage((today, evaluation), (source.in_state(), self.released_by(evaluation)))?;
        let inputs = stage.input_trees().map(|(name, root)| (format!("input `{name}`"), root));
        for (what, root) in inputs.chain(stage.code_roots().map(|root| ("code".to_owned(), root))) {
            if !store.has_tree(project, root).unwrap_or(false) {
                return Err(format!("its {what} is no longer stored"));
            }
        }

        model_places::add_to_released(store, &source.run, &mut stage);
        if let Some(test) = &evaluation.test
            && let Some((released, current)) = stage.code_root.zip(today.run.code_root)
            && let Some(judged) = self.evaluation()
        {
            let root =
                with_test_files(store, project, [released, current], [judged, evaluation], test)?;
            stage.code_root = Some(root);
        }
        Ok(stage)
    }

    /// Returns the changed files that the test imports, but that belong neither to it nor to the model.
    /// [`Self::stage_for`] keeps them as released. Blocks.
    pub(super) fn changed_test_helpers(
        &self,
        store: &BlobStore,
        today: RunInState<'_>,
        evaluation: &Stage,
    ) -> Vec<String> {
        let (Some(judged), Some(_)) = (self.evaluation(), &evaluation.test) else {
            return Vec::new();
        };
        changed_test_helpers(store, [(self.loaded.in_state(), judged), (today, evaluation)])
            .unwrap_or_else(|| vec![UNREADABLE_CODE.to_owned()])
    }

    /// Names the changes since the release in the code that produces the test's inputs. Blocks.
    pub(super) fn changed_test_producers(
        &self,
        store: &BlobStore,
        today: RunInState<'_>,
        evaluation: &Stage,
    ) -> Vec<String> {
        let mut inputs =
            evaluation.inputs.iter().filter(|(name, _)| !evaluation.evaluates.contains(*name));
        let may_have_producer = inputs.any(|(_, input)| input.source.stage().is_some());
        match self.test_changes(store, today, evaluation) {
            Some(changes) => changes.producers,
            None if may_have_producer => vec![UNREADABLE_CODE.to_owned()],
            None => Vec::new(),
        }
    }

    /// Returns whether the test may have changed apart from the code that produces its inputs. Blocks.
    pub(super) fn has_other_test_changes(
        &self,
        store: &BlobStore,
        today: RunInState<'_>,
        evaluation: &Stage,
    ) -> bool {
        self.test_changes(store, today, evaluation).is_none_or(|changes| changes.has_others)
    }

    fn test_changes(
        &self,
        store: &BlobStore,
        today: RunInState<'_>,
        evaluation: &Stage,
    ) -> Option<TestChanges> {
        test_changes(store, [(self.loaded.in_state(), self.evaluation()?), (today, evaluation)])
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_history::read_model_updater;
    use runyard_pipeline::StageKind;
    use runyard_replication::ArchiveRecord;
    use runyard_state::entity::Run;
    use runyard_state::{CancelRun, Command, State};
    use runyard_support::wall_ms;
    use runyard_test_state::{StateFixture, submission, task};
    use runyard_testkit::wait_for_async;
    use runyard_types::{ProjectName, Uid};
    use tokio_util::sync::CancellationToken;
    use tonic::Code;

    use super::*;
    use crate::testing::TestPeer;

    const GATED: &str = "version: 3\nname: digits\nstages:\n  train: { run: 'true', outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }\n  gate: { gate: { results: eval, against: { model: digits@1 }, checks: { accuracy: { metric: accuracy, min: 0.5 } } } }\n";

    /// Adds a model whose version was evaluated by `gate`.
    fn add_model_evaluated_by(gate: &str, state: &mut State) {
        let mut env = StateFixture::new();
        env.model();
        let (key, model) = env.state.models.first().expect("a model");
        let mut model = (**model).clone();
        model.versions[0].gate = Some(task(gate));
        model.versions[0].gate_record = Some(Digest::of(b"record"));
        state.models.insert_mut(key.clone(), Arc::new(model));
    }

    fn gate(run: &Run) -> &Gate {
        match &run.pipeline.stage("gate").expect("a stage").kind {
            StageKind::Gate(gate) => gate,
            other => panic!("{other:?}"),
        }
    }

    fn champion(run: &Run) -> Option<&ModelRef> {
        gate(run).against.as_ref().map(|against| &against.model)
    }

    #[tokio::test]
    async fn gate_waits_for_champion_run_to_load_from_archive() {
        let stage = TestPeer::new().await;
        let ctx = &stage.ctx;
        let project = ProjectName::default_project();
        let name: RunName = "digits-1".parse().expect("a run");
        let key = Uid(ulid::Ulid::from_parts(wall_ms(), 1));
        stage.propose(submission(GATED, key)).await;
        let cancel = CancelRun {
            project: project.clone(),
            run: name.clone(),
            reason: String::new(),
            principal: "ann".into(),
        };
        stage.propose(Command::CancelRun(cancel)).await;
        let view = ctx.replicated.linearizable_view().await.expect("it leads");
        let run = Arc::clone(view.state.run(&project, &name).expect("a run"));
        let tasks = view.state.tasks_of(&run).map(|task| ArchiveRecord::Task(Arc::clone(task)));
        let parts = std::iter::once(ArchiveRecord::Run(Arc::clone(&run))).chain(tasks);
        stage.archive(std::slice::from_ref(&name), parts.collect(), 7).await;
        let view = ctx.replicated.linearizable_view().await.expect("it leads");
        let mut state = State::clone(&view.state);
        add_model_evaluated_by("digits-1/gate", &mut state);
        let view = LoadedRun { state: Arc::new(state), run: Arc::clone(&run) };
        assert!(view.state.run(&project, &name).is_none());

        let waits = ReleasedRun::load(ctx, &view, gate(&run), champion(&run)).await;
        assert_eq!(waits.err().expect("nobody has read the archive").code(), Code::Unavailable);
        let stop = CancellationToken::new();
        let found = async {
            let found = wait_for_async(
                "the archived run",
                std::time::Duration::from_secs(60),
                async || {
                    let loaded = ReleasedRun::load(ctx, &view, gate(&run), champion(&run)).await;
                    loaded.map_err(|status| status.to_string())
                },
            )
            .await;
            stop.cancel();
            found
        };
        let follow = read_model_updater::keep_updated(
            ctx.history_context(),
            ctx.identity.id_and_generation(),
            stop.clone(),
        );
        let (found, ()) = tokio::join!(found, follow);
        assert!(found.is_ok_and(|released| released.loaded.run.name == name));
    }
}
