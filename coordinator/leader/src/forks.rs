//! Keeps a fork's run away from the caches that trusted runs read on a node.

use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::TaskKey;

/// Returns whether the task runs code from a fork.
pub fn is_fork_task(state: &State, key: &TaskKey) -> bool {
    key.run().and_then(|run| state.run(&key.project, run)).is_some_and(|run| run.policy.is_fork())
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
    use runyard_state::Command;
    use runyard_test_state::StateFixture;
    use runyard_types::NodeName;
    use tokio::sync::mpsc;

    use crate::desired_set::desired_set;
    use crate::old_agents::{FORK_REFUSAL, mark_old_agents, refuse_unstarted_workers};
    use crate::scheduling::demands::ready_demands;
    use crate::scheduling::placement::{cluster_snapshot, place_queued_tasks};
    use crate::{AgentCapabilities, LeaderSoftState};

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
    fn each_fork_run_has_its_own_cache_scope_and_old_agents_get_none_of_its_code() {
        let (mut env, node) = forks();
        env.submit(FILE);
        env.queue("p-3/a", Vec::new());
        for task in ["p-1/a", "p-2/a", "p-3/a"] {
            env.place(task, &["n1"]);
        }
        let mut set = desired_set(&env.state, 1, 1, &node);
        let specs = |set: &wire::DesiredSet| -> Vec<_> {
            set.workers.iter().filter_map(|worker| worker.spec.clone()).collect()
        };
        let before = specs(&set);
        let scopes: Vec<_> = before.iter().map(|spec| spec.cache_scope.as_str()).collect();
        assert_eq!(scopes, ["default/p-1@c0ffee", "default/p-2@c0ffee", ""]);

        set.workers[1].started = true;
        refuse_unstarted_workers(&mut set, AgentCapabilities::default());
        let after = specs(&set);
        assert_eq!((after[0].command.as_str(), &after[0].python), (FORK_REFUSAL, &None));
        assert_eq!(after[1..], before[1..]);
    }

    #[test]
    fn fork_task_waits_until_the_agent_supports_cache_scopes() {
        let (mut env, node) = forks();
        env.submit(FILE);
        env.queue("p-3/a", Vec::new());
        let (live, now) = (LeaderSoftState::new(), env.state.clock.elapsed);
        let placed = |cache_scopes| {
            let can = AgentCapabilities {
                supports_cache_scopes: cache_scopes,
                ..AgentCapabilities::default()
            };
            live.open_session(&node, mpsc::channel(1).0, can);
            let commands = place_queued_tasks(&live, &env.state, now).0.into_iter().flatten();
            let placements = commands.flat_map(|command| match command {
                Command::Place(placements) => placements,
                _ => Vec::new(),
            });
            placements.map(|placement| placement.task.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(placed(false), ["p-3/a"]);
        let mut fleet = cluster_snapshot(&env.state);
        mark_old_agents(&live, &mut fleet);
        let queue = ready_demands(&env.state, now, usize::MAX).demands;
        let plan = schedule(&fleet, &queue, &PassOptions::default());
        let reason = plan.waiting[0].reasons[0].reason.to_string();
        assert!(reason.contains("agent too old for a fork's run"), "{reason}");
        assert_eq!(placed(true), ["p-1/a", "p-2/a", "p-3/a"]);
    }
}
