//! Keeps a fork's run away from the caches that trusted runs read on a node.

use runyard_state::State;
use runyard_state::entity::{Approval, Run};
use runyard_types::TaskKey;

/// Returns whether the task runs code from a fork.
pub fn is_fork_task(state: &State, key: &TaskKey) -> bool {
    key.run().and_then(|run| state.run(&key.project, run)).is_some_and(|run| run.policy.is_fork())
}

/// Returns whether the task runs code from a fork that no person has approved, as under `forks: allow`.
pub(crate) fn is_unapproved_fork_task(state: &State, key: &TaskKey) -> bool {
    let run = key.run().and_then(|run| state.run(&key.project, run));
    run.and_then(|run| run.policy.pull_request())
        .is_some_and(|pull| pull.fork && !matches!(pull.approval, Approval::Given(_)))
}

/// Returns the cache scope of the run's workers, which is empty for a trusted run. It includes the
/// commit because clusters that share a cache directory can have runs of the same name.
pub(crate) fn cache_scope(run: &Run) -> String {
    match &run.policy.trigger {
        Some(trigger) if run.policy.is_fork() => {
            format!("{}/{}@{}", run.project, run.name, trigger.commit)
        }
        // A shell for a fork's task shares that task's scope.
        _ => {
            run.policy.shell.as_ref().and_then(|it| it.fork_cache_scope.clone()).unwrap_or_default()
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent as wire;
    use runyard_scheduler::{PassOptions, schedule};
    use runyard_test_state::StateFixture;
    use runyard_types::{NodeName, PROTECTS_CACHES_LABEL};

    use crate::desired_set::desired_set;
    use crate::scheduling::demands::demand;
    use crate::scheduling::placement::cluster_snapshot;

    const FILE: &str =
        "version: 3\nname: p\nstages:\n  a: { run: train, python: requirements.txt }\n";

    /// Returns a cluster with node `n1` and the queued tasks `p-1/a` and `p-2/a` of forks.
    fn forks() -> (StateFixture, NodeName) {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        for run in ["p-1", "p-2"] {
            env.submit(FILE);
            env.mark_as_fork(run);
            env.queue(&format!("{run}/a"), Vec::new());
        }
        (env, "n1".parse().expect("a name"))
    }

    #[test]
    fn unapproved_fork_waits_for_a_node_that_protects_its_caches() {
        let (env, node) = forks();
        let mut cluster = cluster_snapshot(&env.state);
        let task = env.state.tasks.values().next().expect("a task");
        let demands = [demand(&env.state, task)];

        let plan = schedule(&cluster, &demands, &PassOptions::default());
        assert!(plan.placements.is_empty());
        assert!(format!("{:?}", plan.waiting).contains("UnprotectedCaches"), "{:?}", plan.waiting);

        let labels = &mut cluster.nodes.get_mut(&node).expect("the node").labels;
        labels.insert(PROTECTS_CACHES_LABEL.into(), "true".into());
        assert_eq!(schedule(&cluster, &demands, &PassOptions::default()).placements.len(), 1);
    }

    #[test]
    fn each_fork_run_has_its_own_cache_scope_and_old_agents_get_none_of_its_code() {
        let (mut env, node) = forks();
        env.submit(FILE);
        env.queue("p-3/a", Vec::new());
        for task in ["p-1/a", "p-2/a", "p-3/a"] {
            env.place(task, &["n1"]);
        }
        let set = desired_set(&env.state, 1, 1, &node);
        let specs = |set: &wire::DesiredSet| -> Vec<_> {
            set.workers.iter().filter_map(|worker| worker.spec.clone()).collect()
        };
        let before = specs(&set);
        let scopes: Vec<_> = before.iter().map(|spec| spec.cache_scope.as_str()).collect();
        assert_eq!(scopes, ["default/p-1@c0ffee", "default/p-2@c0ffee", ""]);

        env.set_agent_version("n1", "0.1.0");
        assert_eq!(specs(&desired_set(&env.state, 1, 1, &node)), before[2..]);
    }
}
