//! Decides when an attempt whose processes have exited gives its GPUs to the next task.

use runyard_proto::agent::Phase;
use runyard_state::entity::{Attempt, Worker};
use runyard_state::{Command, RecordExit, State};
use runyard_types::{AttemptKey, WHOLE_GPU, WorkerKey};

use crate::soft_state::LeaderSoftState;

/// Returns the command to apply if all workers of an attempt have reported their exit.
pub(crate) fn exit_command(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &AttemptKey,
    attempt: &Attempt,
) -> Option<Command> {
    let is_replica = key.task.run().is_none();
    if is_replica || !attempt.accepts_exit() {
        return None;
    }

    let mut frees_allocation = true;
    for (rank, worker) in (0..).zip(&attempt.workers) {
        let report = soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank })?;
        // Such a worker has nothing left to upload.
        if report.phase == Phase::Released as i32 {
            continue;
        }
        if !report.has_exited {
            return None;
        }
        frees_allocation &= !report.is_disk_short && !has_upload_backlog(state, worker);
    }

    (frees_allocation || attempt.exited_at.is_none())
        .then(|| Command::RecordExit(RecordExit { attempt: key.clone(), frees_allocation }))
}

/// Returns whether the earlier holders of one of the worker's GPUs are still uploading. Without this
/// backpressure, a slow link or a store that is down would fill the disk with outputs.
fn has_upload_backlog(state: &State, worker: &Worker) -> bool {
    let Some(node) = state.nodes.get(&worker.node) else { return false };
    let share = |worker: &Worker| worker.gpu_share.unwrap_or(WHOLE_GPU);

    worker.devices.iter().any(|uuid| {
        let uploading = node
            .workers
            .iter()
            .filter_map(|key| state.worker(key))
            .filter(|(attempt, other)| attempt.is_freed() && other.devices.contains(uuid));
        uploading.map(|(_, other)| share(other)).sum::<u32>() >= WHOLE_GPU
    })
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::WorkerReport;
    use runyard_state::{ReportWorkers, WorkerStep, check_invariants};
    use runyard_test_state::StateFixture;
    use runyard_types::{Cause, Outcome};

    use super::*;
    use crate::liveness::unapplied_reports;
    use crate::scheduling::placement::{cluster_snapshot, without_attempts};

    /// Two nodes with one GPU each, and queued tasks that each need a whole node.
    struct Fixture {
        env: StateFixture,
        soft_state: LeaderSoftState,
    }

    impl Fixture {
        fn new() -> Self {
            let mut env = StateFixture::new();
            for node in ["n1", "n2"] {
                env.node(node, &[]);
                env.devices(node, 1);
            }
            let job = "run: x, resources: { gpu: 1, cpu: 8 }";
            env.submit(&format!(
                "version: 3\nname: t\nstages:\n  a: {{ {job} }}\n  b: {{ {job} }}\n  gang: {{ {job}, nodes: 2 }}\n"
            ));
            for task in ["t-1/a", "t-1/b", "t-1/gang"] {
                env.queue(task, Vec::new());
            }
            Self { env, soft_state: LeaderSoftState::new() }
        }

        fn start(&mut self, task: &str, devices: &str) -> AttemptKey {
            let attempt = self.env.place_on(task, devices);
            let workers = self.env.state.attempt(&attempt).expect("placed").1.workers.clone();
            for step in [WorkerStep::Prepared { port: 1 }, WorkerStep::Running { port: 1 }] {
                for (rank, worker) in (0..).zip(&workers) {
                    let items = vec![(WorkerKey { attempt: attempt.clone(), rank }, step.clone())];
                    let node = worker.node.clone();
                    self.env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
                }
            }
            attempt
        }

        /// Applies a worker's report, and returns whether its attempt is freed.
        fn frees(&mut self, key: &AttemptKey, rank: u32, report: WorkerReport) -> bool {
            self.soft_state.set_worker_report(WorkerKey { attempt: key.clone(), rank }, report);
            let (_, attempt) = self.env.state.attempt(key).expect("placed");
            if let Some(command) = exit_command(&self.soft_state, &self.env.state, key, attempt) {
                self.env.ok(command);
            }
            assert!(check_invariants(&self.env.state).is_empty());
            self.env.state.attempt(key).expect("placed").1.is_freed()
        }
    }

    fn in_phase(phase: Phase) -> WorkerReport {
        WorkerReport { phase: phase as i32, ..WorkerReport::default() }
    }

    fn exited() -> WorkerReport {
        WorkerReport { has_exited: true, ..in_phase(Phase::Publishing) }
    }

    #[test]
    fn next_task_takes_the_allocation_and_keeps_it_until_the_earlier_upload_ends() {
        let mut it = Fixture::new();
        let first = it.start("t-1/a", "n1:0");
        assert!(it.frees(&first, 0, exited()));
        assert!(it.env.state.gpu_thousandths_held().is_empty(), "quotas do not count it");

        let second = it.start("t-1/b", "n1:0");
        let state = &it.env.state;
        let fleet = without_attempts(state, cluster_snapshot(state), |task, _| *task == first.task);
        let node = fleet.nodes.values().next().expect("n1");
        assert!(node.devices[0].holder.is_some(), "stopping an upload frees nothing");
        assert!(!it.frees(&second, 0, exited()));
        assert!(unapplied_reports(&it.soft_state, &it.env.state).is_empty());

        let failed = Outcome::Ended { cause: Cause::Error, reason: "failed to upload".into() };
        it.env.finish(first, failed, 0, Default::default());
        assert!(check_invariants(&it.env.state).is_empty());
        assert_eq!(unapplied_reports(&it.soft_state, &it.env.state).len(), 1);
        assert!(it.frees(&second, 0, exited()));
    }

    #[test]
    fn gang_is_freed_when_its_last_worker_has_exited() {
        let mut it = Fixture::new();
        let gang = it.start("t-1/gang", "n1:0 n2:0");
        assert!(!it.frees(&gang, 0, exited()));
        assert!(!it.frees(&gang, 1, in_phase(Phase::Finished)), "a process remains");
        assert!(it.frees(&gang, 1, in_phase(Phase::Released)));
    }

    #[test]
    fn upload_without_an_exit_and_short_disk_keep_the_allocation() {
        let mut it = Fixture::new();
        let attempt = it.start("t-1/a", "n1:0");
        assert!(!it.frees(&attempt, 0, in_phase(Phase::Publishing)));
        assert!(!it.frees(&attempt, 0, WorkerReport { is_disk_short: true, ..exited() }));
    }
}
