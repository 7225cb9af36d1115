//! Says who can call a deployment at the cluster's gateways, and refuses a release that would lock
//! out its clients. Each gateway enforces this by its own address.

use runyard_pipeline::Deploy;
use runyard_state::State;
use runyard_state::entity::{Deployment, DeploymentAccess, Node};
use runyard_types::{ProjectName, Protocol, is_gateway_exposed};

use crate::routes::{has_old_gateway, project_gateways};

/// Returns whether other hosts may reach the node's gateway. An old agent can report a loopback address
/// although it listens on all.
pub(crate) fn is_exposed(node: &Node) -> bool {
    has_old_gateway(node) || is_gateway_exposed(&node.gateway, &node.gateway_url)
}

/// Returns whether any of the deployment's gateways refuses requests without a key.
pub fn requires_key(state: &State, deployment: &Deployment) -> bool {
    deployment.needs_key_on_loopback()
        || deployment.needs_key() && project_gateways(state, &deployment.project).any(is_exposed)
}

/// Returns whether the deployment requires a key, but none exists.
pub fn lacks_key(state: &State, deployment: &Deployment) -> bool {
    requires_key(state, deployment)
        && deployment.api_keys.iter().flatten().next().is_none()
        && state.project_keys(&deployment.project).next().is_none()
}

/// Returns a gateway at which other hosts call the deployment, although no stage has made it public.
fn open_gateway<'a>(state: &'a State, deployment: &Deployment) -> Option<&'a Node> {
    let is_open = !deployment.labels_need_key() && deployment.restored_or_serving().is_some();
    project_gateways(state, &deployment.project).find(|node| is_open && is_exposed(node))
}

/// Returns whether the deployment serves requests without a key only because it is public.
fn relies_on_public(state: &State, deployment: &Deployment) -> bool {
    deployment.access == DeploymentAccess::Public
        && deployment.restored_or_serving().is_some()
        && (deployment.api_keys.is_some()
            || project_gateways(state, &deployment.project).any(is_exposed))
}

/// Says whether requests need a key. The text is empty if there is nothing to know.
pub fn describe_key_requirement(state: &State, deployment: &Deployment) -> String {
    let name = &deployment.name;
    if deployment.access == DeploymentAccess::Public {
        "not required, because it is public; labels from other hosts need one".to_owned()
    } else if lacks_key(state, deployment) {
        format!("required, but there is none; run `runyard deploy keys add {name} CLIENT`")
    } else if requires_key(state, deployment) {
        "required".to_owned()
    } else if open_gateway(state, deployment).is_some() {
        "not required, also for labels; its next release needs a key or `public: true`".to_owned()
    } else if state.project_keys(&deployment.project).next().is_some() {
        "not required; the project's keys do not close it".to_owned()
    } else {
        String::new()
    }
}

/// Checks that a deploy stage neither closes an open deployment unasked, nor needs a newer gateway.
///
/// # Errors
/// Returns the cause and the remedy.
pub fn check_access(state: &State, project: &ProjectName, deploy: &Deploy) -> Result<(), String> {
    if !state.version_closes_deployments() || deploy.protocol == Protocol::None {
        return Ok(());
    }

    let name = &deploy.name;
    let deployment = state.deployment(project, name);
    // The file may be older than `public: true`. A key is no consent here, because labels need one.
    if deploy.public.is_none() && deployment.is_some_and(|it| relies_on_public(state, it)) {
        return Err(format!(
            "{name} is public, and this run would refuse its clients that have no key; under `deploy`, \
             write `public: true` to keep it public, or `public: false` to close it"
        ));
    }

    let obstacle = if deploy.public == Some(true) {
        project_gateways(state, project).find(|node| has_old_gateway(node))
    } else {
        deployment.and_then(|deployment| open_gateway(state, deployment))
    };
    match obstacle {
        None => Ok(()),
        Some(node) if has_old_gateway(node) => Err(format!(
            "the gateway on {} is too old to serve {name} without a key; run `runyard nodes upgrade` first",
            node.name
        )),
        Some(node) => Err(format!(
            "{name} answers anyone who reaches the gateway on {}; close it with `runyard deploy keys add \
             {name} CLIENT`, or write `public: true` under `deploy`. Labels then need a key in both cases",
            node.name
        )),
    }
}
