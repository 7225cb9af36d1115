//! Decides whether a submission is an [`Experiment`], and whether it may release.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_leader::publishing_stages::{left_out_warning, publishing_stages};
use runyard_leader::triggers::is_release_ref;
use runyard_pipeline::{Experiments, Pipeline};
use runyard_proto::v1::{Git, SubmitRequest};
use runyard_requests::names::parse_project;
use runyard_state::State;
use runyard_state::entity::{Experiment, ReleaseScope, Repository, Run};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{ProjectName, StageName};
use tonic::Status;

use crate::context::ServerContext;

const BRANCH_BYTES_MAX: usize = 100;
/// How long a submission waits for the git servers.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// What follows for a submission from its code. The default is for one that is no experiment.
#[derive(Debug, Default)]
pub(super) struct ExperimentRuling {
    pub(super) experiment: Option<Box<Experiment>>,
    /// Why the experiment may not promote or deploy.
    pub(super) no_promote: Option<String>,
    /// The stages of the file that the run must not have.
    pub(super) left_out: BTreeSet<StageName>,
    pub(super) warnings: Vec<String>,
    pub(super) note: Option<String>,
}

/// Polls the project's releasing repositories if the request has a clean checkout that is no known
/// head of theirs, so that a commit that was just pushed is no experiment.
pub(super) async fn refresh_heads(ctx: &ServerContext, request: &SubmitRequest) {
    let (Some(git), Ok(project)) = (&request.git, parse_project(&request.project)) else { return };
    let is_pipeline =
        request.shell.is_none() && request.file_name != runyard_proto::ADHOC_FILE_NAME;
    if git.dirty || git.commit.is_empty() || !is_pipeline {
        return;
    }

    let releases = |it: &ReleaseScope| !(it.aliases.is_empty() && it.deployments.is_empty());
    let repositories = ctx.replicated.local_view().state.ci.repositories.clone();
    let mut polls = Vec::new();
    for (key, repository) in repositories.iter().filter(|(key, _)| key.0 == project) {
        if is_release_head(repository, &git.commit) {
            return;
        }
        if !repository.paused && repository.release_scopes.values().any(releases) {
            polls.push(ctx.repositories.poll_now(key));
        }
    }
    // Without an answer, the heads of the last poll count.
    let _ = tokio::time::timeout(POLL_TIMEOUT, futures::future::join_all(polls)).await;
}

/// Rules on `request`. `selected` has the stages of `whole` that it selects, and those in
/// `cached_upstream`.
///
/// # Errors
/// Refuses an experiment that selects only stages which it may not run.
pub(super) fn rule(
    state: &State,
    project: &ProjectName,
    [selected, whole]: [&Pipeline; 2],
    cached_upstream: &BTreeSet<StageName>,
    request: &SubmitRequest,
) -> Result<ExperimentRuling, Status> {
    let has_earlier_event = false;
    let left_out = publishing_stages(whole, has_earlier_event);
    let publishes = selected.stages.iter().any(|it| left_out.contains(&it.name));
    // A stage that publishes does so for what the whole file releases.
    let owners = owners(state, project, if publishes { whole } else { selected });

    let git = request.git.clone().unwrap_or_default();
    let is_released = !git.dirty
        && owners.iter().any(|(repository, ..)| is_release_head(repository, &git.commit));
    if is_released || request.shell.is_some() {
        return Ok(ExperimentRuling::default());
    }
    // Of several files that release the same alias, one is enough to keep experiments out.
    let judging = owners.iter().find(|(_, setting, _)| *setting == Experiments::Judge);
    let Some((repository, setting, target)) = judging.or(owners.first()) else {
        return Ok(ExperimentRuling::default());
    };

    let code = describe_code(&git);
    let mut ruling = ExperimentRuling::default();
    if !request.no_promote {
        let experiment = Experiment { code: code.clone(), is_release_requested: request.release };
        ruling.experiment = Some(Box::new(experiment));
    }
    if request.release || *setting == Experiments::Release {
        ruling.note =
            (!request.no_promote).then(|| format!("this run can release {target}, with {code}"));
        return Ok(ruling);
    }

    let reason = format!(
        "the run is an experiment ({code}), and repository {} releases {target}; to release this \
         code, push it to a release ref, or run it with `--release`",
        repository.name
    );
    let mut own = selected.user_stages().filter(|it| !cached_upstream.contains(&it.name));
    if own.all(|it| it.deploy().is_some() || left_out.contains(&it.name)) {
        let message = format!("the run would only deploy or publish, but {reason}");
        return Err(Status::failed_precondition(message));
    }

    if !request.no_promote {
        ruling.warnings.push(format!("nothing will be registered, promoted or deployed: {reason}"));
    }
    let remedy = "; to run them without a release, pass both `--no-promote` and `--release`";
    ruling.warnings.extend(left_out_warning(selected, &left_out).map(|it| it + remedy));
    Ok(ExperimentRuling { no_promote: Some(reason), left_out, ..ruling })
}

/// Returns the flag with which a command releases other code in place of `run`, if it needs one.
pub(super) fn release_flag(state: &State, run: &Run) -> &'static str {
    let owners = owners(state, &run.project, &run.pipeline);
    let is_judged = owners.iter().any(|(_, setting, _)| *setting == Experiments::Judge);
    if is_judged && run.policy.no_promote.is_none() { " --release" } else { "" }
}

/// Returns each repository's file that releases something of `pipeline`, with its setting and that target.
fn owners<'a>(
    state: &'a State,
    project: &ProjectName,
    pipeline: &Pipeline,
) -> Vec<(&'a Repository, Experiments, String)> {
    let mut owners: Vec<(&Repository, _, _)> = Vec::new();
    for repository in state.ci.repositories.values().filter(|it| it.project == *project) {
        for scope in repository.release_scopes.values() {
            if let Some(target) = scope.shared_target(pipeline) {
                owners.push((repository, scope.experiments, target));
            }
        }
    }
    owners
}

/// Returns whether `commit` was the head of a release ref at the repository's last poll.
fn is_release_head(repository: &Repository, commit: &str) -> bool {
    let (patterns, default) =
        (&repository.settings.release_refs, repository.default_branch.as_deref());
    let mut heads = repository.heads.iter();
    heads.any(|(git_ref, head)| head == commit && is_release_ref(patterns, default, git_ref))
}

fn describe_code(git: &Git) -> String {
    let place = match git.branch.as_str() {
        "" => String::new(),
        branch => format!(" on branch {}", truncate_with_ellipsis(branch, BRANCH_BYTES_MAX)),
    };
    if git.commit.is_empty() {
        "code without a git commit".to_owned()
    } else if git.dirty {
        format!("uncommitted changes{place}")
    } else {
        format!("commit {:.8}{place}, which was no release ref's head at the last poll", git.commit)
    }
}
