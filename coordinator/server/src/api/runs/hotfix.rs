//! Advises how to ship a fix of the server with the live weights, and warns of a run that does so
//! without the gate.

use std::collections::BTreeSet;

use runyard_leader::release::{CodeSnapshots, gates_of, server_changes};
use runyard_pipeline::{Gate, Pipeline, Promote, Selection, Stage, StageKind};
use runyard_state::State;
use runyard_state::entity::{Deployment, ReleaseOutcome, Revision, Run};
use runyard_types::{Digest, ModelName, RunName};

use super::experiments::release_flag;
use super::rerun_commands::reuse_from;
use crate::context::ServerContext;

/// Returns a warning for each server that `run` changes without its gate. Blocks.
pub(super) fn ungated_server_warnings(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
) -> Vec<String> {
    let warning = |stage: &Stage| {
        // The gate of a staged release has judged this very code.
        if run.staged_release(&stage.deploy()?.model).is_some() {
            return None;
        }
        let files = server_changes(snapshots, state, run, stage)?.differing;
        if files.is_empty() {
            return None;
        }

        let names = State::list_changed_files(&files);
        let mut text = format!(
            "stage {}: this run has no gate, and these files of the server differ from the live release: {names}",
            stage.name
        );
        // Otherwise an earlier run's gate has passed new weights, and this run only deploys them.
        if deploys_live_weights(state, run, stage) {
            text.extend(advice(state, run, stage).iter().map(|line| format!("; {line}")));
        }
        Some(text)
    };
    if run.policy.no_promote.is_some() {
        return Vec::new();
    }
    run.deploy_stages().filter_map(|(stage, _)| warning(stage)).collect()
}

fn deploys_live_weights(state: &State, run: &Run, stage: &Stage) -> bool {
    let live = live_revision(state, run, stage);
    gates_of(full_pipeline(run), stage).all(|(_, _, model)| {
        let deployed = state.stage_model(run, stage, model).ok().zip(live);
        deployed.is_some_and(|(deployed, live)| {
            live.spec.models().any(|(_, root)| root == deployed.version.root)
        })
    })
}

fn live_revision<'a>(state: &'a State, run: &Run, stage: &Stage) -> Option<&'a Revision> {
    state.deployment(&run.project, &stage.deploy()?.name)?.restored_or_serving()
}

/// Returns the advice for a deployment, by the pipeline that last deployed it, or nothing if that has no gate.
pub(crate) async fn deployment_advice(
    ctx: &ServerContext,
    deployment: &Deployment,
) -> Option<String> {
    let last = deployment.revisions.iter().rfind(|revision| revision.task.is_some())?;
    if last.spec.is_published() {
        return None;
    }

    let task = last.task.as_ref()?;
    let name = task.run()?;
    let ctx = ctx.with_archived(task.project.as_str(), &name.to_string()).await.ok()?;
    let view = ctx.replicated.local_view();

    let run = view.state.run(&task.project, name)?;
    let stage = run.stage_of(task)?;
    gates_of(full_pipeline(run), stage).next()?;
    Some(advice(&view.state, run, stage).join("\n"))
}

fn full_pipeline(run: &Run) -> &Pipeline {
    run.policy.full_pipeline.as_ref().unwrap_or(&run.pipeline)
}

/// Returns the lines that say how to ship a fix of the server of `stage`, a deploy stage of `run`.
pub(super) fn advice(state: &State, run: &Run, stage: &Stage) -> Vec<String> {
    let Some(live) = live_revision(state, run, stage) else { return Vec::new() };
    let pipeline = full_pipeline(run);

    let mut lines = Vec::new();
    match gated_command(state, run, pipeline, stage, live) {
        Some(command) => {
            lines.push(format!(
                "to put today's server with the live weights through the gate: `{command}`, and approve that \
                 run, which keeps any pin"
            ));
            if !is_server_judged(pipeline, stage) {
                lines.push(format!("the server is not judged, because no gate's evaluation has `server: {}`", stage.name));
            }
            let is_pending = |(_, promote, _): (_, &Promote, _)| {
                state.alias(&run.project, &promote.model, &promote.alias).is_some_and(|it| it.is_pending())
            };
            if gates_of(pipeline, stage).any(is_pending) {
                lines.push("first cancel the release that is on its way, or the gate compares with that one".to_owned());
            }
        }
        None if run.policy.is_partial => {}
        None => lines.push(format!(
            "to ship today's server with the live weights: `runyard run --only {}{}`, which no gate judges, and \
             which keeps any pin",
            stage.name,
            release_flag(state, run)
        )),
    }
    lines.extend(describe_live_commit(state, run, live));
    lines
}

/// Returns the command that judges and deploys the live weights again, if a gate has passed them.
fn gated_command(
    state: &State,
    run: &Run,
    pipeline: &Pipeline,
    stage: &Stage,
    live: &Revision,
) -> Option<String> {
    let (_, promote, _) = gates_of(pipeline, stage).next()?;
    let (_, root) = live.spec.models().find(|(model, _)| model.name == promote.model)?;
    let earlier = judging_run(state, run, &promote.model, root)?;

    let evaluations =
        BTreeSet::from_iter(gates_before(pipeline, stage).flat_map(|gate| gate.evaluations()));
    let from = Vec::from_iter(evaluations.into_iter().map(ToString::to_string));
    let selected =
        pipeline.select(&Selection { from: from.clone(), ..Selection::default() }).ok()?;
    if from.is_empty() || selected.contains(&promote.stage) || !selected.contains(&stage.name) {
        return None;
    }

    // The parameters of `run` may be what was rolled back.
    let defaults = Run { params: Default::default(), ..run.clone() };
    let basis = state.run(&run.project, earlier).map_or(&defaults, |earlier| earlier);
    let is_partial = false;
    Some(
        reuse_from((basis, pipeline), earlier, &from, selected, is_partial).0
            + release_flag(state, basis),
    )
}

/// Returns the last run whose gate passed the weights `root`, and whose release was not rolled back.
/// Retention keeps it with their version.
fn judging_run<'a>(
    state: &'a State,
    run: &Run,
    model: &ModelName,
    root: Digest,
) -> Option<&'a RunName> {
    let releases = state.releases_of(&run.project, model);
    let mut releases = releases.filter(|it| {
        it.root == root && it.outcome == ReleaseOutcome::Released && it.rollbacks.is_empty()
    });
    let of_release = releases.find_map(|release| Some(&release.evaluation.as_ref()?.gate));
    let of_version = || {
        let versions = state.model(&run.project, model)?.versions.iter();
        versions.filter(|version| version.root == root).find_map(|version| version.gate.as_ref())
    };
    of_release.or_else(of_version)?.run()
}

/// Returns the gates on which `stage` depends.
fn gates_before<'a>(pipeline: &'a Pipeline, stage: &'a Stage) -> impl Iterator<Item = &'a Gate> {
    pipeline.stages.iter().filter_map(|earlier| {
        let StageKind::Gate(gate) = &earlier.kind else { return None };
        pipeline.stages_between(earlier.name.as_str(), stage.name.as_str()).is_ok().then_some(gate)
    })
}

fn is_server_judged(pipeline: &Pipeline, stage: &Stage) -> bool {
    let mut evaluations =
        gates_before(pipeline, stage).filter_map(|gate| pipeline.stage(gate.results.as_str()));
    evaluations.any(|it| it.deployed_server().is_some_and(|server| server.stage.name == stage.name))
}

fn describe_live_commit(state: &State, run: &Run, live: &Revision) -> Option<String> {
    let origin = live.release.as_ref()?.origin.as_ref().filter(|it| !it.commit.is_empty())?;
    let is_dirty = state.run(&run.project, &origin.run).is_some_and(|it| it.git.dirty);
    let changes = if is_dirty {
        format!(", with the uncommitted changes of {}", origin.run)
    } else {
        String::new()
    };
    Some(format!("make the fix on a branch from the live commit, {:.12}{changes}", origin.commit))
}
