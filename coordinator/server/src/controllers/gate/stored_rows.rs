//! Loads the rows with which a baseline model (the champion or the anchor) passed its own gate, for
//! gates with `stored: allow`. The evaluation may have changed since.
//!
//! The *anchor* is a fixed older version, which limits the regression over many promotions.
//! The *evaluation key* is an evaluation's cache key without the model under test.

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_evaluation::gate::DecisionRecord;
use runyard_history::lookup::load_archived;
use runyard_leader::resolve::model_version;
use runyard_pipeline::{Gate, ModelRef, StageKind};
use runyard_replication::StateView;
use runyard_state::State;
use runyard_state::entity::Task;
use runyard_types::{Digest, ProjectName, RunName};
use tonic::{Code, Status};

use super::job::JobSide;
use super::rows;
use super::siblings::{evaluated_siblings, with_siblings};
use crate::controllers::context::ControllerContext;

/// Returns a view that includes the run whose gate evaluated `model`, loading it from the
/// archive if `gate` accepts stored rows and the run has been archived.
///
/// # Errors
/// Fails while the run's position in the archive is not known yet.
pub(super) async fn view_with_gate_run(
    ctx: &ControllerContext,
    view: &Arc<StateView>,
    project: &ProjectName,
    gate: &Gate,
    model: Option<&ModelRef>,
) -> Result<Arc<StateView>, Status> {
    let Some(run) = archived_gate_run(&view.state, project, gate, model) else {
        return Ok(Arc::clone(view));
    };
    match load_archived(&ctx.history_context(), project.as_str(), &run.to_string()).await {
        Ok(replicated) => Ok(replicated.local_view()),
        // The run is lost for good, so the model will be evaluated again.
        Err(status) if status.code() == Code::DataLoss => Ok(Arc::clone(view)),
        Err(status) => Err(status),
    }
}

fn archived_gate_run<'a>(
    state: &'a State,
    project: &ProjectName,
    gate: &Gate,
    model: Option<&ModelRef>,
) -> Option<&'a RunName> {
    gate.against.as_ref().filter(|against| against.stored_allow)?;
    let run = model_version(state, project, model?).ok()?.gate.as_ref()?.run()?;
    state.is_archived(project, run).then_some(run)
}

/// Returns the results of all seeds that the model's own gate evaluated. Returns `None` if any are
/// gone or no gate evaluated the model.
pub(super) fn stored_results(
    store: &BlobStore,
    state: &State,
    project: &ProjectName,
    model: &ModelRef,
    root: Digest,
    label: &str,
) -> Option<JobSide> {
    let version =
        model_version(state, project, model).ok().filter(|version| version.root == root)?;
    let bytes = store.get_blob(project, version.gate_record.as_ref()?).ok()?;
    let record = DecisionRecord::from_bytes(&bytes).ok()?;

    let gate_key = version.gate.as_ref()?;
    let StageKind::Gate(gate) = state.stage_kind_of(gate_key)? else { return None };
    let tasks: Vec<&Task> =
        state.stage_tasks(project, gate_key.run()?, &gate.results).map(|task| &**task).collect();
    let rows = rows::list(store, &tasks)
        .ok()
        .filter(|parts| parts.iter().any(|part| !part.files.is_empty()))?;
    let first_seed = JobSide {
        label: label.to_owned(),
        model: root.to_string(),
        evaluation_key: record.candidate.evaluation_key,
        parts: rows,
        siblings: Vec::new(),
    };

    let run = state.run(project, gate_key.run()?)?;
    let siblings = evaluated_siblings(state, run, run.pipeline.stage(gate.results.as_str())?);
    with_siblings(store, first_seed, &siblings).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use runyard_history::read_model_updater;
    use runyard_replication::ArchiveRecord;
    use runyard_state::entity::{Archive, PipelineArchive, Run};
    use runyard_state::{CancelRun, Command};
    use runyard_support::wall_ms;
    use runyard_test_state::{StateFixture, submission, task};
    use runyard_types::Uid;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::testing::TestServer;

    const GATED: &str = "version: 1\nname: digits\nstages:\n  train: { run: 'true', outputs: { model: { path: out, type: model } } }\n  eval: { evaluates: { model: train.model }, run: 'true', results: rows.csv }\n  gate: { gate: { results: eval, against: AGAINST, checks: { accuracy: { metric: accuracy, min: 0.5 } } } }\n";

    const STORED: &str = "{ model: digits@1, stored: allow }";

    /// Adds a model whose version was evaluated by `gate`.
    fn add_model_evaluated_by(gate: &str, state: &mut State) {
        let mut env = StateFixture::new();
        env.model();
        let (key, model) = env.state.models.first().expect("a model");
        let mut model = (**model).clone();
        model.versions[0].gate = Some(task(gate));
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

    #[test]
    fn archived_champion_run_is_needed_only_for_stored_results_comparison() {
        for (against, is_wanted) in [(STORED, true), ("{ model: digits@1 }", false)] {
            let mut env = StateFixture::new();
            env.submit(&GATED.replace("AGAINST", against));
            add_model_evaluated_by("digits-7/gate", &mut env.state);
            let project = ProjectName::default_project();
            let run = env.state.runs.first().expect("a run").1.clone();
            assert_eq!(
                archived_gate_run(&env.state, &project, gate(&run), champion(&run)),
                None,
                "it is here"
            );
            let past = PipelineArchive { runs: vec![(7, 7)], verdict_counts: BTreeMap::new() };
            let pipelines = BTreeMap::from([("digits".parse().expect("a name"), past)]);
            let archive = Archive { pipelines, ..Archive::default() };
            env.state.archives.insert_mut(project.clone(), Arc::new(archive));
            let found = archived_gate_run(&env.state, &project, gate(&run), champion(&run))
                .map(ToString::to_string);
            assert_eq!(found, is_wanted.then(|| "digits-7".to_owned()));
        }
    }

    #[tokio::test]
    async fn gate_waits_for_champion_run_to_load_from_archive() {
        let stage = TestServer::new().await;
        let ctx = &stage.ctx;
        let project = ProjectName::default_project();
        let name: RunName = "digits-1".parse().expect("a run");
        let key = Uid(ulid::Ulid::from_parts(wall_ms(), 1));
        stage.propose(submission(&GATED.replace("AGAINST", STORED), key)).await;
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
        let view = Arc::new(StateView { index: view.index, state: Arc::new(state) });
        assert!(view.state.run(&project, &name).is_none());

        let waits = view_with_gate_run(
            &ctx.controller_context(),
            &view,
            &project,
            gate(&run),
            champion(&run),
        )
        .await;
        assert_eq!(waits.expect_err("nobody has read the archive").code(), Code::Unavailable);
        let stop = CancellationToken::new();
        let found = async {
            let end = tokio::time::Instant::now() + std::time::Duration::from_secs(60);
            loop {
                match view_with_gate_run(
                    &ctx.controller_context(),
                    &view,
                    &project,
                    gate(&run),
                    champion(&run),
                )
                .await
                {
                    Ok(found) => break found,
                    Err(status) => assert!(tokio::time::Instant::now() < end, "{status}"),
                }
            }
        };
        let found = async {
            let found = found.await;
            stop.cancel();
            found
        };
        let follow = read_model_updater::keep_updated(
            ctx.history_context(),
            ctx.identity.id_and_generation(),
            stop.clone(),
        );
        let (found, ()) = tokio::join!(found, follow);
        assert!(found.state.run(&project, &name).is_some());
    }
}
