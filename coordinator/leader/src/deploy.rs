//! Decides the next steps of deployments: creating revisions, shifting traffic, and retiring replaced revisions.

mod autoscale;
mod commands;
mod evidence;
mod fit;
mod handover;
pub mod health;
pub mod held_gpus;
mod outage;
mod publish;
mod questions;
mod readiness;
mod recreate;
mod restart;
mod rolling;
mod rollout;
pub mod starting_server;
#[cfg(test)]
mod tests;
pub mod warnings;

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_blobs::store::unless_unavailable;
use runyard_pipeline::{ModelAt, SecretName, StageKind};
use runyard_state::entity::{Deployment, ResolvedSource, RevisionSpec, Run, Task, TaskState};
use runyard_state::{Command, Deploy, FailTask, State};
use runyard_types::{Cause, Digest, DurationMs, ProjectName, TaskKey};

use self::restart::RunningReplicas;
pub(crate) use self::restart::has_capacity_for_replacement;
use self::rollout::next_command;
use crate::deployment_access::check_access;
use crate::expressions::TaskEnv;
use crate::model_places::{for_followed_alias, without_idle_places};
use crate::private_server::{check_tested_base, replica_variables};
use crate::release::{CodeSnapshots, deploy_sources};
use crate::scheduling::demands::ready_demands;
use crate::soft_state::LeaderSoftState;
use crate::{routes, stage_spec, stored_pipelines};

/// How often to try to free capacity while tasks are queued.
const CAPACITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CAPACITY_CHECK: &str = "deployment capacity check";

/// How soon a deploy stage is tried again if its code could not be read.
const STORE_RETRY_MS: u64 = 1_000;

/// A callback that reads a text file from a run's code snapshot, given the snapshot's root and the
/// file's path. Returns the text or an error message.
pub type ReadText<'a> = &'a dyn Fn(&Run, Digest, &str) -> Result<String, String>;

/// Returns the deployment commands that are due at `now` on the elapsed clock, and the delay in
/// milliseconds until the next check. Each command must be proposed separately.
pub fn deployment_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    read_text: ReadText<'_>,
    snapshots: &dyn CodeSnapshots,
) -> (Vec<Command>, Option<u64>) {
    let mut commands = Vec::new();
    let mut next_check_ms = None;
    let mut is_waking = false;
    for key in state.active_tasks.iter() {
        match unless_unavailable(|| deploy_stage_command(read_text, snapshots, state, key)) {
            Some(command) => commands.extend(command),
            None => next_check_ms = Some(STORE_RETRY_MS),
        }
    }

    for deployment in state.deployments.values() {
        commands.extend(
            unless_unavailable(|| follow_alias_command(snapshots, state, deployment)).flatten(),
        );
        commands.extend(outage::report_command(soft_state, state, now, deployment));
        if !deployment.is_removed() {
            next_check_ms = next_check_ms.into_iter().chain([outage::CHECK_INTERVAL_MS]).min();
        }

        for revision in deployment.live_revisions() {
            let (command, wait_ms) = next_command(soft_state, now.0, state, deployment, revision);
            commands.extend(command);
            commands
                .extend(readiness::passed_check_commands(soft_state, state, deployment, revision));
            let scaling = autoscale::scale_command(soft_state, now, state, deployment, revision);
            is_waking |= scaling.is_some() && revision.wanted_replicas() == 0;
            commands.extend(scaling);
            if !revision.spec.is_published() {
                let replicas = RunningReplicas::of(soft_state, state, now, deployment, revision);
                commands.extend(replicas.give_up_unreachable());
                if replicas.is_past_start() {
                    commands.extend(replicas.stop_unhealthy());
                    commands.extend(replicas.replace_next());
                }
            }

            next_check_ms = match (next_check_ms, wait_ms) {
                (Some(a), Some(b)) => Some(std::cmp::min::<u64>(a, b)),
                (a, b) => a.or(b),
            };
        }
    }

    if state.deployments.is_empty() || state.queued_tasks.is_empty() {
        soft_state.with_serving_memory(|memory| memory.turn_queue.clear_claims());
    } else if soft_state.is_due(CAPACITY_CHECK, CAPACITY_CHECK_INTERVAL) {
        commands.extend(free_capacity_commands(soft_state, state, now));
    }
    // Requests wait for the new replicas. The next pass finds those queued.
    if is_waking {
        soft_state.make_due(CAPACITY_CHECK);
    }
    (commands, next_check_ms)
}

/// Returns the commands that stop replicas for queued work.
fn free_capacity_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> Vec<Command> {
    let per_stage_max = 1;
    let queue = ready_demands(state, now, per_stage_max).demands;
    let fleet = fit::settled_fleet(soft_state, state, now);

    let mut commands = handover::handover_commands(soft_state, state, now, &fleet, &queue);
    if commands.is_empty() {
        commands.extend(recreate::recreate_command(soft_state, state, now, &fleet, &queue));
    }
    commands
}

/// Returns the command that creates a revision after a user has moved the deployment's alias: a
/// copy of the serving revision with the model version that the alias now points to.
fn follow_alias_command(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    deployment: &Deployment,
) -> Option<Command> {
    // A follow request asks a person to approve that the deployment follows the alias.
    let releasing_run = None;
    if state.blocking_rollout(deployment, releasing_run).is_some()
        || state.awaited_follow_request(deployment).is_some()
    {
        return None;
    }

    let alias_move = state.alias_move_to_follow(deployment)?;
    let serving = deployment.revision(deployment.serving?)?;
    let version =
        state.model(&deployment.project, &serving.spec.model)?.version(alias_move.version)?;

    // A restarted revision has no steps or replay, but the next model must take the original's.
    let original = if deployment.is_restart(serving) {
        let mut specs = deployment.current_revisions().iter().rev().map(|revision| &revision.spec);
        specs.find(|spec| {
            (!spec.steps().is_empty() || spec.options.replay.is_some())
                && spec.for_restart() == serving.spec
        })
    } else {
        None
    };
    let spec = RevisionSpec {
        model_version: version.number,
        model_root: version.root,
        // If a secret was deleted, keep the old references: the replicas then fail with an error
        // that names it.
        secrets: current_secret_revisions(state, &deployment.project, serving.spec.secrets.keys())
            .unwrap_or_else(|_| serving.spec.secrets.clone()),
        model_places: for_followed_alias(snapshots, state, deployment, &serving.spec)
            .unwrap_or_else(|| serving.spec.model_places.clone()),
        ..original.unwrap_or(&serving.spec).clone()
    };

    let command = Command::Deploy(Box::new(Deploy {
        project: deployment.project.clone(),
        deployment: deployment.name.clone(),
        spec,
        task: None,
        sources: None,
        changed_servers: Vec::new(),
        questions: Vec::new(),
    }));
    // The model may have been rolled back elsewhere since the alias was moved.
    state.dry_run(command.clone()).is_ok().then_some(command)
}

/// Returns the command that creates the revision that a deploy stage requests.
pub(crate) fn deploy_stage_command(
    read_text: ReadText<'_>,
    snapshots: &dyn CodeSnapshots,
    state: &State,
    key: &TaskKey,
) -> Option<Command> {
    let task = state
        .tasks
        .get(key)
        .filter(|task| task.revision.is_none() && task.state == TaskState::Active)?;
    let run = state.run(&key.project, key.run()?)?;
    let stage = run.definition_of(task)?;
    let StageKind::Deploy(deploy) = &stage.kind else { return None };

    // Only one rollout runs at a time. This pass runs again when the current one ends.
    let deployment = state.deployment(&key.project, &deploy.name);
    if deployment.is_some_and(|deployment| state.blocking_rollout(deployment, Some(run)).is_some())
    {
        return None;
    }

    let command = state.check_may_release(run).and_then(|()| {
        check_access(state, &key.project, deploy)?;
        let spec = revision_spec(read_text, state, run, stage, deploy, task)?;
        let live = deployment.and_then(|it| it.serving_revision());
        let mut spec = without_idle_places(snapshots, &run.project, spec, live.map(|it| &it.spec));
        if state.version_has_strict_defaults() {
            let previous = live.or_else(|| deployment?.current_revisions().last());
            routes::settle_adapters(&mut spec, previous.map(|it| &it.spec));
        }
        check_gateways(state, &spec)?;

        let command = Command::Deploy(Box::new(Deploy {
            project: key.project.clone(),
            deployment: deploy.name.clone(),
            task: Some(key.clone()),
            sources: deploy_sources(snapshots, state, run, (stage, deploy)),
            changed_servers: Vec::new(),
            questions: questions::deploy_questions(state, &key.project, stage, deploy),
            spec,
        }));
        state.dry_run(command.clone()).map_err(|refusal| refusal.to_string())?;
        Ok(command)
    });

    let fail =
        |reason| Command::FailTask(FailTask { task: key.clone(), cause: Cause::Failure, reason });
    Some(command.unwrap_or_else(fail))
}

/// Checks that a new revision does not claim the host name of a gateway.
fn check_gateways(state: &State, spec: &RevisionSpec) -> Result<(), String> {
    if spec.is_published() {
        return Ok(());
    }

    for url in routes::gateways(state).filter_map(|node| node.gateway_url()) {
        // The URL has the form `scheme://host:port`.
        let gateway_host = url.split(['/', ':']).nth(3).unwrap_or_default().to_lowercase();
        if spec.options.traffic.hosts.contains(&gateway_host) {
            return Err(format!(
                "{gateway_host} is a gateway's own name, which all deployments share; put another name in \
                 `gateway.hosts`"
            ));
        }
    }
    Ok(())
}

/// Returns the current revision number of each named secret.
fn current_secret_revisions<'a>(
    state: &State,
    project: &ProjectName,
    names: impl Iterator<Item = &'a SecretName>,
) -> Result<BTreeMap<SecretName, u64>, String> {
    let with_revision = |name: &SecretName| {
        let secret = state.secrets.get(&(project.clone(), name.clone()));
        secret.map(|secret| (name.clone(), secret.revision)).ok_or_else(|| {
            format!("secret {name} no longer exists in project {project}; an admin can set it with `runyard \
                 secrets set {name}`")
        })
    };
    names.map(with_revision).collect()
}

fn revision_spec(
    read_text: ReadText<'_>,
    state: &State,
    run: &Run,
    stage: &runyard_pipeline::Stage,
    deploy: &runyard_pipeline::Deploy,
    task: &Task,
) -> Result<RevisionSpec, String> {
    // No `..`: a new key must reach the revision, or be ignored for one of these reasons.
    #[rustfmt::skip]
    let runyard_pipeline::Stage {
        uses_entrypoint, shell, secrets, resources, model_places,
        // These arrive through `deploy`, the task's variables and inputs, or the functions below.
        kind: _, inputs: _, python: _, image: _, commit_image: _, env: _,
        // These do not change how a replica runs.
        name: _, needs: _, condition: _, approval: _, priority: _, chosen_by: _, code: _,
        code_exclude: _, imported_files: _,
        // A deploy stage cannot have these.
        run: _, evaluates: _, test: _, server: _, examples: _, overlap: _, outputs: _, nodes: _,
        launch: _, network: _, matrix: _, tune: _, seed: _, sibling: _, retry: _, timeout: _,
        cache: _, reruns_if_empty: _, from_run: _, args: _, if_false: _, results: _, lost_after: _,
        lease: _, checkpoint: _, idle: _, hang: _, preparation: _, shell_host: _, tracks_mlflow: _,
        quotes_commas: _,
        allowed: _, needs_single_run: _,
    } = stage;

    let model = state.stage_model(run, stage, &deploy.model)?;
    let version = model.version;
    if model.gate.is_none() {
        check_tested_base(state, run, stage, version.root)?;
    }
    let alias = match &deploy.model.at {
        ModelAt::Version(_) => None,
        ModelAt::Alias(alias) => Some(alias.clone()),
    };

    let variables = replica_variables(&TaskEnv { state, run, stage, task })?;
    let inputs = task.inputs.iter().filter(|input| {
        matches!(input.source, ResolvedSource::Tree(_) | ResolvedSource::Mount { .. })
    });
    let inputs = inputs.map(|input| stage_spec::describe_input(stage, &variables, input)).collect();

    let warm_up = match (&deploy.ready.warm_up, run.code_root) {
        (Some(path), Some(root)) => read_text(run, root, path)?,
        (Some(path), None) => {
            return Err(format!("warm-up: cannot read {path}: the run has no code snapshot"));
        }
        (None, _) => String::new(),
    };

    Ok(RevisionSpec {
        model: deploy.model.name.clone(),
        model_version: version.number,
        model_root: version.root,
        alias,
        code_root: run.code_root,
        python: stage_spec::pinned_python_environment(stage, task),
        image: task.image().cloned(),
        uses_entrypoint: *uses_entrypoint,
        port: deploy.port,
        command: deploy.run.clone(),
        pipeline_version: stored_pipelines::revision_version(run, stage),
        shell: shell.clone().unwrap_or_default(),
        env: variables,
        secrets: current_secret_revisions(state, &run.project, secrets.iter())?,
        resources: resources.clone(),
        replicas: deploy.replicas,
        ready_path: deploy.ready.path.clone(),
        ready_within: deploy.ready.within,
        warm_up,
        canary_permille: deploy.canary.map_or(1000, |canary| u32::from(canary.weight_permille)),
        canary_hold: deploy.canary.map(|canary| canary.hold).unwrap_or_default(),
        drain_timeout: deploy.drain,
        keep_warm: deploy.keep_warm,
        protocol: deploy.protocol,
        options: deploy.options.clone(),
        inputs,
        model_places: model_places.clone(),
    })
}
