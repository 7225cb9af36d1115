//! The `runyard doctor` check of a project's deployments.

use runyard_client::{Client, request_once};
use runyard_errors::Result;
use runyard_proto::v1::{self, HostCheck};
use runyard_types::states::DeploymentHealth;

const CHECK: &str = "deployments";

/// Returns no check if the client's project has no deployment.
pub(super) async fn check(client: &Client) -> Result<Vec<HostCheck>> {
    let mut models = client.models();
    let request = v1::ListDeploymentsRequest { project: client.project.clone() };
    let deployments = request_once(models.list_deployments(request)).await?.items;

    let mut checks: Vec<HostCheck> = deployments.iter().filter_map(check_deployment).collect();
    checks.extend(deployments.iter().filter_map(check_lost_keys));
    if checks.is_empty() && !deployments.is_empty() {
        checks.push(HostCheck::ok(CHECK, format!("{} healthy", deployments.len())));
    }
    Ok(checks)
}

fn check_lost_keys(deployment: &v1::Deployment) -> Option<HostCheck> {
    let v1::Deployment { name, gateways_keeping_keys: nodes, .. } = deployment;
    (!nodes.is_empty()).then(|| {
        let finding = format!(
            "{name} lost its API keys in a restore; only the gateways on {} still ask for them",
            nodes.join(", ")
        );
        HostCheck::fail(CHECK, finding, format!("see `runyard deploy keys ls {name}`"))
    })
}

fn check_deployment(deployment: &v1::Deployment) -> Option<HostCheck> {
    let v1::Deployment { name, health, health_reason, .. } = deployment;
    if health.is_empty() {
        let finding = format!("{name} has never served, or its health has not been observed yet");
        return Some(HostCheck::warn(CHECK, finding, format!("see `runyard why {name}`")));
    }

    let finding = format!("{name} is {health}: {health_reason}");
    let remedy = format!("see `runyard why {name}`");
    match DeploymentHealth::parse(health) {
        Some(DeploymentHealth::Healthy | DeploymentHealth::Asleep | DeploymentHealth::Waiting) => {
            let stop = deployment.stopped_release.clone()?;
            deployment.needs_rollback().then(|| HostCheck::warn(CHECK, stop.text, stop.remedy))
        }
        Some(DeploymentHealth::Down) => Some(HostCheck::fail(CHECK, finding, remedy)),
        Some(DeploymentHealth::Degraded | DeploymentHealth::Failing) | None => {
            Some(HostCheck::warn(CHECK, finding, remedy))
        }
    }
}
