//! The `runyard doctor` checks of the project's repositories and data triggers.

use runyard_client::{Client, request_once};
use runyard_errors::Result;
use runyard_proto::v1::{self, HostCheck};

/// Returns no check if the project has no triggers.
pub(super) async fn check(client: &Client) -> Result<Vec<HostCheck>> {
    let (mut repositories, mut datasets) = (client.repositories(), client.datasets());
    let project = || client.project.clone();
    let repositories =
        repositories.list_repositories(v1::ListRepositoriesRequest { project: project() });
    let triggers = datasets.list_triggers(v1::ListDataTriggersRequest { project: project() });
    let (repositories, triggers) = tokio::join!(request_once(repositories), request_once(triggers));

    let (repositories, triggers) = (repositories?.items, triggers?.items);
    let mut checks: Vec<HostCheck> = repositories.iter().flat_map(check_repository).collect();
    if checks.is_empty() && !repositories.is_empty() {
        let finding = format!("{} connected, and no trigger is blocked", repositories.len());
        checks.push(HostCheck::ok("repositories", finding));
    }

    checks.extend(triggers.iter().filter(|trigger| !trigger.problem.is_empty()).map(|trigger| {
        let reason = trigger.problem.lines().next().unwrap_or_default();
        let finding = format!("new data cannot start {}: {reason}", trigger.pipeline);
        let remedy = "remove the cause, and submit the pipeline again; see `runyard triggers ls`";
        HostCheck::warn("triggers", finding, remedy)
    }));
    Ok(checks)
}

/// Fails only if the repository stays out of reach. A fault in its content is a warning.
fn check_repository(repository: &v1::Repository) -> Vec<HostCheck> {
    let name = &repository.name;
    if repository.paused {
        let finding = format!("{name} is paused, so it starts no runs");
        return vec![HostCheck::warn(
            "repositories",
            finding,
            format!("`runyard repos resume {name}`"),
        )];
    }

    let problems = repository.problems.iter().map(|problem| {
        let (finding, remedy) = (format!("{name}: {}", problem.error), problem.remedy.clone());
        if repository.problems_persist {
            HostCheck::fail("repositories", finding, remedy)
        } else {
            HostCheck::warn("repositories", finding, remedy)
        }
    });
    let blocked = repository.blocked.iter().filter(|blocked| blocked.affects_releases);
    let blocked = blocked.map(|blocked| {
        let remedy = format!("`runyard repos get {name}` shows each commit and why it did not run");
        HostCheck::warn("triggers", format!("{name}: {}", blocked.message), remedy)
    });
    let warnings = repository.warnings.iter().map(|warning| {
        HostCheck::warn("triggers", format!("{name}: {}", warning.error), warning.remedy.clone())
    });
    problems.chain(blocked).chain(warnings).collect()
}
