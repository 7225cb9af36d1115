//! Converts the gateway's routes and reports between the wire types and its own.

use runyard_gateway::{ReadinessProbe, Replica, Route, RouteRevision};
use runyard_proto::agent as wire;
use runyard_types::{DeploymentName, ProjectName, TaskKey};

/// Converts the routes of a desired set. A malformed route is logged and skipped so that it does
/// not break the others.
pub(crate) fn routes(routes: &[wire::Route]) -> Vec<Route> {
    let converted = routes.iter().filter_map(|one| match route(one) {
        Ok(route) => Some(route),
        Err(error) => {
            tracing::warn!(deployment = one.deployment, error, "skipping malformed route");
            None
        }
    });
    converted.collect()
}

fn route(route: &wire::Route) -> Result<Route, String> {
    let project = ProjectName::new(&route.project).map_err(|error| error.to_string())?;
    let deployment = DeploymentName::new(&route.deployment).map_err(|error| error.to_string())?;
    let revisions = route.revisions.iter().map(|one| revision(&project, one));
    Ok(Route {
        revisions: revisions.collect::<Result<_, _>>()?,
        project: project.clone(),
        deployment,
        latch: route.latch,
        serving: route.serving,
        drain_ms: route.drain_ms,
    })
}

fn revision(project: &ProjectName, one: &wire::RouteRevision) -> Result<RouteRevision, String> {
    let replicas = one.replicas.iter().map(|replica| {
        let task = TaskKey::parse(project, &replica.task).map_err(|error| error.to_string())?;
        Ok(Replica { task, address: replica.address.clone() })
    });
    Ok(RouteRevision {
        number: one.number,
        weight_permille: one.weight_permille,
        replicas: replicas.collect::<Result<_, String>>()?,
        ready: ReadinessProbe {
            path: one.ready_path.clone(),
            within_ms: one.ready_within_ms,
            warm_up: one.warm_up.to_vec(),
        },
        baseline_requests: one.baseline_requests,
        baseline_errors: one.baseline_errors,
    })
}

/// Returns the gateway's report on each revision.
pub(crate) fn reports(gateway: &runyard_gateway::Gateway) -> Vec<wire::RevisionReport> {
    let bounds = runyard_gateway::LATENCY_BUCKETS_MS.map(|ms| ms.try_into().unwrap_or(u32::MAX));
    let all = gateway.reports().into_iter().map(|report| wire::RevisionReport {
        project: report.project.to_string(),
        deployment: report.deployment.to_string(),
        revision: report.revision,
        ready: report.ready,
        ready_replicas: report.ready_replicas,
        detail: report.detail,
        requests: report.requests,
        errors: report.errors,
        e_value: report.e_value,
        rolled_back: report.rolled_back,
        reason: report.reason,
        failed: report.failed,
        affected: report.affected,
        latency_ms: bounds.into_iter().chain([u32::MAX]).zip(report.latency).collect(),
    });
    all.collect()
}
