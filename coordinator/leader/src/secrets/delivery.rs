//! Selects and decrypts the secrets that a worker may receive.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use runyard_encryption::{EncryptionKey, decrypt_secret};
use runyard_pipeline::SecretName;
use runyard_proto::agent::Secret;
use runyard_state::State;
use runyard_state::entity::{Run, WorkerPhase};
use runyard_types::{NodeName, Parent, ProjectName, WorkerKey};
use tonic::Status;

use crate::permissions::check_owner_may_submit;
use crate::preparation::bucket_credentials;
use crate::run_policy::{check_secret_not_reserved, may_get_secret};
use crate::{launcher, stage_spec};

/// Limit on the total size of one stage's secrets. The pipe that delivers them holds slightly more.
const BYTES_MAX: usize = 1_000_000;

/// Returns a worker's secrets for its node, decrypted with the cluster's `key`.
///
/// # Errors
/// Fails if the worker is not on this node or is not about to start, or if one of its secrets is
/// unavailable.
pub fn secrets_for_worker(
    state: &State,
    node: &NodeName,
    worker: &WorkerKey,
    key: impl FnOnce() -> Result<Arc<EncryptionKey>, Status>,
) -> Result<Vec<Secret>, Status> {
    let names = authorized_secret_names(state, node, worker)?;
    let key = key()?;
    let mut secrets = decrypt_secrets(&key, state, &worker.attempt.task.project, worker, &names)?;
    // A key that only this attempt's workers share, if they need one.
    secrets.extend(launcher::gang_key(state, &worker.attempt, &key));
    Ok(secrets)
}

/// Returns the secrets of the server that an evaluation's worker starts.
///
/// # Errors
/// Fails like [`secrets_for_worker`].
pub fn secrets_for_server(
    state: &State,
    node: &NodeName,
    worker: &WorkerKey,
    key: impl FnOnce() -> Result<Arc<EncryptionKey>, Status>,
) -> Result<Vec<Secret>, Status> {
    authorized_secret_names(state, node, worker)?;
    let task = &worker.attempt.task;
    let run = task.run().and_then(|run| state.run(&task.project, run)).map(|run| &**run);
    let server = run.and_then(|run| run.definition_of(state.tasks.get(task)?)?.server.as_ref());
    let names = server.map(|server| server.stage.secrets.clone()).unwrap_or_default();

    check_still_allowed(state, &task.project, run, &names)?;
    decrypt_secrets(&*key()?, state, &task.project, worker, &names)
}

/// Returns the secrets with which a node checks the objects of its worker's streamed `input`: those
/// with which the run pins it, named without the connection's prefix. The check follows the command,
/// so they are available until the attempt ends.
///
/// # Errors
/// Fails if the worker is not on this node, has ended or has no such input, and if its run may not get
/// the secrets.
pub fn secrets_for_input_check(
    state: &State,
    node: &NodeName,
    (worker, input): (&WorkerKey, &str),
    key: impl FnOnce() -> Result<Arc<EncryptionKey>, Status>,
) -> Result<Vec<Secret>, Status> {
    let Some((attempt, _)) = state.worker(worker).filter(|(_, found)| found.node == *node) else {
        return Err(Status::permission_denied(format!("node {node} has no worker {worker}")));
    };
    // For a failed precondition, the agent would blame the user, and a gang would not be retried.
    if attempt.outcome.is_some() || attempt.stop.is_some() {
        return Err(Status::aborted(format!("worker {worker} has ended or is being stopped")));
    }

    let task = &worker.attempt.task;
    let find_input = || {
        let run = state.run(&task.project, task.run()?)?;
        let input = run.definition_of(state.tasks.get(task)?)?.inputs.get(input)?;
        input.is_streamed_from_bucket().then_some((run, input))
    };
    let (run, input) = find_input().ok_or_else(|| {
        Status::failed_precondition(format!("worker {worker} is not streaming this input"))
    })?;

    check_owner_may_submit(state, run).map_err(Status::failed_precondition)?;
    let names = bucket_credentials(state, run, input).map_err(Status::failed_precondition)?;
    let names = BTreeSet::from_iter(names);
    let mut secrets = decrypt_secrets(&*key()?, state, &task.project, worker, &names)?;
    let prefix = input.secret_for("");
    for secret in &mut secrets {
        secret.name = secret.name.strip_prefix(&prefix).unwrap_or(&secret.name).to_owned();
    }
    Ok(secrets)
}

/// Returns the secrets with which an agent resolves a git requirement of `run`. `names` must be
/// secrets of the stage that has the requirement.
///
/// # Errors
/// Fails for a fork's run, and if the stage itself would not get one of the secrets.
pub fn secrets_for_git_lookup(
    state: &State,
    run: &Run,
    names: &BTreeSet<SecretName>,
    key: impl FnOnce() -> Result<Arc<EncryptionKey>, Status>,
) -> Result<Vec<Secret>, Status> {
    if run.policy.is_fork() {
        return Err(Status::failed_precondition("a fork's run gets no secrets"));
    }
    check_owner_may_submit(state, run).map_err(Status::failed_precondition)?;
    check_still_allowed(state, &run.project, Some(run), names)?;
    decrypt_secrets(&*key()?, state, &run.project, &run.name, names)
}

/// Returns the names of the secrets that a node may receive for a worker. The node must be about to
/// start the worker, the stage must name the secrets, and the run's owner must still be allowed to
/// submit to the project.
fn authorized_secret_names(
    state: &State,
    node: &NodeName,
    worker_key: &WorkerKey,
) -> Result<BTreeSet<SecretName>, Status> {
    // Do not reveal whether the worker exists on another node.
    let worker_on_node = state.worker(worker_key).filter(|(_, worker)| worker.node == *node);
    let Some((attempt, worker)) = worker_on_node else {
        return Err(Status::permission_denied(format!("node {node} has no worker {worker_key}")));
    };

    let task = state.tasks.get(&worker_key.attempt.task);
    let is_latest =
        task.is_some_and(|task| task.newest_attempt_number() == worker_key.attempt.number);
    let is_active = attempt.outcome.is_none() && attempt.stop.is_none();
    if !is_latest || !is_active || worker.phase >= WorkerPhase::Running {
        return Err(Status::failed_precondition(format!(
            "cannot deliver secrets to worker {worker_key}: it is not about to start"
        )));
    }

    let project = &worker_key.attempt.task.project;
    let names = match &worker_key.attempt.task.parent {
        Parent::Stage { run, .. } => {
            let run = state.run(project, run);
            // The owner may have lost the role since the task was placed.
            run.map_or(Ok(()), |run| check_owner_may_submit(state, run))
                .map_err(Status::failed_precondition)?;
            let stage = run.zip(task).and_then(|(run, task)| run.definition_of(task));
            stage.zip(task).map(|(stage, task)| stage_spec::secret_names(stage, task))
        }
        Parent::Revision { deployment, revision } => {
            let deployment = state.deployment(project, deployment);
            let revision = deployment.and_then(|deployment| deployment.revision(*revision));
            revision.map(|revision| revision.spec.secrets.keys().cloned().collect())
        }
    };
    let names = names.unwrap_or_default();

    let run = worker_key.attempt.task.run().and_then(|run| state.run(project, run));
    check_still_allowed(state, project, run.map(|run| &**run), &names)?;
    Ok(names)
}

/// Repeats the checks made at submission, because an admin may have changed the repository since.
fn check_still_allowed(
    state: &State,
    project: &ProjectName,
    run: Option<&Run>,
    names: &BTreeSet<SecretName>,
) -> Result<(), Status> {
    for name in names {
        check_secret_not_reserved(state, project, name).map_err(Status::failed_precondition)?;
        if run.is_some_and(|run| !may_get_secret(state, project, &run.policy, name)) {
            return Err(Status::failed_precondition(format!(
                "the run's repository no longer lists secret {name} for runs outside its release \
                 refs; an admin can list it with `runyard repos set NAME --branch-secret {name}`"
            )));
        }
    }
    Ok(())
}

fn decrypt_secrets(
    key: &EncryptionKey,
    state: &State,
    project: &ProjectName,
    recipient: &dyn Display,
    names: &BTreeSet<SecretName>,
) -> Result<Vec<Secret>, Status> {
    let mut secrets = Vec::new();
    for name in names {
        let remedy = format!("an admin can set it with `runyard secrets set {name}`");
        let stored = state.secrets.get(&(project.clone(), name.clone())).ok_or_else(|| {
            Status::failed_precondition(format!(
                "secret {name} no longer exists in project {project}; {remedy}"
            ))
        })?;
        let value = decrypt_secret(key, project, name, &stored.ciphertext).ok_or_else(|| {
            Status::failed_precondition(format!(
                "cannot decrypt secret {name}: it was not encrypted with the cluster's current sealing key; \
                 {remedy}"
            ))
        })?;
        secrets.push(Secret { name: name.to_string(), value: value.into() });
    }

    // Each secret is delivered with two separator bytes.
    let bytes: usize =
        secrets.iter().map(|secret| secret.name.len() + secret.value.len() + 2).sum();
    if bytes > BYTES_MAX {
        return Err(Status::failed_precondition(format!(
            "the secrets of {recipient} total {bytes} bytes, over the limit of {BYTES_MAX} per stage; use \
             fewer secrets"
        )));
    }
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Role;
    use runyard_state::{Command, ReportWorkers, StopAttempt, WorkerStep};
    use runyard_test_state::{StateFixture, node, task};
    use runyard_types::{AttemptKey, Cause};
    use tonic::Code;

    use super::*;

    const TWO: &str = "version: 3\nname: two\nsecrets: [A, B]\nstages:\n  a: { run: x, secrets: A }\n  b: { run: x }\n";

    #[test]
    fn a15_a16_secrets_are_granted_only_to_node_starting_a_stage_that_declares_them() {
        let mut env = StateFixture::new();
        for name in ["n1", "n2"] {
            node(name, &[]).into_iter().for_each(|command| drop(env.ok(command)));
        }
        env.submit(TWO);
        let first = |attempt: &AttemptKey| WorkerKey { attempt: attempt.clone(), rank: 0 };
        let ask = |env: &StateFixture, node: &str, key: &WorkerKey| {
            let names = authorized_secret_names(&env.state, &node.parse().expect("a name"), key);
            let names = names.map_err(|status| status.code())?;
            Ok::<_, Code>(names.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        for stage in ["two-1/a", "two-1/b"] {
            env.queue(stage, Vec::new());
        }
        let (old, plain) = (env.place("two-1/a", &["n1"]), env.place("two-1/b", &["n1"]));
        assert_eq!(ask(&env, "n1", &first(&old)), Ok(vec!["A".to_owned()]));
        assert_eq!(ask(&env, "n1", &first(&plain)), Ok(Vec::new()), "it names none");
        assert_eq!(ask(&env, "n2", &first(&old)), Err(Code::PermissionDenied));
        let future = AttemptKey { task: task("two-1/a"), number: 2 };
        assert_eq!(ask(&env, "n1", &first(&future)), Err(Code::PermissionDenied));

        // Once an attempt is asked to stop, it never gets secrets again.
        let step = |env: &mut StateFixture, key: &WorkerKey, step| {
            let node = "n1".parse().expect("a name");
            env.ok(Command::ReportWorkers(ReportWorkers { node, items: vec![(key.clone(), step)] }))
        };
        env.ok(Command::StopAttempt(StopAttempt {
            attempt: old.clone(),
            cause: Cause::Error,
            reason: "its node drains".into(),
            requeue: false,
        }));
        assert_eq!(ask(&env, "n1", &first(&old)), Err(Code::FailedPrecondition));
        step(&mut env, &first(&plain), WorkerStep::Running { port: 0 });
        assert_eq!(ask(&env, "n1", &first(&plain)), Err(Code::FailedPrecondition));
    }

    #[test]
    fn a24_secrets_are_denied_once_runs_user_loses_submit_permission() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(TWO);
        env.queue("two-1/a", Vec::new());
        let worker = WorkerKey { attempt: env.place("two-1/a", &["n1"]), rank: 0 };
        let mut ask = |disabled| {
            env.submitter(Role::Submitter, disabled);
            authorized_secret_names(&env.state, &"n1".parse().expect("a name"), &worker)
        };
        assert_eq!(ask(false).expect("he may").len(), 1);
        let refused = ask(true).expect_err("he is gone");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("run owner ann is disabled"), "{refused}");
        assert_eq!(ask(false).expect("he is back").len(), 1);
    }
}
