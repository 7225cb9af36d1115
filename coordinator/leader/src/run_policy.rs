//! Derives a new run's concurrency groups, and explains what its policy keeps it from doing.
//!
//! A *release line* is a sequence of runs that promote and deploy in commit order.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::expr::Template;
use runyard_pipeline::{IfRunning, ModelRef, Pipeline, SecretName, Source, Stage, StageKind};
use runyard_state::entity::{
    ConcurrencyGroup, GitInfo, GroupName, RunEnv, RunPolicy, SecretReservation, promoted_alias,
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
/// The days of a pipeline whose training starts from what it promotes queue behind each other.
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

    if pipeline.date_param.is_some()
        && policy.no_promote.is_none()
        && let Some(alias) = pipeline.stages.iter().find_map(|it| warm_start_alias(pipeline, it))
    {
        let name = GroupName::Custom(format!("{}, which trains from {alias}", pipeline.name));
        groups.push(ConcurrencyGroup { name, if_running: IfRunning::Queue });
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

/// Returns the alias that `stage` promotes to, if it is a gate whose model is made from that alias.
fn warm_start_alias(pipeline: &Pipeline, stage: &Stage) -> Option<ModelRef> {
    let StageKind::Gate(gate) = &stage.kind else { return None };
    let alias = promoted_alias(stage)?;
    let (mut to_visit, mut seen) = (vec![&gate.promote.as_ref()?.stage], BTreeSet::new());
    while let Some(name) = to_visit.pop() {
        let producer = pipeline.stage(name.as_str());
        for input in producer.into_iter().flat_map(|it| it.inputs.values()) {
            if matches!(&input.source, Source::Model(model) if *model == alias) {
                return Some(alias);
            }
            to_visit.extend(input.source.stage().filter(|it| seen.insert(*it)));
        }
    }
    None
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

#[cfg(test)]
mod tests {
    use runyard_state::Command;
    use runyard_test_state::submission;
    use runyard_types::Uid;

    use super::*;

    const FILE: &str = "version: 3
name: t
params: { day: unset }
stages:
  export: { run: x, inputs: { model: 'model://m@champion' }, outputs: { out: out } }
  train: { run: x, inputs: { start: START }, outputs: { model: { path: out, type: model } } }
  eval: { run: x, evaluates: { model: train.model }, results: rows.csv }
  gate:
    gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: m@champion } }
";

    #[test]
    fn days_queue_only_if_their_training_starts_from_what_they_promote() {
        for (start, has_date, promotes, queues) in [
            ("'model://m@champion'", true, true, true),
            ("export.out", true, true, true),
            ("'model://base@champion'", true, true, false),
            ("'model://m@champion'", false, true, false),
            ("'model://m@champion'", true, false, false),
        ] {
            let key = Uid(Default::default());
            let command = submission(&FILE.replace("START", start), key);
            let Command::SubmitRun(mut run) = command else { panic!("no submission") };
            run.pipeline.date_param = has_date.then(|| "day".parse().expect("a name"));
            run.policy.no_promote = (!promotes).then(|| "asked for".to_owned());

            let groups = concurrency_groups(&run).expect("groups");
            let queued = groups.iter().any(|it| it.if_running == IfRunning::Queue);
            assert_eq!(queued, queues, "{start} {has_date} {promotes}");
        }
    }
}
