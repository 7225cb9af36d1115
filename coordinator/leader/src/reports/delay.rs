//! Decides which reports can wait for later ones, because no task waits for the leader to act on them.
//!
//! Every batch of reports costs a log entry and a pass of each controller. A node with prefetched tasks
//! continues by itself, so its batches can follow the refills of its chains instead of each phase of each task.

use runyard_proto::agent::{Phase, Report, WorkerReport};
use runyard_state::State;
use runyard_state::entity::Node;
use runyard_types::NodeName;

use super::convert;
use crate::scheduling::prefetch::needs_refill_after;

/// Returns whether `report` says only that the prefetched tasks on `node` advance as planned.
pub fn may_delay(state: &State, node: &NodeName, report: &Report) -> bool {
    let Some(node) = state.nodes.get(node) else { return false };
    !node.prefetch_successors.is_empty()
        && report.health.is_none()
        && report.revisions.is_empty()
        && report.orphans.is_empty()
        && report.workers.iter().all(|worker| advances_as_planned(state, node, worker))
}

fn advances_as_planned(state: &State, node: &Node, report: &WorkerReport) -> bool {
    let Ok(key) = convert::worker_key(&report.project, &report.key) else { return false };
    let Some((task, attempt)) = state.attempt(&key.attempt) else { return false };
    let has_failed = report.result.as_ref().is_some_and(|result| !result.succeeded);
    if has_failed || !report.wedged.is_empty() || !report.struck.is_empty() {
        return false;
    }

    match Phase::try_from(report.phase) {
        Ok(Phase::Preparing | Phase::Prepared) if attempt.is_prefetched() => true,
        Ok(Phase::Released) => !needs_refill_after(state, node, task, &key.attempt),
        _ => node.prefetch_successors.contains_key(&key.attempt),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_proto::agent::Result as Ended;
    use runyard_test_state::StateFixture;
    use runyard_types::WorkerKey;

    use super::*;

    #[test]
    fn reports_of_a_chain_wait_until_it_needs_a_refill_or_a_task_fails() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        let stages: String = (0..6).map(|number| format!("  s{number}: {{ run: x }}\n")).collect();
        env.submit(&format!("version: 3\nname: p\nstages:\n{stages}"));
        let name: NodeName = "n1".parse().expect("a name");
        let attempts = [0, 1, 2, 3, 4, 5].map(|number| {
            let task = format!("p-1/s{number}");
            env.queue(&task, Vec::new());
            env.place(&task, &["n1"])
        });
        assert!(!may_delay(&env.state, &name, &Report::default()));

        // The first five form a full chain.
        for pair in attempts[..5].windows(2) {
            let node = Arc::make_mut(env.state.nodes.get_mut(&name).expect("a node"));
            node.prefetch_successors.insert(pair[0].clone(), pair[1].clone());
            let task = Arc::make_mut(env.state.tasks.get_mut(&pair[1].task).expect("a task"));
            task.attempts[0].predecessor = Some(pair[0].clone());
        }

        for (index, phase, succeeded, expected) in [
            (0, Phase::Running, None, true),
            (0, Phase::Released, Some(true), true),
            (0, Phase::Finished, Some(false), false),
            (1, Phase::Finished, Some(true), true),
            (1, Phase::Released, Some(true), false),
            (4, Phase::Prepared, None, true),
            (4, Phase::Running, None, false),
            (5, Phase::Preparing, None, false),
        ] {
            let key = WorkerKey { attempt: attempts[index].clone(), rank: 0 };
            let worker = WorkerReport {
                project: key.attempt.task.project.to_string(),
                key: key.to_string(),
                phase: phase as i32,
                result: succeeded.map(|succeeded| Ended { succeeded, ..Default::default() }),
                ..Default::default()
            };
            let report = Report { workers: vec![worker], ..Report::default() };
            assert_eq!(may_delay(&env.state, &name, &report), expected, "{key} {phase:?}");
        }
    }
}
