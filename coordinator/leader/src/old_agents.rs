//! Keeps work away from agents that are too old to run it as specified.

mod datasets_cache;

use runyard_pipeline::{Python, output_path};
use runyard_proto::agent as wire;
use runyard_scheduler::ClusterSnapshot;
use runyard_state::State;
use runyard_state::entity::{RevisionSpec, Run, Task};
use runyard_types::{Parent, TaskKey};

pub(crate) use self::datasets_cache::separate_datasets_caches;
pub use crate::agent_release::{has_agent_before_0_3, has_agent_before_0_5, has_agent_before_0_6};
use crate::captured_inputs::captured_roots;
use crate::shell;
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

/// Returns whether the task uses features that an agent of release 0.2.0 lacks.
pub(crate) fn needs_agent_0_3(state: &State, task: &TaskKey) -> bool {
    // Such an agent would keep captured rows in its cache.
    let reads_captured_rows = |task: &Task| !captured_roots(state, task).is_empty();
    if !state.captures.is_empty() && state.tasks.get(task).is_some_and(|it| reads_captured_rows(it))
    {
        return true;
    }

    match &task.parent {
        Parent::Stage { run, .. } => {
            let found = state.run(&task.project, run).zip(state.tasks.get(task));
            found.is_some_and(|(run, task)| stage_task_needs_agent_0_3(state, run, task))
        }
        Parent::Revision { deployment, revision } => state
            .deployment(&task.project, deployment)
            .and_then(|deployment| deployment.revision(*revision))
            .is_some_and(|revision| has_model_environment(&revision.spec)),
    }
}

fn stage_task_needs_agent_0_3(state: &State, run: &Run, task: &Task) -> bool {
    let stage = run.definition_of(task);
    let Some(stage) = stage else { return false };

    stage.tune.as_ref().is_some_and(|tune| tune.needs_whole_curve())
        || stage.seed.is_some()
        || stage.preparation.as_ref().is_some_and(|built_in| built_in.input.rows.is_some())
        || stage.preparation.as_ref().is_some_and(|built_in| built_in.overlap.is_some())
        || stage.preparation.as_ref().is_some_and(|built_in| built_in.input.connection.is_some())
        || stage.preparation.as_ref().is_some_and(|built_in| {
            built_in.input.checks.iter().any(|check| check.needs_release_0_3())
        })
        // Until the upgrade is finalized, the path may be a literal one that such an agent ran.
        || state.version_requires_output_patterns()
            && stage.outputs.values().any(|output| output_path::is_pattern(&output.path))
        || run.policy.shell.is_some()
            && (!shell::shell_files(run, task).is_empty() || shell::replaces_command(run, task))
}

/// Returns whether the task uses features that an agent of release 0.3.0 lacks.
pub(crate) fn needs_agent_0_4(state: &State, task: &TaskKey) -> bool {
    // Such an agent would replace the command's own `HOST` and `PORT`.
    if state.publish_limits_of(task).is_some() {
        return true;
    }

    let run = task.run().and_then(|run| state.run(&task.project, run));
    let stage = run.zip(state.tasks.get(task)).and_then(|(run, task)| run.definition_of(task));
    stage.is_some_and(|stage| {
        let prepared = stage.preparation.iter().map(|built_in| &built_in.input);
        stage.inputs.values().chain(prepared).any(|input| input.streamed)
            || stage.preparation.as_ref().is_some_and(|built_in| built_in.capture.is_some())
            || stage.preparation.as_ref().and_then(|it| it.input.rows?.min_score).is_some()
            || stage.preparation.as_ref().is_some_and(|built_in| {
                built_in.input.checks.iter().any(|check| check.rejects_rare_classes())
            })
            || state.restores_own_shards(task)
            || stage.server.is_some()
            || stage.outputs.values().any(|output| output.predictions.is_some())
    })
}

/// Returns whether the task uses features that an agent of release 0.4.0 lacks.
pub(crate) fn needs_agent_0_5(state: &State, task: &TaskKey) -> bool {
    match &task.parent {
        Parent::Stage { run, .. } => {
            let found = state.run(&task.project, run).zip(state.tasks.get(task));
            let stage = found.and_then(|(run, task)| run.definition_of(task));
            stage.is_some_and(runyard_state::stage_needs_agent_0_5)
        }
        Parent::Revision { deployment, revision } => state
            .deployment(&task.project, deployment)
            .and_then(|deployment| deployment.revision(*revision))
            .is_some_and(|revision| revision_needs_agent_0_5(&revision.spec)),
    }
}

/// Returns whether the task uses features that an agent of release 0.5.0 lacks.
pub(crate) fn needs_agent_0_6(state: &State, task: &TaskKey) -> bool {
    let run = task.run().and_then(|run| state.run(&task.project, run));
    let stage = run.zip(state.tasks.get(task)).and_then(|(run, task)| run.definition_of(task));
    stage.is_some_and(runyard_state::stage_needs_agent_0_6)
}

pub(crate) fn revision_needs_agent_0_5(spec: &RevisionSpec) -> bool {
    // No `..`: ignore a new field only if agents do not act on it.
    #[rustfmt::skip]
    let RevisionSpec {
        model_places, ready_path, uses_entrypoint, inputs,
        model: _, model_version: _, model_root: _, alias: _, code_root: _, python: _, image: _,
        port: _, command: _, pipeline_version: _, shell: _, env: _, secrets: _, resources: _,
        replicas: _, ready_within: _, warm_up: _, canary_permille: _, canary_hold: _,
        drain_timeout: _, keep_warm: _, protocol: _, options: _,
    } = spec;

    // With `ready.status`, such an agent would not accept 501.
    !model_places.is_empty()
        || ready_path.is_empty()
        || *uses_entrypoint
        || inputs.iter().any(|input| !input.chosen_patterns.is_empty())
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
        } else if spec.pipeline_version != 0 && !capabilities.supports_pipeline_v2
            || spec.server.is_some() && !capabilities.runs_evaluation_servers
        {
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

#[cfg(test)]
mod tests {
    use runyard_test_state::{StateFixture, task};

    use super::*;

    #[test]
    fn overlap_needs_a_new_agent_but_its_stage_does_not() {
        let mut env = StateFixture::finalized();
        let file = "version: 2\nname: t\nstages:\n  a:\n    run: x\n    \
                    inputs: { a: 'mount:/a', b: 'mount:/b' }\n    overlap: { train: a, test: b, on: id }\n";
        env.submit_with(file, |run| {
            runyard_pipeline::add_preparation_stages(&mut run.pipeline, |_| None)
        });
        assert!(needs_agent_0_3(&env.state, &task("t-1/a.overlap")));
        assert!(!needs_agent_0_3(&env.state, &task("t-1/a")));
    }

    #[test]
    fn selection_needs_a_new_agent_even_before_there_is_a_dataset() {
        let mut env = StateFixture::finalized();
        let file = "version: 2\nname: t\nstages:\n  a:\n    run: x\n    \
                    inputs: { i: { from: 'dataset://d', rows: labelled, optional: true } }\n";
        env.submit_with(file, |run| {
            runyard_pipeline::add_preparation_stages(&mut run.pipeline, |_| None)
        });
        assert!(needs_agent_0_3(&env.state, &task("t-1/i.select")));
    }

    #[test]
    fn output_path_with_brackets_needs_a_new_agent_only_after_finalizing() {
        let mut env = StateFixture::finalized();
        env.submit("version: 1\nname: t\nstages: { a: { run: x, outputs: { m: 'runs/[v2]' } } }\n");
        assert!(needs_agent_0_3(&env.state, &task("t-1/a")));
        env.state.version = 4;
        assert!(!needs_agent_0_3(&env.state, &task("t-1/a")));
    }
}
