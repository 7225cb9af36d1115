//! Derives a new run's concurrency groups, and explains what its policy keeps it from doing.
//!
//! A *release line* is a sequence of runs that promote and deploy in commit order.

use std::collections::BTreeMap;

use runyard_pipeline::expr::Template;
use runyard_pipeline::{IfRunning, Pipeline, SecretName};
use runyard_state::entity::{
    ConcurrencyGroup, GitInfo, GroupName, RunEnv, RunPolicy, SecretReservation,
};
use runyard_state::{State, SubmitRun};
use runyard_types::ProjectName;

/// Maximum length of a concurrency group's name, in bytes.
const GROUP_BYTES_MAX: usize = 1_000;

/// Returns the concurrency groups of the run that `submit` creates.
///
/// A run of a release ref always queues behind the earlier runs of its release line, whatever the
/// pipeline file says. A pull request's run replaces the older ones unless the file has
/// `concurrency:`, which a fork's file cannot set. The runs of a merge queue, and those that only a new
/// champion asks for, replace no run and are not skipped. Nor is a user's run at a ref, or a repeat.
///
/// # Errors
/// Returns a message if the group's template has no value.
pub fn concurrency_groups(submit: &SubmitRun) -> Result<Vec<ConcurrencyGroup>, String> {
    let SubmitRun { pipeline, params, git, policy, .. } = submit;
    let mut groups = Vec::new();
    if let Some(trigger) = policy.release_trigger() {
        let name = GroupName::Release(trigger.release_line());
        groups.push(ConcurrencyGroup { name, if_running: IfRunning::Queue });
    }

    if !policy.is_fork()
        && let Some(concurrency) = &pipeline.concurrency
    {
        let name = group_name(&concurrency.group, pipeline, params, git, policy)?;
        let name = GroupName::Custom(name);
        groups.push(ConcurrencyGroup { name, if_running: concurrency.if_running });
    } else if let Some((trigger, pull)) = policy.automatic_trigger().zip(policy.pull_request())
        && !pull.is_merge_queue
    {
        let name = GroupName::PullRequest {
            repository: trigger.repository.clone(),
            file: trigger.file.clone(),
            number: pull.number,
        };
        groups.push(ConcurrencyGroup { name, if_running: IfRunning::Replace });
    }

    if policy.manual.is_some()
        || policy
            .pull_request()
            .is_some_and(|pull| pull.is_merge_queue || pull.renews_unasked().is_some())
    {
        groups.iter_mut().for_each(|group| group.if_running = IfRunning::Queue);
    }
    Ok(groups)
}

fn group_name(
    template: &str,
    pipeline: &Pipeline,
    params: &BTreeMap<String, String>,
    git: &GitInfo,
    policy: &RunPolicy,
) -> Result<String, String> {
    let env = RunEnv { pipeline, params, git, policy };
    let name = Template::parse(template)
        .and_then(|template| template.render(&env))
        .map_err(|error| format!("failed to evaluate `concurrency.group`: {}", error.message))?;
    if name.len() > GROUP_BYTES_MAX {
        return Err(format!(
            "`concurrency.group` is {} bytes long, over the limit of {GROUP_BYTES_MAX}",
            name.len()
        ));
    }
    Ok(name)
}

/// Checks that a stage may get `secret`: it is neither a repository's credential nor part of a
/// `notify:` webhook.
///
/// # Errors
/// Returns a message with the reason and the remedy.
pub fn check_secret_not_reserved(
    state: &State,
    project: &ProjectName,
    secret: &SecretName,
) -> Result<(), String> {
    let purpose = match state.secret_reservation(project, secret) {
        None => return Ok(()),
        Some(SecretReservation::Repository(name)) => format!("a credential of repository `{name}`"),
        Some(SecretReservation::Notify) => "used by a `notify:` webhook".to_owned(),
    };
    Err(format!(
        "secret {secret} is {purpose}, so no stage can get it; store what the stage needs under \
         another name with `runyard secrets set NAME`"
    ))
}

/// Returns whether the repository lets a run with this policy get `secret`.
pub fn may_get_secret(
    state: &State,
    project: &ProjectName,
    policy: &RunPolicy,
    secret: &SecretName,
) -> bool {
    match &policy.trigger {
        Some(trigger) if !policy.has_release_code() => {
            let repository = state.repository(project, &trigger.repository);
            !policy.is_fork()
                && repository
                    .is_some_and(|repository| repository.settings.branch_secrets.contains(secret))
        }
        _ => true,
    }
}
