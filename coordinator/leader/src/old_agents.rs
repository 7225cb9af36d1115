//! Keeps work away from agents that are too old to run it as specified.

use runyard_pipeline::Python;
use runyard_proto::agent as wire;
use runyard_scheduler::ClusterSnapshot;
use runyard_state::State;
use runyard_state::entity::{Node, RevisionSpec};
use runyard_types::{Parent, TaskKey};

use crate::soft_state::{AgentCapabilities, LeaderSoftState};

/// Runs in place of a fork's stage on an agent that would ignore its cache scope.
pub(crate) const FORK_REFUSAL: &str = "echo 'cannot run code from a fork: the agent on this node is too old to keep it out \
    of the shared caches; run `runyard nodes upgrade`, then retry the run' >&2; exit 1";
/// Runs in place of a stage or replica on an agent that would ignore parts of its specification.
pub(crate) const PIPELINE_REFUSAL: &str = "echo 'the agent on this node is too old for this pipeline file; run \
    `runyard nodes upgrade`, then retry the run' >&2; exit 1";

/// Marks the nodes whose agents cannot run forks or the newer pipeline features.
pub fn mark_old_agents(soft_state: &LeaderSoftState, fleet: &mut ClusterSnapshot) {
    for (name, capabilities) in soft_state.old_agents() {
        if let Some(node) = fleet.nodes.get_mut(&name) {
            node.refuses_forks = !capabilities.supports_cache_scopes;
            node.has_old_agent = !capabilities.supports_pipeline_v2;
        }
    }
}

/// Returns whether the node's agent is of release 0.1 or 0.2.
pub(crate) fn has_agent_before_0_3(node: &Node) -> bool {
    ["0.1.", "0.2."].iter().any(|release| node.version.starts_with(release))
}

/// Returns whether the task uses features that an agent of release 0.2.0 lacks.
pub(crate) fn needs_agent_0_3(state: &State, task: &TaskKey) -> bool {
    let Parent::Revision { deployment, revision } = &task.parent else { return false };
    let deployment = state.deployment(&task.project, deployment);
    let revision = deployment.and_then(|deployment| deployment.revision(*revision));
    revision.is_some_and(|revision| has_model_environment(&revision.spec))
}

/// Returns whether a revision's Python environment is built from a file of its model.
pub(crate) fn has_model_environment(spec: &RevisionSpec) -> bool {
    let python = spec.python.as_ref();
    python.is_some_and(|python| Python::path_in_model(&python.requirements_path).is_some())
}

/// Makes the workers in `set` that the agent is too old for fail without running any of their code.
/// An agent has such workers only if it was downgraded after they were placed.
pub fn refuse_unstarted_workers(set: &mut wire::DesiredSet, capabilities: AgentCapabilities) {
    let unstarted = set.workers.iter_mut().filter(|worker| !worker.started);
    for spec in unstarted.filter_map(|worker| worker.spec.as_mut()) {
        // `pipeline_version` is 0 for a worker that even an agent of release 0.1.0 can run.
        let refusal = if !spec.cache_scope.is_empty() && !capabilities.supports_cache_scopes {
            FORK_REFUSAL
        } else if spec.pipeline_version != 0 && !capabilities.supports_pipeline_v2 {
            PIPELINE_REFUSAL
        } else {
            continue;
        };

        let wire::WorkerSpec { run, stage, task, attempt, rank, nnodes, devices, .. } =
            std::mem::take(spec);
        let command = refusal.to_owned();
        *spec = wire::WorkerSpec {
            run,
            stage,
            task,
            attempt,
            rank,
            nnodes,
            devices,
            command,
            ..Default::default()
        };
    }
}

/// Removes what an agent of release 0.1.0 would mishandle: it would serve a deployment that requires
/// API keys to every client, and fail a stage for variables that it does not know.
pub fn hide_serving_features(set: &mut wire::DesiredSet, capabilities: AgentCapabilities) {
    if capabilities.supports_pipeline_v2 {
        return;
    }

    set.routes.retain(|route| !route.requires_key);
    let prefixes = ["RUNYARD_DEPLOYMENT_", "RUNYARD_REVISION_"];
    for spec in set.workers.iter_mut().filter_map(|worker| worker.spec.as_mut()) {
        spec.env.retain(|name, _| !prefixes.iter().any(|prefix| name.starts_with(prefix)));
    }
}

/// Lets the workers in `set` store symbolic links, if whatever reads their trees can read links.
/// Release 0.1.0 rejects such a tree as invalid.
///
/// No stage of a version 2 file runs on such an agent, so these stages always store links.
pub(crate) fn allow_symlinks(state: &State, set: &mut wire::DesiredSet) {
    if set.workers.is_empty() || !state.version_supports_symlinks() {
        return;
    }

    let has_old_agent = state.nodes.values().any(|node| node.version.starts_with("0.1."));
    for spec in set.workers.iter_mut().filter_map(|worker| worker.spec.as_mut()) {
        spec.keep_links = spec.pipeline_version >= 2 || !has_old_agent;
    }
}
