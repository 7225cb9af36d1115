//! Lets a run's stages call the deployments before them at a gateway that asks for keys.
//!
//! The key is part of the URL, `/NAME~KEY`, so a stage needs no code for it. It is derived, so every
//! leader gives the same key and the state stores none. Gateways accept it until the run ends.

use std::sync::Arc;

use runyard_encryption::EncryptionKey;
use runyard_pipeline::{Deploy, deployment_variable};
use runyard_proto::agent as wire;
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{API_KEY_PREFIX, Digest, NodeName, Protocol, URL_KEY_SEPARATOR};

use crate::deployment_access::is_exposed;
use crate::deployment_variables::stage_gateway;
use crate::routes::{gateways, has_old_gateway};

/// The name under which replicas and `runyard usage` know all these keys.
const KEY_NAME: &str = "runyard-stage";

/// Adds the keys to the routes and the workers of the desired set of node `name`.
pub(crate) fn add_to_set(
    set: &mut wire::DesiredSet,
    state: &State,
    name: &NodeName,
    encryption_key: impl FnOnce() -> Option<Arc<EncryptionKey>>,
) {
    let Some(node) = state.nodes.get(name) else { return };
    let tasks = node.workers.iter().filter_map(|worker| {
        let task = &worker.attempt.task;
        let run = state.run(&task.project, task.run()?)?;
        run.deploy_stages().next().map(|_| (worker, run))
    });
    let tasks = Vec::from_iter(tasks);
    if set.routes.is_empty() && tasks.is_empty() || !gateways(state).any(is_exposed) {
        return;
    }
    let Some(secret) = encryption_key() else { return };

    if !set.routes.is_empty() {
        for run in state.runs.values().filter(|run| !run.state.is_final()) {
            for (deploy, key) in keys_of(state, run, &secret) {
                let route = set.routes.iter_mut().find(|route| {
                    route.project == run.project.as_str()
                        && route.deployment == deploy.name.as_str()
                });
                let Some(route) = route else { continue };
                let digest = Digest::of(key.as_bytes()).to_string();
                route.keys.push(wire::RouteKey {
                    name: KEY_NAME.into(),
                    digest,
                    ..Default::default()
                });
            }
        }
    }

    for (worker, run) in tasks {
        let worker = worker.to_string();
        let mut workers = set.workers.iter_mut();
        let found = workers.find(|it| it.project == run.project.as_str() && it.key == worker);
        let Some(spec) = found.and_then(|it| it.spec.as_mut()) else { continue };
        // Only a stage that comes after a deploy stage has its variable.
        for (deploy, key) in keys_of(state, run, &secret) {
            if let Some(url) = spec.env.get_mut(&deployment_variable(&deploy.name)) {
                url.push(URL_KEY_SEPARATOR);
                url.push_str(&key);
            }
        }
    }
}

/// Returns the run's key for each of its deployments that needs one.
fn keys_of<'a>(state: &State, run: &'a Run, secret: &EncryptionKey) -> Vec<(&'a Deploy, String)> {
    let project = &run.project;
    let keys = run.deploy_stages().filter_map(|(_, deploy)| {
        let is_called = deploy.protocol != Protocol::None && run.policy.no_promote.is_none();
        let gateway = is_called.then(|| stage_gateway(state, project))??;
        let needs_key = is_exposed(gateway)
            && !has_old_gateway(gateway)
            && state.deployment(project, &deploy.name)?.labels_need_key();
        needs_key.then(|| {
            let subject = format!("deployment {project} {} {}", run.name, deploy.name);
            (deploy, format!("{API_KEY_PREFIX}{}", secret.derive_token(&subject)))
        })
    });
    keys.collect()
}
