//! Runs the `runyard doctor` checks of a project in every project that the caller can read.

use runyard_client::{Client, request_once};
use runyard_errors::{CliErrorKind, Result};
use runyard_proto::v1::{self, HostCheck};

use crate::commands::projects::{client_for, commands_in_project, has_role_in};

/// Checks the current project, then the others. Their faults are warnings, so that one team's fault
/// does not fail another team's script.
pub(super) async fn check(client: &Client, grants: &[v1::Grant]) -> Vec<HostCheck> {
    let current = &client.project;
    let mut fleet = client.fleet();
    let listing = request_once(fleet.list_projects(v1::ListProjectsRequest {}));
    let (listed, mut checks) = tokio::join!(listing, check_project(client));
    let mut others = match listed {
        Ok(response) => response.names,
        Err(error) => {
            let finding =
                format!("projects other than {current} are not checked: {}", error.message());
            checks.push(HostCheck::warn("projects", finding, "check each with `--project NAME`"));
            return checks;
        }
    };
    others.retain(|project| project != current);

    checks.push(match (has_role_in(grants, current), others.join(", ").as_str()) {
        (true, "") => HostCheck::ok("projects", format!("checked {current}")),
        (true, names) => HostCheck::ok("projects", format!("checked {current}, and also {names}")),
        (false, names) => HostCheck::warn(
            "projects",
            format!("you have no role in the current project, {current}; checked {names}"),
            "choose one with `runyard login --project NAME`, or set RUNYARD_PROJECT",
        ),
    });
    for project in &others {
        let found = check_project(&client_for(client, project)).await;
        checks.extend(found.iter().filter(|check| !check.is_ok()).map(|check| {
            let finding = format!("project {project}: {}", check.found);
            HostCheck::warn(&check.name, finding, commands_in_project(&check.remedy, project))
        }));
    }
    checks
}

/// Runs the checks of the client's project.
async fn check_project(client: &Client) -> Vec<HostCheck> {
    let (triggers, deployments) =
        tokio::join!(super::triggers::check(client), super::deployments::check(client));
    [or_warning("triggers", triggers), or_warning("deployments", deployments)].concat()
}

/// Reports a check that could not be made. The `projects` check reports a missing role.
fn or_warning(name: &str, checks: Result<Vec<HostCheck>>) -> Vec<HostCheck> {
    checks.unwrap_or_else(|error| {
        if error.kind == CliErrorKind::Auth {
            return Vec::new();
        }
        let finding = format!("could not be checked: {}", error.message());
        vec![HostCheck::warn(name, finding, "run `runyard doctor` again")]
    })
}

#[cfg(test)]
mod tests {
    use runyard_errors::CliError;

    use super::*;

    #[test]
    fn unanswered_check_is_a_warning() {
        let after = |kind| or_warning("deployments", Err(CliError::new(kind, "no answer")));
        assert_eq!(after(CliErrorKind::Unreachable)[0].state, "warn");
        assert!(after(CliErrorKind::Auth).is_empty());
    }
}
