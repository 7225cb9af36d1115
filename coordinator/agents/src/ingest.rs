//! Applies agents' reports: updates the leader's soft state and proposes the resulting commands.
//!
//! A worker is *released* once its agent has cleaned it up completely.

mod logged_models;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use runyard_leader::drain;
use runyard_leader::reports::ingest::{
    IngestedReports, gang_release_commands, ingest_reports, record_revision_reports,
};
use runyard_leader::reports::{convert, orphans, rejected_outputs};
use runyard_proto::agent::{NodeHealth, Phase, Report, WorkerReport};
use runyard_proto::v1::Device;
use runyard_requests::grpc_status;
use runyard_state::{Command, SetHealth};
use runyard_support::wall_ms;
use runyard_types::NodeName;
use tonic::Status;

use crate::context::ReportContext;
use crate::devices;

/// Merges queued reports into one. A worker report is complete in itself, so a later one replaces
/// earlier ones for the same worker.
pub(crate) fn merge_reports(reports: impl IntoIterator<Item = Report>) -> Report {
    let mut merged = Report::default();
    let mut worker_indexes: BTreeMap<(String, String), usize> = BTreeMap::new();
    for report in reports {
        for worker in report.workers {
            match worker_indexes.entry((worker.project.clone(), worker.key.clone())) {
                Entry::Occupied(index) => merged.workers[*index.get()] = worker,
                Entry::Vacant(entry) => {
                    entry.insert(merged.workers.len());
                    merged.workers.push(worker);
                }
            }
        }

        if !report.devices.is_empty() {
            merged.devices = report.devices;
        }
        merged.revisions.extend(report.revisions);
        merged.gateway = report.gateway.or(merged.gateway);
        merged.cached_trees = report.cached_trees.or(merged.cached_trees);
        merged.health = report.health.or(merged.health);
        if !report.orphans.is_empty() {
            merged.orphans = report.orphans;
        }
    }

    // Agents do not report that the orphan list has become empty. A release is final, so it
    // overrides an earlier list.
    let workers = &merged.workers;
    let is_released = |key: &String| {
        workers.iter().any(|worker| worker.phase == Phase::Released as i32 && worker.key == *key)
    };
    merged.orphans.retain(|key| !is_released(key));
    merged
}

/// Returns whether `report` says only that workers are preparing, running or publishing.
pub(crate) fn has_only_progress_updates(report: &Report) -> bool {
    let is_progress = |worker: &WorkerReport| {
        let progress_phases =
            [Phase::Preparing as i32, Phase::Running as i32, Phase::Publishing as i32];
        let has_unkillable_processes = !worker.wedged.is_empty();
        let has_device_fault = !worker.struck.is_empty();
        progress_phases.contains(&worker.phase) && !has_unkillable_processes && !has_device_fault
    };
    report.revisions.is_empty() && report.workers.iter().all(is_progress)
}

/// Applies a report from `node`. Returns the health and device data that could not be committed.
/// The caller must retry it, because agents report each change only once.
pub async fn ingest(ctx: &ReportContext, node: &NodeName, mut report: Report) -> Option<Report> {
    let devices = std::mem::take(&mut report.devices);
    if let Some(gateway) = report.gateway.take() {
        ctx.soft_state.set_replicas_in_use(node, gateway.replicas_in_use);
    }
    // Before the workers' results, which queue the tasks that read their outputs.
    if let Some(trees) = report.cached_trees.take() {
        ctx.soft_state.set_cached_trees(node, &trees);
    }
    // Count before any wait. Overtaken by a newer session's report, this one would look like a
    // restart of the gateway.
    if !report.revisions.is_empty() {
        let view = ctx.replicated.local_view();
        ctx.counters.traffic.record(&view.state, node, &report.revisions, wall_ms());
    }

    // Device readings arrive from every node each second and need not wake the reconcilers, which
    // read device health from the replicated state.
    let should_notify = report != Report::default();
    let uncommitted = ingest_host_health(ctx, node, devices, report.health.as_ref()).await;
    if let Err(error) = ingest_work(ctx, node, report).await {
        // The liveness monitor retries the worker reports.
        tracing::warn!(%node, %error, "failed to apply agent report");
    }

    if should_notify {
        ctx.soft_state.wake_controllers();
    }
    uncommitted
}

/// Records the health of a host and its devices. Returns whatever could not be committed.
async fn ingest_host_health(
    ctx: &ReportContext,
    node: &NodeName,
    devices: Vec<Device>,
    health: Option<&NodeHealth>,
) -> Option<Report> {
    let mut uncommitted = Report::default();
    if !devices.is_empty() {
        if let Err(error) = devices::propose_if_changed(ctx, node, &devices).await {
            tracing::warn!(%node, %error, "failed to record device health; will retry");
            uncommitted.devices.clone_from(&devices);
        }
        ctx.soft_state.set_devices(node, devices);
    }

    if let Some(health) = health {
        ctx.soft_state.set_health(node, health.clone());
        if let Err(error) = propose_health(ctx, node, health).await {
            tracing::warn!(%node, %error, "failed to record host health; will retry");
            uncommitted.health = Some(health.clone());
        }
    }

    (uncommitted != Report::default()).then_some(uncommitted)
}

/// Applies the parts of a report that concern the node's workers and revisions.
async fn ingest_work(ctx: &ReportContext, node: &NodeName, report: Report) -> Result<(), Status> {
    record_revision_reports(&ctx.soft_state, node, report.revisions);
    ingest_workers(ctx, node, report.workers).await?;

    // Evict after applying the worker reports, so that workers that already ended do not count as
    // evicted. The node's health is already recorded, so nothing new is placed there.
    if report.health.as_ref().is_some_and(|health| health.leaving) {
        evict_all(ctx, node).await?;
    }

    orphans::record_orphans(
        &ctx.soft_state,
        &ctx.replicated.local_view().state,
        node,
        &report.orphans,
    );
    crate::orphans::propose_orphan_changes(ctx, node).await
}

/// Proposes why `node` should get no new work and whether it is leaving, if either has changed.
async fn propose_health(
    ctx: &ReportContext,
    node: &NodeName,
    health: &NodeHealth,
) -> Result<(), Status> {
    let view = ctx.replicated.local_view();
    let health_problem = convert::unhealthy_reason(health);
    let is_leaving = health.leaving;
    if view.state.nodes.get(node).is_some_and(|stored_node| {
        stored_node.health_problem == health_problem && stored_node.is_leaving == is_leaving
    }) {
        return Ok(());
    }

    let command = SetHealth { node: node.clone(), health_problem, is_leaving };
    ctx.replicated
        .propose(Command::SetHealth(command))
        .await
        .map_err(grpc_status::proposal_status)?;
    Ok(())
}

/// Evicts all workers from a node whose host is about to shut down.
async fn evict_all(ctx: &ReportContext, node: &NodeName) -> Result<(), Status> {
    let view = ctx.replicated.local_view();
    let stored_node = view.state.nodes.get(node);
    let commands = stored_node
        .map_or_else(Vec::new, |stored_node| drain::shutdown_evictions(&view.state, stored_node));
    if !commands.is_empty() {
        ctx.replicated.propose_all(commands).await.map_err(grpc_status::proposal_status)?;
    }
    Ok(())
}

/// Applies the worker reports in a new session's hello, which lists all of the agent's workers.
pub(crate) async fn ingest_hello(
    ctx: &ReportContext,
    node: &NodeName,
    reports: Vec<WorkerReport>,
) -> Result<(), Status> {
    ctx.soft_state.clear_orphans(node);
    ingest_workers(ctx, node, reports).await?;
    crate::orphans::propose_orphan_changes(ctx, node).await
}

pub async fn ingest_workers(
    ctx: &ReportContext,
    node: &NodeName,
    reports: Vec<WorkerReport>,
) -> Result<(), Status> {
    // Garbage collection must spare outputs and checkpoints from their check until their commit.
    let _guard = ctx.store.guard_against_collection();
    // The liveness monitor applies a report again if the store could not answer at once.
    let IngestedReports { mut commands, finished: finished_attempts, reusable: cacheable_attempts } =
        ingest_with_logged_models(ctx, node, reports).await;
    let kept = ctx.store.without_waiting(|| {
        rejected_outputs::keep_as_partial(ctx, &ctx.replicated.local_view().state, &mut commands)
    });
    if kept.is_err() || commands.is_empty() {
        return Ok(());
    }

    // A run that waits for this one starts with the commit, and must find the results.
    runyard_stage_cache::store_results(&ctx.replicated, &ctx.store, &commands, &cacheable_attempts)
        .await;

    let responses =
        ctx.replicated.propose_all(commands).await.map_err(grpc_status::proposal_status)?;
    for response in &responses {
        if let Err(refusal) = &response.outcome {
            tracing::debug!(%node, %refusal, "agent report rejected");
        }
    }

    for attempt in finished_attempts {
        let commands =
            gang_release_commands(&ctx.soft_state, &ctx.replicated.local_view().state, &attempt);
        if !commands.is_empty() {
            ctx.replicated.propose_all(commands).await.map_err(grpc_status::proposal_status)?;
        }
    }
    Ok(())
}

/// Returns the commands for `reports`, apart from those of attempts whose logged models cannot be
/// read yet.
async fn ingest_with_logged_models(
    ctx: &ReportContext,
    node: &NodeName,
    mut reports: Vec<WorkerReport>,
) -> IngestedReports {
    loop {
        let mut ingested = ctx.store.without_waiting(|| {
            ingest_reports(ctx, &ctx.replicated.local_view(), node, reports.clone())
        });
        let delayed = logged_models::add_to_results(ctx, &mut ingested.commands).await;
        if delayed.is_empty() {
            return ingested;
        }

        // Other commands may depend on a delayed attempt's, so they are derived again without it.
        reports.retain(|report| {
            let key = convert::worker_key(&report.project, &report.key);
            key.is_ok_and(|key| !delayed.contains(&key.attempt))
        });
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use runyard_blobs::tree::encode_dir;
    use runyard_consensus::PeerId;
    use runyard_proto::agent::{Result as Ended, SavedCheckpoint};
    use runyard_state::{ReportWorkers, SaveCheckpoint, StopAttempt, WorkerStep};
    use runyard_test_state::StateFixture;
    use runyard_types::{Cause, Digest, Outcome, ProjectName, TimestampMs, WorkerKey};

    use super::*;
    use crate::context::SessionContext;
    use crate::testing::TestPeer;

    fn saved(rank: u32, step: &str, saved_ms: u64) -> SavedCheckpoint {
        let root = Digest::of(format!("{rank} {step}").as_bytes()).to_string();
        SavedCheckpoint { step: step.into(), root, bytes: 1, saved_ms }
    }

    fn save(env: &mut StateFixture, worker: WorkerKey, one: &SavedCheckpoint) {
        env.ok(Command::SaveCheckpoint(SaveCheckpoint {
            worker,
            step: one.step.clone(),
            saved_at: TimestampMs(one.saved_ms),
            root: Digest::parse(&one.root).expect("a digest"),
            bytes: 1,
            metrics: None,
        }));
    }

    const ALONE: &str = "version: 3\nname: g\nstages: { a: { run: x, checkpoint: c } }\n";

    /// Places a single-worker stage on node `n1` and returns its worker.
    fn alone(env: &mut StateFixture) -> WorkerKey {
        env.node("n1", &[]);
        env.submit(ALONE);
        env.queue("g-1/a", Vec::new());
        WorkerKey { attempt: env.place("g-1/a", &["n1"]), rank: 0 }
    }

    /// Stores an empty tree and returns its root.
    fn store_tree(ctx: &SessionContext) -> Digest {
        let mut nodes = Vec::new();
        let root = encode_dir(&[], &mut nodes).expect("encoded");
        ctx.store.put_chunks(&ProjectName::default_project(), nodes).expect("stored");
        root
    }

    /// Returns the report of a worker that failed and was released.
    fn gone(worker: &WorkerKey) -> WorkerReport {
        WorkerReport {
            project: worker.attempt.task.project.to_string(),
            key: worker.to_string(),
            phase: Phase::Released as i32,
            result: Some(Ended {
                succeeded: false,
                cause: "error".into(),
                reason: "it is gone".into(),
            }),
            ..Default::default()
        }
    }

    fn n1() -> NodeName {
        "n1".parse().expect("a name")
    }

    /// A fixture in which a worker's final report names a checkpoint that the store has but cannot
    /// read.
    struct UnreadableCheckpoint {
        stage: TestPeer,
        report: WorkerReport,
        worker: WorkerKey,
        place: PathBuf,
        aside: PathBuf,
    }

    impl UnreadableCheckpoint {
        async fn new() -> Self {
            let mut env = StateFixture::new();
            let worker = alone(&mut env);
            for step in [WorkerStep::Prepared { port: 0 }, WorkerStep::Running { port: 0 }] {
                let items = vec![(worker.clone(), step)];
                env.ok(Command::ReportWorkers(ReportWorkers { node: n1(), items }));
            }
            let stage =
                TestPeer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
            let root = store_tree(&stage.ctx);
            let (place, _) = stage
                .ctx
                .store
                .locate_chunk_file(&worker.attempt.task.project, &root)
                .expect("it is there");
            let aside = place.with_extension("elsewhere");
            fs_err::rename(&place, &aside).expect("renamed");
            // A symlink loop makes opening fail without implying that the file is missing or
            // corrupt.
            fs_err::os::unix::fs::symlink(&place, &place).expect("linked");
            let mut report = gone(&worker);
            let root = root.to_string();
            report.checkpoints.push(SavedCheckpoint { root, ..saved(0, "a", 100) });
            Self { stage, report, worker, place, aside }
        }

        fn heal(&self) {
            fs_err::remove_file(&self.place).expect("removed");
            fs_err::rename(&self.aside, &self.place).expect("renamed");
        }

        /// Ingests the report, and returns the attempt's outcome and its number of checkpoints.
        async fn heard(&self) -> (Option<Outcome>, usize) {
            let ctx = &self.stage.ctx;
            ingest_workers(&ctx.report_context(), &n1(), vec![self.report.clone()])
                .await
                .expect("it is heard");
            let view = ctx.replicated.local_view();
            let (_, attempt) = view.state.attempt(&self.worker.attempt).expect("it was placed");
            let saved = attempt.checkpoints.as_ref().map_or(0, |progress| progress.saved.len());
            (attempt.outcome.clone(), saved)
        }
    }

    #[tokio::test]
    async fn a10_checkpoint_name_with_path_traversal_is_ignored() {
        let mut env = StateFixture::new();
        let worker = alone(&mut env);
        let stage =
            TestPeer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
        let root = store_tree(&stage.ctx).to_string();
        let checkpoint_at =
            |(step, saved_ms)| SavedCheckpoint { root: root.clone(), ..saved(0, step, saved_ms) };
        let steps = [("../../victim", 100), ("/var/lib", 200), ("step-1", 300), ("a/b", 400)];
        let report = WorkerReport {
            project: worker.attempt.task.project.to_string(),
            key: worker.to_string(),
            phase: Phase::Preparing as i32,
            checkpoints: steps.map(checkpoint_at).to_vec(),
            ..Default::default()
        };
        ingest_workers(&stage.ctx.report_context(), &n1(), vec![report])
            .await
            .expect("it is heard");
        let view = stage.ctx.replicated.local_view();
        let (_, attempt) = view.state.attempt(&worker.attempt).expect("it was placed");
        let saved = attempt.checkpoints.iter().flat_map(|progress| &progress.saved);
        assert_eq!(
            saved.map(|checkpoint| checkpoint.step.as_str()).collect::<Vec<_>>(),
            ["step-1"]
        );
    }

    #[tokio::test]
    async fn unreadable_tracking_data_delays_only_the_attempt_that_needs_it() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: g\nstages: { a: { run: x }, b: { run: x } }\n");
        let [succeeded, failed] = ["g-1/a", "g-1/b"].map(|key| {
            env.queue(key, Vec::new());
            WorkerKey { attempt: env.place(key, &["n1"]), rank: 0 }
        });
        let server =
            TestPeer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;

        let (project, root) = (ProjectName::default_project(), store_tree(&server.ctx));
        let (place, _) = server.ctx.store.locate_chunk_file(&project, &root).expect("it is there");
        fs_err::remove_file(&place).expect("removed");
        fs_err::os::unix::fs::symlink(&place, &place).expect("linked");
        let set_root = runyard_state::SetTrackingRoot { project, from: None, to: root };
        server.propose(Command::SetTrackingRoot(set_root)).await;

        let result = Some(Ended { succeeded: true, ..Default::default() });
        let reports = vec![WorkerReport { result, ..gone(&succeeded) }, gone(&failed)];
        ingest_workers(&server.ctx.report_context(), &n1(), reports).await.expect("it is heard");
        let view = server.ctx.replicated.local_view();
        let has_ended = [succeeded, failed].map(|worker| {
            view.state.attempt(&worker.attempt).expect("it was placed").1.outcome.is_some()
        });
        assert_eq!(has_ended, [false, true]);
    }

    #[tokio::test]
    async fn final_checkpoint_survives_transient_store_read_failure() {
        let last = UnreadableCheckpoint::new().await;
        assert_eq!(last.heard().await, (None, 0), "it is waited for");
        last.heal();
        let (outcome, saved) = last.heard().await;
        assert!(outcome.is_some() && saved == 1, "{outcome:?}, {saved} saved");
    }

    #[tokio::test]
    async fn unreadable_checkpoint_does_not_delay_succeeded_or_cancelled_attempt() {
        let mut done = UnreadableCheckpoint::new().await;
        let succeeded = Ended { succeeded: true, ..Default::default() };
        done.report.result = Some(succeeded);
        assert_eq!(done.heard().await, (Some(Outcome::Succeeded), 0));

        let cancelled = UnreadableCheckpoint::new().await;
        assert_eq!(cancelled.heard().await, (None, 0));
        let stop = StopAttempt {
            attempt: cancelled.worker.attempt.clone(),
            cause: Cause::Cancelled,
            reason: "enough".into(),
            requeue: false,
        };
        let replicated = &cancelled.stage.ctx.replicated;
        replicated.propose(Command::StopAttempt(stop)).await.expect("it is asked to");
        let outcome = Outcome::Ended { cause: Cause::Cancelled, reason: "enough".into() };
        assert_eq!(cancelled.heard().await, (Some(outcome), 0));
    }

    #[tokio::test]
    async fn f41_checkpoint_unreadable_on_node_is_discarded_only_if_lost_from_store() {
        for is_stored in [true, false] {
            let mut env = StateFixture::new();
            let first = alone(&mut env);
            let mut nodes = Vec::new();
            let root = encode_dir(&[], &mut nodes).expect("encoded").to_string();
            save(&mut env, first.clone(), &SavedCheckpoint { root, ..saved(0, "a", 100) });
            let outcome = Outcome::Ended { cause: Cause::Error, reason: "it is gone".into() };
            env.finish(first.attempt.clone(), outcome, 0, Default::default());
            env.pass(100_000);
            let second = WorkerKey { attempt: env.place("g-1/a", &["n1"]), rank: 0 };
            let stage =
                TestPeer::start_with_state(env.state, tempfile::tempdir().expect("a folder")).await;
            if is_stored {
                store_tree(&stage.ctx);
            }
            let report = WorkerReport { lost_checkpoint: "it is rotten".into(), ..gone(&second) };
            ingest_workers(&stage.ctx.report_context(), &n1(), vec![report])
                .await
                .expect("it is heard");
            let view = stage.ctx.replicated.local_view();
            let attempt = |key| view.state.attempt(key).expect("it was placed").1;
            let saved_count = attempt(&first.attempt)
                .checkpoints
                .as_ref()
                .map(|checkpoints| checkpoints.saved.len());
            assert_eq!(saved_count, Some(usize::from(is_stored)));
            let stop = attempt(&second.attempt).stop.as_ref().expect("it can't begin");
            assert_eq!(stop.is_requeued, !is_stored, "{}", stop.reason);
        }
    }

    #[test]
    fn released_worker_is_dropped_from_earlier_orphan_list() {
        let key = |key: &str| key.to_owned();
        let listed =
            Report { orphans: vec![key("a-1/x.1:0"), key("a-1/y.1:0")], ..Report::default() };
        let gone = WorkerReport {
            key: key("a-1/x.1:0"),
            phase: Phase::Released as i32,
            ..WorkerReport::default()
        };
        let released = Report { workers: vec![gone], ..Report::default() };
        assert_eq!(merge_reports([listed, released]).orphans, ["a-1/y.1:0"]);
    }

    #[tokio::test]
    async fn f8_failed_node_health_update_is_retained_and_does_not_drop_worker_reports() {
        // Without a leader, nothing can be committed.
        let (ctx, _dir) = TestPeer::without_leader(vec![PeerId(1), PeerId(2)]).await;
        let node = "n1".parse().expect("a name");
        let worker = WorkerReport {
            project: ProjectName::default_project().to_string(),
            key: "a-1/x.1:0".to_owned(),
            phase: Phase::Running as i32,
            ..WorkerReport::default()
        };
        let health = NodeHealth { trouble: "its disk is full".into(), ..NodeHealth::default() };
        let report =
            Report { workers: vec![worker], health: Some(health.clone()), ..Report::default() };
        let refused = ingest(&ctx.report_context(), &node, report).await;
        assert_eq!(ctx.soft_state.orphans(&node).len(), 1, "the worker was not heard");
        assert_eq!(refused, Some(Report { health: Some(health), ..Report::default() }));
    }
}
