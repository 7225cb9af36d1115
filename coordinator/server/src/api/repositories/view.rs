//! Converts repositories to response messages.

use runyard_ci::repositories::monitor::RepositoryStatus;
use runyard_ci::repositories::problem::Problem;
use runyard_pipeline::SecretName;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{ForgeKind, Repository, RepositorySettings, TriggerSource};

/// Returns a repository for a list, without its decisions.
pub(in crate::api) fn summary(
    state: &State,
    repository: &Repository,
    status: RepositoryStatus,
) -> v1::Repository {
    let key = (repository.project.clone(), repository.name.clone());
    let undelivered = state.ci.outbox.keys().filter(|item| item.repository() == Some(&key)).count();
    let problems: Vec<Problem> =
        status.problems.into_iter().chain(status.delivery_problem).collect();
    let has_lasted = repository.blocked.contains_key(&TriggerSource::Poll);
    let problems_persist = problems.iter().any(|problem| has_lasted || problem.needs_action);
    let has_pending_poll = status.poll_requests_served < status.polls_requested;

    v1::Repository {
        project: repository.project.to_string(),
        name: repository.name.to_string(),
        settings: Some(settings(&repository.settings)),
        paused: repository.paused,
        added_by: repository.added_by.clone(),
        added_ms: repository.added_at.0,
        default_branch: repository.default_branch.clone().unwrap_or_default(),
        polled_ms: status.polled_ms,
        // `polled_ms` is 0 before the first poll.
        polling: !repository.paused && (status.polled_ms == 0 || has_pending_poll),
        problems: problems
            .into_iter()
            .map(|found| problem(found.for_repository(repository)))
            .collect(),
        problems_persist,
        blocked: blocked_triggers(repository),
        warnings: status.warnings.into_iter().map(problem).collect(),
        decisions: Vec::new(),
        undelivered: undelivered as u32,
        refs: repository.heads.size() as u32,
        pull_requests: repository.pull_requests.size() as u32,
    }
}

/// Returns a repository with its decisions on whether a commit starts a run, newest first.
pub(super) fn details(
    state: &State,
    repository: &Repository,
    status: RepositoryStatus,
) -> v1::Repository {
    let decisions = repository.decisions.iter().rev().map(|decision| v1::TriggerDecision {
        at_ms: decision.at.0,
        r#ref: decision.git_ref.clone(),
        commit: decision.commit.clone(),
        subject: decision.subject.clone(),
        file: decision.file.clone(),
        run: decision.run.as_ref().map(ToString::to_string).unwrap_or_default(),
        reason: decision.reason.clone(),
    });
    v1::Repository { decisions: decisions.collect(), ..summary(state, repository, status) }
}

fn problem(problem: Problem) -> v1::RepositoryProblem {
    v1::RepositoryProblem { error: problem.error, remedy: problem.remedy }
}

/// Returns the blocked triggers of the pipeline files. Polls and deliveries have their `problems`.
fn blocked_triggers(repository: &Repository) -> Vec<v1::BlockedTrigger> {
    let of_files = repository.blocked.iter().filter(|(source, _)| source.file().is_some());
    let messages = of_files.map(|(source, blocked)| v1::BlockedTrigger {
        message: format!("{source}: {}", blocked.reason),
        commit: blocked.commit.clone(),
        since_ms: blocked.since.0,
        affects_releases: blocked.affects_releases,
    });
    messages.collect()
}

pub(super) fn settings(settings: &RepositorySettings) -> v1::RepositorySettings {
    let name =
        |name: &Option<SecretName>| name.as_ref().map(ToString::to_string).unwrap_or_default();
    let forge = match settings.forge {
        Some(ForgeKind::GitHub) => "github",
        Some(ForgeKind::GitLab) => "gitlab",
        Some(ForgeKind::Gitea) => "gitea",
        None => "none",
    };
    let app = settings.github_app.as_ref();

    v1::RepositorySettings {
        url: settings.url.clone(),
        forge: forge.to_owned(),
        api: settings.api.clone(),
        credential: name(&settings.credential),
        github_app: app.map(|app| app.id.clone()).unwrap_or_default(),
        app_submodules: app.map(|app| app.submodules.clone()).unwrap_or_default(),
        ssh_key: name(&settings.ssh_key),
        webhook_secret: name(&settings.webhook_secret),
        poll_ms: settings.poll_interval.0,
        files: settings.files.clone(),
        release: settings.release_refs.clone(),
        branch_secrets: settings.branch_secrets.iter().map(ToString::to_string).collect(),
        link: settings.web_ui_url.clone(),
    }
}
