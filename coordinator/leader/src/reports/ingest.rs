//! Turns a batch of worker and revision reports into commands.
//!
//! A worker is *released* once it has given up its resources. A *prefetched* worker was placed in
//! advance, and takes over the allocation of its *predecessor* when that ends.

use std::collections::BTreeSet;

use runyard_proto::agent::{Phase, RevisionReport, WorkerReport};
use runyard_replication::StateView;
use runyard_state::entity::{Attempt, Worker, WorkerPhase};
use runyard_state::{
    Command, PREFETCH_CHAIN_MAX, ReportWorkers, SealChannel, SealSegment, State, StopAttempt,
    WorkerStep,
};
use runyard_types::{AttemptKey, Cause, NodeName, Outcome, WorkerKey};

use super::finish::{FinishAction, finish, inputs_matched, is_cancelled};
use super::pending_reads::PendingReads;
use super::{checkpoints, convert, exit, idle, kept_files, size_limits};
use crate::context::LeaderContext;
use crate::session;
use crate::soft_state::LeaderSoftState;

/// Records a node's gateway reports on revisions.
pub fn record_revision_reports(
    soft_state: &LeaderSoftState,
    node: &NodeName,
    reports: Vec<RevisionReport>,
) {
    for report in reports {
        if let Some(key) = session::revision_key(&report) {
            soft_state.set_revision_report(node, key, report);
        }
    }
}

/// The result of ingesting a node's worker reports.
#[derive(Debug, Default)]
pub struct IngestedReports {
    /// Commands that must be proposed together.
    pub commands: Vec<Command>,
    /// Attempts that these commands finish. Their gang workers must be released afterwards.
    pub finished: Vec<AttemptKey>,
    /// The finished attempts whose results may be cached for later runs.
    pub reusable: Vec<AttemptKey>,
}

/// Records the worker reports of `node` and returns the commands that follow from them.
pub fn ingest_reports(
    ctx: &impl LeaderContext,
    view: &StateView,
    node: &NodeName,
    reports: Vec<WorkerReport>,
) -> IngestedReports {
    let mut ingested = IngestedReports::default();
    // Attempts that these reports release.
    let mut released = BTreeSet::new();
    for (key, report) in predecessors_first(&view.state, node, reports) {
        if report.phase == Phase::Released as i32 {
            ctx.soft_state().drop_orphan(node, &key);
        }
        let Some((attempt, worker)) = view.state.worker(&key) else {
            let project = &key.attempt.task.project;
            let run = key.attempt.task.run();
            // The node had already released every worker of an archived run, and is about to report
            // that again.
            let was_released = run.is_some_and(|run| view.state.is_archived(project, run));
            if report.phase != Phase::Released as i32 && !was_released {
                ctx.soft_state().add_orphan(node, key);
            }
            continue;
        };
        if worker.node != *node {
            tracing::warn!(%node, worker = %key, owner = %worker.node, "rejected report for another node's worker");
            // This happens after a restore: the attempt was placed again elsewhere, and this worker
            // is still running.
            if report.phase != Phase::Released as i32 {
                ctx.soft_state().add_orphan(node, key);
            }
            continue;
        }

        // Lets the node access the project's blobs.
        ctx.soft_state().grant_project(node, &key.attempt.task.project);
        ctx.soft_state().set_worker_report(key.clone(), report.clone());

        // A prefetched worker has run, so its predecessors are gone. Their final reports arrive in
        // this batch or soon after, and the liveness monitor then ingests this report again.
        if attempt.predecessor.is_some()
            && has_run(&report)
            && !are_predecessors_released(&view.state, attempt, &released)
        {
            continue;
        }

        let mut steps = Vec::new();
        if let Some(step) = implied_step(&report, worker.phase) {
            steps.push((key.clone(), step));
        }
        // After a device fault the worker cannot continue, whatever phase it reports.
        let device_fault = &report.struck;
        let has_device_fault = !device_fault.is_empty() && report.phase < Phase::Finished as i32;
        if has_device_fault && attempt.outcome.is_none() && attempt.stop.is_none() {
            ingested.commands.push(Command::StopAttempt(StopAttempt {
                attempt: key.attempt.clone(),
                cause: Cause::Error,
                reason: size_limits::truncate_reason(device_fault),
                requeue: false,
            }));
        }
        ingested.commands.extend(idle::idle_status_command(&view.state, &key, attempt, &report));

        let is_ingested =
            ingest_results(ctx, &view.state, &key, attempt, worker, &report, &mut ingested);
        if report.phase >= Phase::Publishing as i32 && !ingested.finished.contains(&key.attempt) {
            let exit = exit::exit_command(ctx.soft_state(), &view.state, &key.attempt, attempt);
            ingested.commands.extend(exit);
        }
        if !is_ingested {
            // Do not release the worker either. The liveness monitor ingests this report again.
            continue;
        }

        if report.phase == Phase::Released as i32 && worker.phase != WorkerPhase::Released {
            // A released gang worker's result is kept in memory until the other workers have
            // theirs.
            let awaits_gang = attempt.outcome.is_none()
                && attempt.workers.len() > 1
                && !ingested.finished.contains(&key.attempt);
            if !awaits_gang {
                released.insert(key.attempt.clone());
                steps.extend(release_steps(ctx.soft_state(), node, &key, attempt));
            }
        }

        ingested.commands.extend(correct_abandoned_log(&key, attempt, worker, &report));
        if !steps.is_empty() {
            let command = ReportWorkers { node: node.clone(), items: steps };
            ingested.commands.push(Command::ReportWorkers(command));
        }
    }
    ingested
}

/// Ingests a report's checkpoints and, if the worker has ended, its result. Returns `false` if the
/// attempt cannot finish until the blob store responds.
fn ingest_results(
    ctx: &impl LeaderContext,
    state: &State,
    key: &WorkerKey,
    attempt: &Attempt,
    worker: &Worker,
    report: &WorkerReport,
    ingested: &mut IngestedReports,
) -> bool {
    let IngestedReports { commands, finished, reusable } = ingested;
    let reads = PendingReads::new(ctx);
    let is_worker_recorded =
        checkpoints::ingest_checkpoints(&reads, state, key, attempt, report, commands);
    if report.phase < Phase::Finished as i32 {
        return true;
    }
    if attempt.outcome.is_some() {
        // The attempt was abandoned while its node was silent.
        if worker.phase < WorkerPhase::Finished {
            let only_rank = Some(key.rank);
            commands.extend(kept_files::announcements(ctx.soft_state(), key, attempt, only_rank));
        }
        return true;
    }

    // A short task started and ended between two reports.
    let is_start_unrecorded = report.exit.is_some() && worker.phase < WorkerPhase::Running;
    if is_start_unrecorded && (attempt.may_start || attempt.predecessor.is_some()) {
        let items = vec![(key.clone(), WorkerStep::Running { port: 0 })];
        commands.push(Command::ReportWorkers(ReportWorkers { node: worker.node.clone(), items }));
    }

    match finish(ctx, state, key, attempt) {
        Some(FinishAction::Finish(finish)) => {
            let is_gang_recorded =
                checkpoints::ingest_gang_checkpoints(&reads, state, key, attempt, commands);
            // A finished attempt accepts no more checkpoints. If another attempt may resume from
            // them, wait until all are recorded. Otherwise wait only for those that the store is
            // about to confirm.
            let has_succeeded = finish.outcome == Outcome::Succeeded;
            let is_last_attempt = has_succeeded || is_cancelled(attempt);
            if !(is_worker_recorded && is_gang_recorded || is_last_attempt && !reads.has_pending())
            {
                return false;
            }

            if has_succeeded && inputs_matched(ctx, state, &key.attempt) {
                reusable.push(finish.attempt.clone());
            }
            finished.push(finish.attempt.clone());
            let only_rank = None;
            commands.extend(kept_files::announcements(ctx.soft_state(), key, attempt, only_rank));
            // The result must precede the release, in the same log entry.
            commands.push(Command::FinishAttempt(finish));
        }
        Some(FinishAction::StopOthers(stop)) => commands.push(Command::StopAttempt(stop)),
        Some(FinishAction::RetryLater) => return false,
        None => {}
    }
    true
}

/// Returns the command that closes or reopens the log of a worker whose attempt was abandoned, and
/// so ended without a known log end.
fn correct_abandoned_log(
    key: &WorkerKey,
    attempt: &Attempt,
    worker: &Worker,
    report: &WorkerReport,
) -> Option<Command> {
    let is_abandoned = report.phase == Phase::Released as i32 && attempt.outcome.is_some();
    if !is_abandoned || report.exit.is_none() {
        return None;
    }

    let is_fully_sealed = !worker.log.complete && report.log_end == worker.log.sealed_to;
    // The log was closed as if its worker had never started, before the worker's reports arrived.
    let was_closed_early = worker.phase != WorkerPhase::Released
        && worker.log.complete
        && report.log_end > worker.log.sealed_to;
    (is_fully_sealed || was_closed_early).then(|| {
        Command::Seal(SealSegment {
            node: worker.node.clone(),
            worker: key.clone(),
            channel: SealChannel::Log,
            from: worker.log.sealed_to,
            to: worker.log.sealed_to,
            manifest: None,
            complete: is_fully_sealed,
        })
    })
}

/// Pairs the reports with their worker keys and sorts predecessors before the prefetched workers
/// that wait for them, which may already be running.
fn predecessors_first(
    state: &State,
    node: &NodeName,
    reports: Vec<WorkerReport>,
) -> Vec<(WorkerKey, WorkerReport)> {
    let keyed = reports.into_iter().filter_map(|report| {
        // Skip an invalid key, which a restored cluster may encounter, rather than lose the other
        // workers' reports.
        match convert::worker_key(&report.project, &report.key) {
            Ok(key) => Some((key, report)),
            Err(_) => {
                tracing::warn!(%node, worker = report.key, "ignoring report with an invalid worker key");
                None
            }
        }
    });

    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_by_cached_key(|(key, _)| {
        let predecessor = |key: &AttemptKey| state.attempt(key)?.1.predecessor.clone();
        std::iter::successors(predecessor(&key.attempt), predecessor)
            .take(PREFETCH_CHAIN_MAX + 1)
            .count()
    });
    keyed
}

fn has_run(report: &WorkerReport) -> bool {
    let is_running = [Phase::Running as i32, Phase::Publishing as i32].contains(&report.phase);
    is_running || report.exit.is_some()
}

/// Returns whether all predecessors of a prefetched attempt, which held or waited for its
/// allocation, are in `released`.
fn are_predecessors_released(
    state: &State,
    attempt: &Attempt,
    released: &BTreeSet<AttemptKey>,
) -> bool {
    let predecessor = |key: &AttemptKey| state.attempt(key)?.1.predecessor.clone();
    std::iter::successors(attempt.predecessor.clone(), predecessor)
        .take(PREFETCH_CHAIN_MAX + 1)
        .all(|key| released.contains(&key))
}

/// Returns the worker step that a report implies, unless the state has already reached it.
pub(crate) fn implied_step(report: &WorkerReport, phase: WorkerPhase) -> Option<WorkerStep> {
    let port = u16::try_from(report.port).unwrap_or(0);
    // `wedged` names the worker's processes that could not be killed.
    if !report.wedged.is_empty() && phase != WorkerPhase::Released {
        return Some(WorkerStep::Wedged { reason: size_limits::truncate_reason(&report.wedged) });
    }

    match Phase::try_from(report.phase) {
        Ok(Phase::Prepared) if phase < WorkerPhase::Prepared => Some(WorkerStep::Prepared { port }),
        Ok(Phase::Running | Phase::Publishing) if phase < WorkerPhase::Running => {
            Some(WorkerStep::Running { port })
        }
        _ => None,
    }
}

fn release_steps(
    soft_state: &LeaderSoftState,
    node: &NodeName,
    key: &WorkerKey,
    attempt: &Attempt,
) -> Vec<(WorkerKey, WorkerStep)> {
    attempt
        .workers
        .iter()
        .enumerate()
        .filter(|(rank, worker)| {
            let worker_key = WorkerKey { attempt: key.attempt.clone(), rank: *rank as u32 };
            let is_released = soft_state
                .worker_report(&worker_key)
                .is_some_and(|report| report.phase == Phase::Released as i32);
            worker.node == *node && worker.phase != WorkerPhase::Released && is_released
        })
        .map(|(rank, _)| {
            (WorkerKey { attempt: key.attempt.clone(), rank: rank as u32 }, WorkerStep::Released)
        })
        .collect()
}

/// Returns commands that release the gang workers whose nodes reported them as released before the
/// attempt could finish.
pub fn gang_release_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &AttemptKey,
) -> Vec<Command> {
    let attempt = state.attempt(key).map(|(_, attempt)| attempt);
    let Some(attempt) = attempt.filter(|attempt| attempt.workers.len() > 1) else {
        return Vec::new();
    };

    attempt
        .workers
        .iter()
        .enumerate()
        .filter_map(|(rank, worker)| {
            let worker_key = WorkerKey { attempt: key.clone(), rank: rank as u32 };
            let is_released =
                soft_state.worker_report(&worker_key)?.phase == Phase::Released as i32;
            (is_released && worker.phase != WorkerPhase::Released).then(|| {
                Command::ReportWorkers(ReportWorkers {
                    node: worker.node.clone(),
                    items: vec![(worker_key, WorkerStep::Released)],
                })
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_proto::agent::{Exit, Result as Ended};
    use runyard_proto::v1::Output;
    use runyard_state::FinishAttempt;
    use runyard_test_state::StateFixture;
    use runyard_types::Digest;

    use super::*;
    use crate::reports::fake_leader::FakeLeader;

    /// Returns how a gang of two finishes after both workers are released with these reports.
    fn finish_gang_with_reports(told: [WorkerReport; 2]) -> Box<FinishAttempt> {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.node("n2", &[]);
        env.submit(
            "version: 3\nname: g\nstages: { a: { run: x, nodes: 2, outputs: { model: { path: out, from: first }, rows: { path: rows, from: all } } } }\n",
        );
        env.queue("g-1/a", Vec::new());
        let attempt = env.place("g-1/a", &["n1", "n2"]);
        let (known, state) =
            (FakeLeader(LeaderSoftState::new(), || Ok(true)), Arc::new(env.state.clone()));
        let view = StateView { index: 1, state };
        let mut commands = Vec::new();
        for ((rank, node), told) in [(0, "n1"), (1, "n2")].into_iter().zip(told) {
            let report = WorkerReport {
                project: attempt.task.project.to_string(),
                key: WorkerKey { attempt: attempt.clone(), rank }.to_string(),
                phase: Phase::Released as i32,
                ..told
            };
            let node = node.parse().expect("a name");
            commands.extend(ingest_reports(&known, &view, &node, vec![report]).commands);
        }
        let end = commands.into_iter().find_map(|command| match command {
            Command::FinishAttempt(end) => Some(end),
            _ => None,
        });
        end.expect("both have told their ends")
    }

    fn ended(cause: &str, reason: &str, ended_ms: u64) -> WorkerReport {
        let (cause, reason) = (cause.to_owned(), reason.to_owned());
        WorkerReport {
            exit: Some(Exit { ended_ms, ..Exit::default() }),
            result: Some(Ended { succeeded: cause.is_empty(), cause, reason }),
            ..WorkerReport::default()
        }
    }

    #[test]
    fn f43_gang_workers_that_never_started_end_with_empty_complete_logs() {
        let never_began = || WorkerReport { exit: None, ..ended("error", "", 0) };
        let end = finish_gang_with_reports([never_began(), never_began()]);
        assert_eq!(end.log_ends, [0, 0], "there is nothing that its agent could close");
    }

    #[test]
    fn f37_gang_outcome_comes_from_worker_with_device_fault_even_if_it_ended_later() {
        let stopped = |struck: &str| WorkerReport {
            struck: struck.into(),
            ..ended("cancelled", "worker 1 ended: exit status 1", 2)
        };
        let failed = || ended("failure", "exit status 1", 1);
        let end = finish_gang_with_reports([stopped("GPU 0: XID 79"), failed()]);
        let outcome = Outcome::Ended { cause: Cause::Error, reason: "GPU 0: XID 79".into() };
        assert_eq!((end.outcome, end.decisive_rank), (outcome, Some(0)));
        let end = finish_gang_with_reports([stopped(""), failed()]);
        let outcome = Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
        assert_eq!((end.outcome, end.decisive_rank), (outcome, Some(1)));
    }

    /// Returns how a gang finishes when its two workers publish different contents for `output`.
    fn finish_gang_with_conflicting_output(output: &str) -> Box<FinishAttempt> {
        finish_gang_with_reports(["one", "other"].map(|bytes| {
            let root = Digest::of(bytes.as_bytes()).to_string();
            let output = Output { name: output.into(), root, ..Output::default() };
            WorkerReport { outputs: vec![output], ..ended("", "", 1) }
        }))
    }

    #[test]
    fn gang_model_and_results_outputs_come_from_first_worker() {
        for output in ["model", "results"] {
            let end = finish_gang_with_conflicting_output(output);
            assert_eq!(end.outcome, Outcome::Succeeded, "{output}");
            assert_eq!(end.result.outputs[output].root, Digest::of(b"one"));
        }
    }

    #[test]
    fn conflicting_gang_output_fails_attempt_and_names_both_workers() {
        let end = finish_gang_with_conflicting_output("rows");
        assert!(end.result.outputs.is_empty());
        match end.outcome {
            Outcome::Ended { cause: Cause::Failure, reason } => {
                assert!(reason.contains("workers 0 and 1 both wrote `rows`"), "{reason}");
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn uploaded_outputs_are_kept_as_partial_if_the_leader_fails_the_attempt() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: p\nstages: { a: { run: x, outputs: { weights: out } } }\n");
        env.queue("p-1/a", Vec::new());
        let worker = WorkerKey { attempt: env.place("p-1/a", &["n1"]), rank: 0 };

        let root = Digest::of(b"weights");
        let output = Output { name: "weights".into(), root: root.to_string(), ..Output::default() };
        let report = WorkerReport {
            project: worker.attempt.task.project.to_string(),
            key: worker.to_string(),
            phase: Phase::Finished as i32,
            outputs: vec![output],
            // The leader fails an attempt whose result is too large.
            summary: "x".repeat(1 << 20),
            ..ended("", "", 1)
        };
        let leader = FakeLeader(LeaderSoftState::new(), || Ok(true));
        let view = StateView { index: 1, state: Arc::new(env.state.clone()) };
        let node = "n1".parse().expect("a name");
        let mut commands = ingest_reports(&leader, &view, &node, vec![report]).commands;
        crate::reports::rejected_outputs::keep_as_partial(&leader, &view.state, &mut commands)
            .expect("the store answers");
        for command in commands {
            env.apply(command);
        }

        let (task, attempt) = env.state.attempt(&worker.attempt).expect("it was placed");
        assert!(matches!(attempt.outcome, Some(Outcome::Ended { cause: Cause::Failure, .. })));
        let [kept] = attempt.workers[0].kept.as_slice() else { panic!("{attempt:?}") };
        assert_eq!(kept.tree.as_ref().map(|tree| tree.root), Some(root));
        assert!(task.result.outputs.is_empty() && !env.state.is_uploading_kept(&task.key, attempt));
    }
}
