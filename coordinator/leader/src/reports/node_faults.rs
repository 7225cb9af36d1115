//! Decides whether a task that failed on a faulty node is tried on another.

use runyard_state::State;
use runyard_state::entity::Attempt;
use runyard_types::{Cause, NodeFault, NodeName, Outcome, TaskKey};

use crate::scheduling::demands::demand;
use crate::scheduling::placement::feasible_nodes;

/// Turns a failure that names a fault of `node` into an error, which is retried by default. If a retry
/// would not help, the failure stays and its reason says why.
pub(super) fn excuse_failure(state: &State, key: &TaskKey, node: &NodeName, outcome: &mut Outcome) {
    let Outcome::Ended { cause, reason } = outcome else { return };
    let fault = NodeFault::from_reason(reason).filter(|_| *cause == Cause::Failure);
    let (Some(fault), Some(task)) = (fault, state.tasks.get(key)) else { return };

    let had_same_fault = |attempt: &Attempt| {
        matches!(&attempt.outcome, Some(Outcome::Ended { cause: Cause::Error, reason })
            if NodeFault::from_reason(reason) == Some(fault))
    };
    let mut other_nodes = feasible_nodes(state, &demand(state, task));
    other_nodes.retain(|other| other != node);

    // An agent cannot tell who wrote the files outside a workspace.
    if fault == NodeFault::DiskFull && task.attempts.iter().any(had_same_fault) {
        reason.push_str(
            "; an earlier attempt also ended on a full disk, so check what the stage writes outside \
             its workspace",
        );
    } else if other_nodes.len() < task.nodes as usize {
        reason.push_str("; no other node can run it");
    } else {
        *cause = Cause::Error;
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::TaskResult;
    use runyard_test_state::{StateFixture, task};

    use super::*;

    /// Fails the task on `node`, and returns whether that counted as an error.
    fn is_excused(env: &mut StateFixture, node: &str, reason: &str) -> bool {
        let attempt = env.place("t-1/a", &[node]);
        let mut outcome = Outcome::Ended { cause: Cause::Failure, reason: reason.to_owned() };
        excuse_failure(&env.state, &attempt.task, &node.parse().expect("a name"), &mut outcome);
        env.finish(attempt, outcome.clone(), 0, TaskResult::default());
        env.pass(600_000);
        matches!(outcome, Outcome::Ended { cause: Cause::Error, .. })
    }

    #[test]
    fn node_fault_moves_a_task_if_another_node_fits_and_a_full_disk_only_once() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: x, retry: 9 } }\n");
        env.queue("t-1/a", Vec::new());
        let [disk, engine] =
            [NodeFault::DiskFull, NodeFault::ContainerEngine].map(|fault| fault.reason("details"));
        assert!(!is_excused(&mut env, "n1", &disk), "there is no other node");

        env.node("n2", &[]);
        assert!(!is_excused(&mut env, "n1", "exit status 1"));
        assert!(is_excused(&mut env, "n1", &disk));
        let avoided = demand(&env.state, &env.state.tasks[&task("t-1/a")]).avoid;
        assert_eq!(avoided, [("n1".parse().expect("a name"), None)].into());

        assert!(!is_excused(&mut env, "n2", &disk));
        assert!(is_excused(&mut env, "n1", &engine) && is_excused(&mut env, "n2", &engine));
    }
}
