//! Chooses the project's secrets with which a built-in stage reads the remote source of an input.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{Preparation, PreparationStep, RemoteSource, SecretName, Source};
use runyard_state::State;
use runyard_state::entity::{Run, Task};

use crate::run_policy::{check_secret_not_reserved, may_get_secret};

/// The entry of a built-in task's `env` that lists its secrets. They are chosen when the task is
/// resolved, so that a retry finds a secret that was set after the failure.
pub(super) const CREDENTIALS_VARIABLE: &str = "RUNYARD_CREDENTIALS";

/// Returns the `env` of a built-in task: the names of the secrets that its source can use, that the
/// project has and that the run may get.
pub(super) fn credentials_env(
    state: &State,
    run: &Run,
    preparation: &Preparation,
) -> BTreeMap<String, String> {
    let source = match &preparation.input.source {
        _ if preparation.step == PreparationStep::Check || run.policy.is_fork() => None,
        Source::Remote(source) => Some(source.clone()),
        source => {
            // A dataset version that was registered in place still lies at its original location.
            let location =
                run.pinned.get(&source.to_string()).and_then(|pin| pin.in_place.as_ref());
            location.and_then(|location| location.parse::<RemoteSource>().ok())
        }
    };

    let is_granted = |name: &String| {
        SecretName::new(name).is_ok_and(|name| {
            state.secrets.contains_key(&(run.project.clone(), name.clone()))
                && check_secret_not_reserved(state, &run.project, &name).is_ok()
                && may_get_secret(state, &run.project, &run.policy, &name)
        })
    };
    let names = source.iter().flat_map(runyard_remote::variables_for).filter(is_granted);
    let names = names.collect::<Vec<_>>().join(" ");
    (!names.is_empty()).then(|| (CREDENTIALS_VARIABLE.to_owned(), names)).into_iter().collect()
}

/// Returns the secrets that were chosen for a built-in task.
pub(crate) fn credential_names(task: &Task) -> BTreeSet<SecretName> {
    let names = task.env.get(CREDENTIALS_VARIABLE).into_iter().flat_map(|names| names.split(' '));
    names.filter_map(|name| SecretName::new(name).ok()).collect()
}
