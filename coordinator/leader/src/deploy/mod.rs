//! Decides the next steps of deployments: creating revisions, shifting traffic, and retiring replaced revisions.

pub mod capacity;
mod server_change;
mod serving_code;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_blobs::store::unless_unavailable;
use runyard_pipeline::{ModelAt, SecretName, StageKind};
use runyard_state::entity::{
    Deployment, Liveness, Revision, RevisionSpec, RevisionState, Run, Task, TaskState,
};
use runyard_state::{
    AdvanceRevision, Command, Deploy, FailTask, ReportRevision, RevisionOutcome, RevisionStep,
    State,
};
use runyard_types::{Cause, Digest, DurationMs, ProjectName, TaskKey};

pub use self::server_change::{CodeSnapshots, NoSnapshots, SnapshotReader, changed_servers};
use crate::expressions::TaskEnv;
use crate::soft_state::LeaderSoftState;
use crate::{permissions, stage_spec};

/// Time allowed for a revision to be placed and prepared, in addition to `ready: within`.
const PREPARE_MS_MAX: u64 = 30 * 60_000;
/// How often to try to free capacity while tasks are queued.
const CAPACITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How soon a deploy stage is tried again if its code could not be read.
const STORE_RETRY_MS: u64 = 1_000;

/// A callback that reads a text file from a run's code snapshot, given the snapshot's root and the
/// file's path. Returns the text or an error message.
pub type ReadText<'a> = &'a dyn Fn(&Run, Digest, &str) -> Result<String, String>;

/// Returns the deployment commands that are due at `now` on the elapsed clock, and the delay in
/// milliseconds until the next check. Each command must be proposed separately.
pub fn deploy(
    live: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    read: ReadText<'_>,
    snapshots: &dyn CodeSnapshots,
) -> (Vec<Command>, Option<u64>) {
    let mut commands = Vec::new();
    let mut due = None;
    for key in state.active.iter() {
        match unless_unavailable(|| begin(read, snapshots, state, key)) {
            Some(command) => commands.extend(command),
            None => due = Some(STORE_RETRY_MS),
        }
    }
    for deployment in state.deployments.values() {
        commands.extend(follow(state, deployment));
        for revision in &deployment.revisions {
            let (command, wait) = judge(live, now.0, state, deployment, revision);
            commands.extend(command);
            due = match (due, wait) {
                (Some(a), Some(b)) => Some(std::cmp::min::<u64>(a, b)),
                (a, b) => a.or(b),
            };
        }
    }
    if !state.deployments.is_empty()
        && !state.queued.is_empty()
        && live.is_due("room for what waits", CAPACITY_CHECK_INTERVAL)
    {
        commands.extend(capacity::make(live, state, now));
    }
    (commands, due)
}

/// Creates a revision if a user has moved the deployment's alias: a copy of the serving revision
/// with the model version that the alias now points to.
///
/// Other moves are not followed. A gate's move is deployed by the deploy stage after the gate, if
/// there is one, and a rollback's move only tracks the serving revision.
///
/// Each move is tried once. A failed rollout may leave the alias in place if the serving revision
/// is no better, and would otherwise be retried forever. Setting the alias again, even to the same
/// version, triggers another try.
fn follow(state: &State, deployment: &Deployment) -> Option<Command> {
    if deployment.rolling().is_some() {
        return None;
    }
    let serving = deployment.revision(deployment.serving?)?;
    let model = state.model(&deployment.project, &serving.spec.model)?;
    let alias = model.aliases.get(serving.spec.alias.as_ref()?)?;
    let moved = alias.moves.last().filter(|last| last.by_hand)?;
    let wanted = (&serving.spec.model, alias.version);
    let was_tried = deployment.current().iter().any(|revision| {
        (&revision.spec.model, revision.spec.model_version) == wanted
            && matches!(revision.state, RevisionState::Failed | RevisionState::RolledBack)
            && revision.created_at >= moved.at
    });
    if was_tried || alias.version == serving.spec.model_version {
        return None;
    }
    let version = model.version(alias.version)?;
    let spec = RevisionSpec {
        model_version: alias.version,
        model_root: version.root,
        // If a secret was deleted, keep the old references: the replicas then fail with an error
        // that names it.
        secrets: current_secret_revisions(state, &deployment.project, serving.spec.secrets.keys())
            .unwrap_or_else(|_| serving.spec.secrets.clone()),
        ..serving.spec.clone()
    };
    // The model may have been rolled back elsewhere since the alias was moved.
    state.check_not_rolled_back((&deployment.project, &deployment.name), &spec, &[]).ok()?;
    Some(Command::Deploy(Box::new(Deploy {
        project: deployment.project.clone(),
        deployment: deployment.name.clone(),
        spec,
        task: None,
        changed_servers: Vec::new(),
    })))
}

/// Returns the command that creates the revision that a deploy stage requests.
fn begin(
    read: ReadText<'_>,
    snapshots: &dyn CodeSnapshots,
    state: &State,
    key: &TaskKey,
) -> Option<Command> {
    let task = state
        .tasks
        .get(key)
        .filter(|task| task.revision.is_none() && task.state == TaskState::Active)?;
    let run = state.run(&key.project, key.run()?)?;
    let stage = run.pipeline.stage(task.stage.as_ref()?.as_str())?;
    let StageKind::Deploy(deploy) = &stage.kind else { return None };
    // Only one rollout runs at a time. This pass runs again when the current one ends.
    if state
        .deployment(&key.project, &deploy.name)
        .is_some_and(|deployment| deployment.rolling().is_some())
    {
        return None;
    }
    let made = permissions::check_owner_may_deploy(state, run)
        .and_then(|()| spec(read, state, run, stage, deploy, task))
        .and_then(|spec| {
            let changed = changed_servers(snapshots, state, run, spec.model_root);
            state.check_not_rolled_back((&key.project, &deploy.name), &spec, &changed)?;
            Ok((spec, changed))
        });
    match made {
        Ok((spec, changed_servers)) => Some(Command::Deploy(Box::new(Deploy {
            project: key.project.clone(),
            deployment: deploy.name.clone(),
            spec,
            task: Some(key.clone()),
            changed_servers,
        }))),
        Err(reason) => {
            Some(Command::FailTask(FailTask { task: key.clone(), cause: Cause::Failure, reason }))
        }
    }
}

/// Returns the current revision number of each named secret.
fn current_secret_revisions<'a>(
    state: &State,
    project: &ProjectName,
    names: impl Iterator<Item = &'a SecretName>,
) -> Result<BTreeMap<SecretName, u64>, String> {
    let value = |name: &SecretName| {
        let known = state.secrets.get(&(project.clone(), name.clone()));
        known.map(|secret| (name.clone(), secret.revision)).ok_or_else(|| {
            format!("secret {name} no longer exists in project {project}; an admin can set it with `runyard \
                 secrets set {name}`")
        })
    };
    names.map(value).collect()
}

fn spec(
    read: ReadText<'_>,
    state: &State,
    run: &Run,
    stage: &runyard_pipeline::Stage,
    deploy: &runyard_pipeline::Deploy,
    task: &Task,
) -> Result<RevisionSpec, String> {
    let model = state.model(&run.project, &deploy.model.name).ok_or_else(|| {
        format!("model `{}` not found; register it with a gate's `promote`", deploy.model.name)
    })?;
    let (number, alias) = match &deploy.model.at {
        ModelAt::Version(number) => (*number, None),
        ModelAt::Alias(alias) => {
            let found = model
                .aliases
                .get(alias)
                .ok_or_else(|| format!("alias `{}` not found", deploy.model))?;
            (found.version, Some(alias.clone()))
        }
    };
    let version = model
        .version(number)
        .ok_or_else(|| format!("version {number} of model `{}` not found", deploy.model.name))?;
    let mut variables = TaskEnv { state, run, stage, task }.variables()?;
    for (name, value) in stage_spec::visible_params(run, stage) {
        variables.insert(runyard_pipeline::param_variable(&name), value);
    }
    let warm_up = match (&deploy.ready.warm_up, run.code_root) {
        (Some(path), Some(root)) => read(run, root, path)?,
        (Some(path), None) => {
            return Err(format!("warm-up: cannot read {path}: the run has no code snapshot"));
        }
        (None, _) => String::new(),
    };
    Ok(RevisionSpec {
        model: deploy.model.name.clone(),
        model_version: number,
        model_root: version.root,
        alias,
        code_root: run.code_root,
        python: stage_spec::pinned_python_environment(stage, task),
        image: task.image().cloned(),
        port: deploy.port,
        command: deploy.run.clone(),
        pipeline_version: stage_spec::pipeline_version(run, stage),
        shell: stage.shell.clone().unwrap_or_default(),
        env: variables,
        secrets: current_secret_revisions(state, &run.project, stage.secrets.iter())?,
        resources: stage.resources.clone(),
        replicas: deploy.replicas,
        ready_path: deploy.ready.path.clone(),
        ready_within: deploy.ready.within,
        warm_up,
        canary_permille: deploy.canary.map_or(1000, |canary| u32::from(canary.weight_permille)),
        hold: deploy.canary.map(|canary| canary.hold).unwrap_or_default(),
        drain: deploy.drain,
        keep_warm: deploy.keep_warm,
    })
}

/// Returns the command that is due for a revision at `now` on the elapsed clock, and the delay in
/// milliseconds until the next check.
fn judge(
    live: &LeaderSoftState,
    now: u64,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> (Option<Command>, Option<u64>) {
    let elapsed = now.saturating_sub(revision.since.0);
    let advance = |to| {
        Some(Command::AdvanceRevision(AdvanceRevision {
            project: deployment.project.clone(),
            deployment: deployment.name.clone(),
            revision: revision.number,
            to,
            reason: String::new(),
        }))
    };
    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    let reports = live.revision(&key);
    let requests = reports.iter().map(|report| report.requests).sum();
    let errors = reports.iter().map(|report| report.errors).sum();
    let report = |what| {
        Some(Command::ReportRevision(ReportRevision {
            project: deployment.project.clone(),
            deployment: deployment.name.clone(),
            revision: revision.number,
            what,
            requests,
            errors,
        }))
    };
    let is_live = matches!(revision.state, RevisionState::Canary | RevisionState::Serving);
    // A bad revision with no warm replacement keeps serving until another one is ready. Its
    // rollback is already recorded, so ignore repeated reports.
    let is_known =
        revision.number <= deployment.latch && deployment.successor(revision.number).is_none();
    let heard = is_live && !is_known;
    if let Some(back) = reports.iter().find(|report| report.rolled_back && heard) {
        let affected = reports.iter().map(|report| report.affected).sum();
        return (
            report(RevisionOutcome::RolledBack { reason: back.reason.clone(), affected }),
            None,
        );
    }
    match revision.state {
        RevisionState::Starting => {
            if let Some(reason) = permanent_replica_failure(state, deployment, revision) {
                return (report(RevisionOutcome::Failed { reason }), None);
            }
            if let Some(failed) = reports.iter().find(|report| report.failed) {
                let reason = if failed.reason.is_empty() { &failed.detail } else { &failed.reason };
                return (report(RevisionOutcome::Failed { reason: reason.clone() }), None);
            }
            let limit = revision.spec.ready_within.0.saturating_add(PREPARE_MS_MAX);
            if elapsed > limit {
                let reason = format!(
                    "timed out after {} s waiting for replicas to be placed and prepared",
                    elapsed / 1_000
                );
                return (report(RevisionOutcome::Failed { reason }), None);
            }
            let ready = reports.iter().any(|report| report.ready);
            let judged = deployment.serving.is_some() && revision.spec.canary_permille < 1000;
            let to = if judged { RevisionStep::Canary } else { RevisionStep::Serving };
            (ready.then(|| advance(to)).flatten(), Some(1_000))
        }
        RevisionState::Canary => {
            if let Some(reason) = permanent_replica_failure(state, deployment, revision) {
                let affected = errors;
                return (report(RevisionOutcome::RolledBack { reason, affected }), None);
            }
            // The gateway no longer sends the canary any traffic.
            if let Some(failed) = reports.iter().find(|report| report.failed) {
                let (reason, affected) = (failed.detail.clone(), errors);
                return (report(RevisionOutcome::RolledBack { reason, affected }), None);
            }
            match revision.spec.hold.0.checked_sub(elapsed).filter(|left| *left > 0) {
                Some(left) => (None, Some(left)),
                None => (advance(RevisionStep::Serving), None),
            }
        }
        RevisionState::Serving => {
            let grown = requests > revision.requests + revision.requests / 10 + 100;
            (grown.then(|| report(RevisionOutcome::Counted)).flatten(), Some(1_000))
        }
        RevisionState::Warm => {
            // Only the newest warm revision is kept for rollback. An older one would only tie up
            // capacity.
            let newer = deployment
                .revisions
                .iter()
                .any(|other| other.number > revision.number && other.state == RevisionState::Warm);
            let over = elapsed >= revision.spec.keep_warm.0
                && can_retire_warm_revision(live, state, deployment, revision);
            let over = over || newer;
            (over.then(|| advance(RevisionStep::Retire)).flatten(), Some(1_000))
        }
        RevisionState::Retired | RevisionState::RolledBack | RevisionState::Failed => (None, None),
    }
}

/// Returns whether a warm revision can be retired because every gateway reports its successor as
/// healthy. A gateway that has rolled back on its own, and not reported that yet, sends all its
/// traffic to the warm revision.
fn can_retire_warm_revision(
    live: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let Some(serving) =
        deployment.serving.filter(|_| deployment.fallback() == Some(revision.number))
    else {
        return true;
    };
    let key = (deployment.project.clone(), deployment.name.clone(), serving);
    let mut gateways = state
        .nodes
        .values()
        .filter(|node| !node.gateway.is_empty() && node.liveness != Liveness::Lost);
    gateways.all(|node| {
        live.node_revision_report(&node.name, &key)
            .is_some_and(|said| said.ready && !said.rolled_back)
    })
}

/// Returns the reason if one of the revision's replicas has ended permanently.
fn permanent_replica_failure(
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Option<String> {
    state
        .replicas(&deployment.project, &deployment.name, revision.number)
        .find(|task| task.state.is_final())
        .map(|task| format!("replica {} ended: {}", task.key, task.reason))
}
