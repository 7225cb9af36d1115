//! Chooses the project's secrets with which a built-in stage reads the remote source of an input.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{Input, Preparation, PreparationStep, RemoteSource, SecretName, Source};
use runyard_state::State;
use runyard_state::entity::{Run, Task};
use runyard_types::ProjectName;

use crate::run_policy::{check_secret_not_reserved, may_get_secret};

/// The entry of a built-in task's `env` that lists its secrets. They are chosen when the task is
/// resolved, so that a retry finds a secret that was set after the failure.
pub(super) const CREDENTIALS_VARIABLE: &str = "RUNYARD_CREDENTIALS";

/// Returns the `env` of a built-in task: the names of the secrets that its source can use, that the
/// project has and that the run may get.
///
/// # Errors
/// Fails unless the run gets all secrets of the input's connection. With some of them, it could send
/// a key to another server than its own, or read a bucket of the same name there.
pub(super) fn credentials_env(
    state: &State,
    run: &Run,
    preparation: &Preparation,
) -> Result<BTreeMap<String, String>, String> {
    match remote_source(run, preparation).filter(|_| preparation.step != PreparationStep::Check) {
        Some(source) => credentials_env_for(state, run, &preparation.input, &source),
        None => Ok(BTreeMap::new()),
    }
}

/// Returns whether `reader` would get the secrets with which `run` reads the source of `preparation`.
pub(crate) fn has_same_credentials(
    state: &State,
    reader: &Run,
    run: &Run,
    preparation: &Preparation,
) -> bool {
    remote_source(run, preparation).is_none_or(|source| {
        let [of_reader, of_run] =
            [reader, run].map(|run| credentials_env_for(state, run, &preparation.input, &source));
        of_reader.is_ok() && of_reader == of_run
    })
}

/// Like [`credentials_env`], for reading `source` with the connection of `input`.
pub(super) fn credentials_env_for(
    state: &State,
    run: &Run,
    input: &Input,
    source: &RemoteSource,
) -> Result<BTreeMap<String, String>, String> {
    let granted = granted_secrets(state, run, input, source)?;
    let names = granted.iter().map(SecretName::as_str).collect::<Vec<_>>().join(" ");
    Ok((!names.is_empty()).then(|| (CREDENTIALS_VARIABLE.to_owned(), names)).into_iter().collect())
}

/// Returns the secrets with which `run` reads `input` from a bucket. Fails like [`credentials_env`].
pub(crate) fn bucket_credentials(
    state: &State,
    run: &Run,
    input: &Input,
) -> Result<Vec<SecretName>, String> {
    let any_bucket = RemoteSource::S3 { bucket: String::new(), key: String::new() };
    granted_secrets(state, run, input, &any_bucket)
}

fn granted_secrets(
    state: &State,
    run: &Run,
    input: &Input,
    source: &RemoteSource,
) -> Result<Vec<SecretName>, String> {
    let variables = runyard_remote::variables_for(source);
    let candidates: Vec<_> = variables.iter().map(|name| input.secret_for(name)).collect();
    let existing = candidates.iter().filter_map(|name| SecretName::new(name).ok());
    let existing =
        existing.filter(|name| state.secrets.contains_key(&(run.project.clone(), name.clone())));
    let (granted, withheld): (Vec<_>, Vec<_>) = existing.partition(|name| {
        !run.policy.is_fork()
            && check_secret_not_reserved(state, &run.project, name).is_ok()
            && may_get_secret(state, &run.project, &run.policy, name)
    });

    if let Some(connection) = &input.connection {
        if run.policy.is_fork() {
            return Err(format!(
                "the connection {connection} consists of secrets, and a fork's run gets none; push the \
                 commit to a branch of this repository to run it"
            ));
        }
        if let Some(name) = withheld.first() {
            check_secret_not_reserved(state, &run.project, name)?;
            return Err(format!(
                "this run may not get the secret {name} of the connection {connection}; allow each of \
                 its secrets with `runyard repos set NAME --branch-secret SECRET`"
            ));
        }
        if granted.is_empty() {
            return Err(format!(
                "the connection {connection} has no secrets; set those that it needs with `runyard \
                 secrets set NAME`: {}",
                candidates.join(", ")
            ));
        }
    }

    Ok(granted)
}

/// Returns where a built-in stage's input lies, if that is on a server outside the cluster.
pub(super) fn remote_source(run: &Run, preparation: &Preparation) -> Option<RemoteSource> {
    match &preparation.input.source {
        Source::Remote(source) => Some(source.clone()),
        // A dataset version that was registered in place still lies at its original location.
        source => run.pinned.get(&source.to_string())?.in_place.as_ref()?.parse().ok(),
    }
}

/// Returns whether a new run would read `input` from its remote source with `secret`.
pub fn is_credential_of(
    state: &State,
    project: &ProjectName,
    input: &Input,
    secret: &SecretName,
) -> bool {
    let is_used_for = |source: &RemoteSource| {
        let variables = runyard_remote::variables_for(source);
        variables.iter().any(|name| input.secret_for(name) == secret.as_str())
    };
    if let Source::Dataset(reference) = &input.source {
        let version = state.dataset_version(project, reference).ok();
        let location = version.and_then(|it| it.in_place.as_ref()?.parse::<RemoteSource>().ok());
        return location.as_ref().is_some_and(is_used_for);
    }
    matches!(&input.source, Source::Remote(source) if is_used_for(source))
}

/// Returns the secrets that were chosen for a built-in task.
pub(crate) fn credential_names(task: &Task) -> BTreeSet<SecretName> {
    let names = task.env.get(CREDENTIALS_VARIABLE).into_iter().flat_map(|names| names.split(' '));
    names.filter_map(|name| SecretName::new(name).ok()).collect()
}
