//! Builds the routes that gateways receive.

use runyard_pipeline::{ReadyCheck, RolloutStep};
use runyard_proto::agent as wire;
use runyard_state::State;
use runyard_state::entity::{
    ApiKey, Attempt, Deployment, FULL_WEIGHT, Liveness, Node, ReleaseVersion, Revision,
    RevisionSpec, RevisionState, TaskState,
};
use runyard_types::{DurationMs, Name, ProjectName, Protocol};
use serde::Serialize;

use crate::replica_path;
use crate::soft_state::LeaderSoftState;

/// The longest default for `watch.warm-up`.
const WATCH_WARM_UP_MAX: DurationMs = DurationMs(60_000);

/// Gateways before this release ignore API keys.
const FIRST_WITH_KEYS: ReleaseVersion = ReleaseVersion(0, 2, 0);
/// Gateways before this release pass a project's keys on to the replicas of its open deployments.
const FIRST_WITH_PROJECT_KEYS: ReleaseVersion = ReleaseVersion(0, 6, 0);
const FIRST_CLOSED_BY_DEFAULT: ReleaseVersion = ReleaseVersion(0, 7, 0);

/// Returns whether the node's gateway can only ask for a key in all requests or in none.
pub(crate) fn has_old_gateway(node: &Node) -> bool {
    node.has_agent_before(FIRST_CLOSED_BY_DEFAULT)
}

/// Returns whether the node runs a gateway that gets routes.
fn has_gateway(node: &Node) -> bool {
    !node.gateway.is_empty() && !node.has_agent_before(FIRST_WITH_KEYS)
}

/// Returns the nodes that run a gateway and are not lost.
pub fn gateways(state: &State) -> impl Iterator<Item = &Node> {
    let nodes = state.nodes.values().map(|node| &**node);
    nodes.filter(|node| has_gateway(node) && node.liveness != Liveness::Lost)
}

/// Returns whether the node's gateway gets the routes of `project`, whose keys it must protect.
fn serves_project(state: &State, node: &Node, project: &ProjectName) -> bool {
    has_gateway(node)
        && (state.project_keys(project).next().is_none()
            || !node.has_agent_before(FIRST_WITH_PROJECT_KEYS))
}

/// Returns those of the [`gateways`] that serve `project`.
pub(crate) fn project_gateways<'a>(
    state: &'a State,
    project: &ProjectName,
) -> impl Iterator<Item = &'a Node> {
    gateways(state).filter(move |node| serves_project(state, node, project))
}

/// Returns the deployment's URL at each gateway. Gateways behind one load balancer share a URL.
pub fn deployment_urls(state: &State, deployment: &Deployment) -> Vec<String> {
    let nodes =
        state.nodes.values().filter(|node| serves_project(state, node, &deployment.project));
    let gateway_urls = nodes.filter_map(|node| node.gateway_url());
    let path = state.deployment_path(&deployment.project, &deployment.name);
    let mut urls: Vec<String> = gateway_urls.map(|url| format!("{url}/{path}/")).collect();
    let mut seen = std::collections::BTreeSet::new();
    urls.retain(|url| seen.insert(url.clone()));
    urls
}

/// Checks that no gateway would lose a project's routes because the project gets a key.
///
/// # Errors
/// Names such a gateway.
pub fn check_gateways_support_project_keys(state: &State) -> Result<(), String> {
    match gateways(state).find(|node| node.has_agent_before(FIRST_WITH_PROJECT_KEYS)) {
        Some(node) => Err(format!(
            "the gateway on {} is too old for a project's API keys; run `runyard nodes upgrade` first",
            node.name
        )),
        None => Ok(()),
    }
}

/// Returns the nodes whose gateways still ask for API keys that the deployment lost in a restore.
pub fn gateways_keeping_keys(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
) -> Vec<String> {
    let keeps_keys = |node: &&Node| {
        !deployment.needs_key_on_loopback()
            && deployment.live_revisions().any(|revision| {
                let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
                soft_state.node_revision_report(&node.name, &key).is_some_and(|it| it.keeps_keys)
            })
    };
    project_gateways(state, &deployment.project)
        .filter(keeps_keys)
        .map(|node| node.name.to_string())
        .collect()
}

/// Returns the routes for the gateway of `node`: the deployments that take requests, and whose keys
/// it can protect.
pub(crate) fn routes(state: &State, node: &Node) -> Vec<wire::Route> {
    state
        .routed_deployments()
        .filter(|deployment| serves_project(state, node, &deployment.project))
        .map(|deployment| {
            let mut route = route(state, node, deployment);
            // An old gateway cannot protect the labels alone.
            route.requires_key |= route.labels_require_key && has_old_gateway(node);
            route
        })
        .collect()
}

fn route(state: &State, gateway: &Node, deployment: &Deployment) -> wire::Route {
    // If none serves, take the revision that was stopped to free its resources for a rollout.
    let serving = deployment
        .serving
        .or(deployment.stopped_for_capacity)
        .and_then(|number| deployment.revision(number));
    let own_keys = deployment.api_keys.iter().flatten().map(route_key);
    let project_keys = (state.project_keys(&deployment.project))
        .map(|key| wire::RouteKey { covers_project: true, ..route_key(key) });
    let adapters = (serving.or_else(|| deployment.live_revisions().last()).into_iter())
        .flat_map(|revision| adapters(state, deployment, revision));

    wire::Route {
        project: deployment.project.to_string(),
        deployment: deployment.name.to_string(),
        revisions: deployment
            .live_revisions()
            .map(|revision| route_revision(state, gateway, deployment, revision))
            .collect(),
        // The highest revision number that has been rolled back.
        latch: deployment.highest_rolled_back,
        // The revision that gets the traffic if the gateway rolls back.
        serving: deployment.fallback().unwrap_or(0),
        drain_ms: serving.map_or(0, |revision| revision.spec.drain_timeout.0),
        requires_key: deployment.needs_key(),
        open_on_loopback: !deployment.needs_key_on_loopback(),
        labels_require_key: deployment.labels_need_key(),
        keys: own_keys.chain(project_keys).collect(),
        adapters: adapters.collect(),
        keys_disabled_index: deployment.keys_disabled_index,
        hosts: deployment.hosts().into_iter().cloned().collect(),
        gateways: project_gateways(state, &deployment.project).count() as u32,
        needs_project: state.needs_project_in_url(&deployment.project, &deployment.name),
        grpc_default: state
            .default_grpc_deployment()
            .is_some_and(|default| std::ptr::eq(default, deployment)),
        reserved_names: reserved_names(state, deployment),
        capture_json: json_unless_default(
            &state.recording_capture(&deployment.project, &deployment.name).map(|it| &it.settings),
        ),
    }
}

/// Gives no adapters to a revision that declares none. But if the `previous` one has its `model://` inputs
/// as adapters, as in release 0.6.0, their callers keep them, and an unchanged stage restarts nothing.
pub(crate) fn settle_adapters(spec: &mut RevisionSpec, previous: Option<&RevisionSpec>) {
    let has_implied =
        |it: &RevisionSpec| it.options.adapters.is_none() && it.input_models().next().is_some();
    if has_implied(spec) && !previous.is_some_and(has_implied) {
        spec.options.adapters = Some(Vec::new());
    }
}

fn adapters(state: &State, deployment: &Deployment, revision: &Revision) -> Vec<String> {
    match &revision.spec.options.adapters {
        Some(declared) => declared.iter().map(Name::to_string).collect(),
        None => {
            let inputs = state.served_inputs(&deployment.project, revision);
            inputs.into_iter().map(|(input, _)| input).collect()
        }
    }
}

fn route_key((name, key): (&Name, &ApiKey)) -> wire::RouteKey {
    wire::RouteKey {
        name: name.to_string(),
        digest: key.hash.to_string(),
        rate_requests: key.rate.map_or(0, |rate| rate.requests),
        rate_period_ms: key.rate.map_or(0, |rate| rate.period.0),
        covers_project: false,
    }
}

fn reserved_names(state: &State, deployment: &Deployment) -> Vec<String> {
    let names = deployment.hosts().into_iter().flat_map(|host| {
        let older = state.deployments_older_than_host(deployment, host);
        older.map(move |other| format!("{host}/{}@{}", other.name, other.project))
    });
    names.collect()
}

fn route_revision(
    state: &State,
    gateway: &Node,
    deployment: &Deployment,
    revision: &Revision,
) -> wire::RouteRevision {
    // A revision is compared with the one that served before it, not with one that was rolled back.
    let mut predecessors = deployment.current_revisions().iter().rev().filter(|predecessor| {
        predecessor.number < revision.number && predecessor.state.has_served()
    });
    let last_with_requests = predecessors.clone().find(|predecessor| predecessor.requests > 0);
    // Skip a baseline that is being rolled back: its replacement is meant to behave differently.
    let baseline = predecessors.next().filter(|predecessor| {
        deployment.rolling_back_from != Some(predecessor.number) && !deployment.is_restart(revision)
    });

    // Requests that would have waited for the stopped revision wait for its successor.
    let stopped = deployment.stopped_for_capacity.and_then(|number| deployment.revision(number));

    let spec = &revision.spec;
    let options = &spec.options;
    wire::RouteRevision {
        number: revision.number,
        model: format!("{}@{}", spec.model, spec.model_version),
        weight_permille: deployment.weight_of(revision),
        replicas: replicas(state, gateway, deployment, revision),
        requires_loopback: replica_path::requires_loopback(state, deployment, revision),
        ready_path: spec.ready_path.clone(),
        ready_within_ms: spec.ready_within.0,
        warm_up: spec.warm_up.clone().into_bytes().into(),
        // Unlike `baseline_revision`, these counts are of the last predecessor that had requests.
        baseline_requests: last_with_requests.map_or(0, |predecessor| predecessor.requests),
        baseline_errors: last_with_requests.map_or(0, |predecessor| predecessor.errors),
        mirror_permille: revision.step().map_or(0, |step| {
            step.mirror_permille.min(revision.progress.weight_limit.unwrap_or(FULL_WEIGHT)).into()
        }),
        grpc: spec.protocol == Protocol::Grpc,
        health_service: options.health_service.clone(),
        checked_by_agent: options.ready_check.is_some(),
        autoscaled: revision.autoscale().is_some(),
        started: revision.state != RevisionState::Starting,
        awaited: revision.state == RevisionState::Starting
            && stopped.is_some_and(|stopped| stopped.autoscale().is_some()),
        traffic_json: json_unless_default(&options.traffic),
        watch_json: json_unless_default(&options.watch),
        // A new epoch makes gateways clear the alarm and restart their regression tests.
        watch_epoch: revision.progress.watch_epoch,
        baseline_revision: baseline.map_or(0, |predecessor| predecessor.number),
        // Whether its rollout is still in progress.
        on_trial: revision.state.is_rolling(),
        target_concurrency: revision.autoscale().map_or(0, |rule| rule.target_concurrency),
        replicas_max: revision.autoscale().map_or(0, |rule| rule.max),
        lacks_capacity: revision.progress.yielded_replicas > 0
            || state
                .replicas(&deployment.project, &deployment.name, revision.number)
                .any(|task| task.state == TaskState::Queued),
        watch_warm_up_ms: watch_warm_up(spec).0,
        step: revision.step().map_or(0, |_| revision.progress.step + 1),
        proven: revision.state == RevisionState::Serving && !revision.progress.is_unproven,
    }
}

/// Returns for how long a new replica's times are not compared. The default leaves three quarters of
/// the first step, or without steps of `keep-warm`, for the comparison.
fn watch_warm_up(spec: &RevisionSpec) -> DurationMs {
    spec.options.watch.warm_up.unwrap_or_else(|| {
        let first_step = spec.steps().into_iter().find(RolloutStep::has_traffic);
        let available = first_step.map_or(spec.keep_warm, |step| step.hold);
        DurationMs(available.0 / 4).min(WATCH_WARM_UP_MAX)
    })
}

fn json_unless_default<T: Serialize + Default + PartialEq>(settings: &T) -> String {
    if *settings == T::default() {
        return String::new();
    }
    serde_json::to_string(settings).expect("the keys of maps in settings are strings")
}

fn replicas(
    state: &State,
    gateway: &Node,
    deployment: &Deployment,
    revision: &Revision,
) -> Vec<wire::RouteReplica> {
    state
        .replicas(&deployment.project, &deployment.name, revision.number)
        .filter(|task| revision.has_passed_ready_check(task))
        .filter_map(|task| {
            let attempt = task.running_attempt()?;
            let address = replica_address(state, attempt)?;
            Some(wire::RouteReplica {
                task: task.key.to_string(),
                address,
                attempt: attempt.number,
                ..replica_path::path(state, gateway, attempt)
            })
        })
        .collect()
}

/// Returns the `host:port` of a replica's attempt, once it has a port.
pub fn replica_address(state: &State, attempt: &Attempt) -> Option<String> {
    let worker = attempt.workers.first().filter(|worker| worker.port != 0)?;
    Some(format!("{}:{}", state.nodes.get(&worker.node)?.address, worker.port))
}

pub(crate) fn ready_check(check: &ReadyCheck) -> wire::ReadyCheck {
    let check = match check.clone() {
        ReadyCheck::Exec(command) => wire::ready_check::Check::Exec(command),
        ReadyCheck::File(path) => wire::ready_check::Check::File(path),
        ReadyCheck::Log(text) => wire::ready_check::Check::Log(text),
    };
    wire::ReadyCheck { check: Some(check) }
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, LoseAttempt, ReportWorkers, SetLiveness, WorkerStep};
    use runyard_test_state::StateFixture;
    use runyard_types::{NodeName, WorkerKey};

    use super::*;

    #[test]
    fn a16_route_excludes_superseded_replica_attempt() {
        let mut env = StateFixture::new();
        env.model();
        let [first, second]: [NodeName; 2] = ["n1", "n2"].map(|name| name.parse().expect("a name"));
        env.node("n1", &[]);
        env.node("n2", &[]);
        let number = env.deploy(0, None);
        let start = |env: &mut StateFixture, node: &NodeName, port| {
            let attempt = env.place(&format!("digits@{number}/replica[0]"), &[node.as_str()]);
            let key = WorkerKey { attempt: attempt.clone(), rank: 0 };
            let items = vec![(key, WorkerStep::Running { port })];
            env.ok(Command::ReportWorkers(ReportWorkers { node: node.clone(), items }));
            attempt
        };
        let addresses = |env: &StateFixture| {
            let deployment = env.state.routed_deployments().next().expect("a deployment");
            let routed_replicas = route(&env.state, &env.state.nodes[&first], deployment)
                .revisions
                .remove(0)
                .replicas;
            routed_replicas.into_iter().map(|replica| replica.address).collect::<Vec<_>>()
        };
        let turn = |env: &mut StateFixture, liveness| {
            env.ok(Command::SetLiveness(SetLiveness { node: first.clone(), liveness }));
        };
        let attempt = start(&mut env, &first, 4_001);
        assert_eq!(addresses(&env), ["127.0.0.1:4001"]);
        turn(&mut env, Liveness::Unreachable);
        turn(&mut env, Liveness::Lost);
        env.ok(Command::LoseAttempt(LoseAttempt { attempt, reason: "n1 was lost".into() }));
        start(&mut env, &second, 4_002);
        // The first attempt is still running and responding on its node.
        turn(&mut env, Liveness::Ready);
        assert_eq!(addresses(&env), ["127.0.0.1:4002"]);
    }
}
