//! Decides whether a submission is an [`Experiment`], and whether it may release.

use runyard_leader::triggers::is_release_ref;
use runyard_pipeline::{Experiments, Pipeline};
use runyard_proto::v1::{Git, SubmitRequest};
use runyard_state::State;
use runyard_state::entity::{Experiment, Repository};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Digest, ProjectName};

const BRANCH_BYTES_MAX: usize = 100;

/// What follows for a submission from its code. The default is for one that is no experiment.
#[derive(Debug, Default)]
pub(super) struct ExperimentRuling {
    pub(super) experiment: Option<Box<Experiment>>,
    /// Why the experiment may not promote or deploy.
    pub(super) no_promote: Option<String>,
    pub(super) warning: Option<String>,
    pub(super) note: Option<String>,
}

/// Rules on `request`. `pipeline` has only the stages that it selects.
pub(super) fn rule(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
    request: &SubmitRequest,
) -> ExperimentRuling {
    if request.no_promote || request.shell.is_some() {
        return ExperimentRuling::default();
    }

    let mut owners = Vec::new();
    for repository in state.ci.repositories.values().filter(|it| it.project == *project) {
        for scope in repository.release_scopes.values() {
            let target = scope.shared_target(pipeline);
            owners.extend(target.map(|target| (repository, scope.experiments, target)));
        }
    }
    let git = request.git.clone().unwrap_or_default();
    if !git.dirty && owners.iter().any(|(repository, ..)| is_release_head(repository, &git.commit))
    {
        return ExperimentRuling::default();
    }
    // Of several files that release the same alias, one is enough to keep experiments out.
    let judging = owners.iter().find(|(_, setting, _)| *setting == Experiments::Judge);
    let Some((repository, setting, target)) = judging.or(owners.first()) else {
        return ExperimentRuling::default();
    };

    let (code, name) = (describe_code(&git), &repository.name);
    let subject = format!("the run is an experiment ({code})");
    let experiment = Experiment { code, is_release_requested: request.release };
    let mut ruling =
        ExperimentRuling { experiment: Some(Box::new(experiment)), ..Default::default() };
    let code_root = Digest::parse(&request.code_root).ok();
    let deploys_own_model = state.would_continue_release(project, pipeline, code_root);
    match setting {
        _ if request.release || is_hotfix(pipeline, request, deploys_own_model) => {
            ruling.note =
                Some(format!("this run can release {target}, with {}", describe_code(&git)));
        }
        Experiments::Judge => {
            let reason = format!(
                "{subject}, and repository {name} has `experiments: judge`; to release this code, push \
                 it to a release ref, or run it with `--release`"
            );
            ruling.warning =
                Some(format!("nothing will be registered, promoted or deployed: {reason}"));
            ruling.no_promote = Some(reason);
        }
        Experiments::Release => {
            ruling.warning = Some(format!(
                "{subject}, but can replace {target}, which repository {name} releases; to only judge it, \
                 cancel it and use `--no-promote`; to only judge all experiments, push \
                 `experiments: judge` to the release ref"
            ));
        }
    }
    ruling
}

/// Returns whether `commit` was the head of a release ref at the repository's last poll.
fn is_release_head(repository: &Repository, commit: &str) -> bool {
    let (patterns, default) =
        (&repository.settings.release_refs, repository.default_branch.as_deref());
    let mut heads = repository.heads.iter();
    heads.any(|(git_ref, head)| head == commit && is_release_ref(patterns, default, git_ref))
}

/// Returns whether the request has one of the two forms of a hotfix. With `--reuse`, the release waits
/// for an operator. A selection of only deploy stages makes no model, but may deploy one that its code has staged.
fn is_hotfix(pipeline: &Pipeline, request: &SubmitRequest, deploys_own_model: bool) -> bool {
    let deploys =
        |name: &String| pipeline.stage(name).is_some_and(|stage| stage.deploy().is_some());
    let selected = &request.only_stages;
    !request.reuse.is_empty()
        || (!selected.is_empty() && selected.iter().all(deploys) && !deploys_own_model)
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
