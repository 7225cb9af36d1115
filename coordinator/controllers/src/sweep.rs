//! The sweep controller: proposes the steps that [`advance_sweep`] decides, and gives it the archive
//! and the cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_blobs::store::unless_unavailable;
use runyard_history::context::HistoryContext;
use runyard_history::lookup::{load_archived, load_run_without_waiting};
use runyard_leader::requeue::Requeue;
use runyard_leader::sweep::{
    KeyWithFiles, RememberedTrial, SweepStore, advance_sweep, earlier_sweep, trials_to_remember,
};
use runyard_pipeline::{Pipeline, Stage, StartWith};
use runyard_proto::v1::CodeFile;
use runyard_replication::{ProposalError, StateView};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_stage_cache::result_key;
use runyard_state::entity::{Run, Task};
use runyard_state::{Command, State, SweepStep};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;
use runyard_types::{
    Digest, ProjectName, RunName, StageName, TaskReads, TimestampMs, decode, encode,
};
use tonic::{Code, Status};

use crate::context::ControllerContext;
use crate::task_code::{CodeComparisons, TaskCode};

/// How often a running sweep is checked without a change, for its budget and for early stopping.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let sweeps: Vec<Arc<Task>> = view.state.running_sweeps().cloned().collect();
    if sweeps.is_empty() {
        return Ok(Requeue::Idle);
    }

    let steps = sweeps.into_iter().map(|task| advance(&ctx, &view, task));
    futures::future::join_all(steps).await.into_iter().collect::<Result<(), Status>>()?;
    Ok(Requeue::After(POLL_INTERVAL))
}

async fn advance(
    ctx: &ControllerContext,
    view: &Arc<StateView>,
    task: Arc<Task>,
) -> Result<(), Status> {
    let mut store = ProjectSweepStore::new(&ctx.store, &task.key.project);
    // A sweep has no `origin` until the leader has looked up what it starts from.
    if task.sweep().is_some_and(|sweep| sweep.origin.is_none())
        && let Some((run, _)) = view.state.run_and_tune_of(&task)
        && let Some(stage) = run.definition_of(&task)
    {
        store.load_earlier_runs(&ctx.history_context(), &view.state, stage).await;
    }

    let (soft_state, view) = (Arc::clone(&ctx.soft_state), Arc::clone(view));
    let decide = move || {
        let advance =
            || advance_sweep(&soft_state, &view.state, &task, TimestampMs(wall_ms()), &store);
        let command = unless_unavailable(advance)??;
        // Store the trials first, so that a run that follows this one finds them.
        if matches!(&command, Command::AdvanceSweep(update) if matches!(update.step, SweepStep::Succeed { .. }))
        {
            store.remember(&view.state, &task);
        }
        Some(command)
    };

    let blobs = Arc::clone(&ctx.store);
    let decided = blocking(move || blobs.without_waiting(decide)).await;
    let Some(command) = decided.map_err(grpc_status::task_failed("advance the sweep"))? else {
        return Ok(());
    };

    match ctx.replicated.propose(command).await {
        Ok(_) => Ok(()),
        // The decision was stale.
        Err(ProposalError::Refused(refusal)) => {
            tracing::debug!(%refusal, "sweep step rejected");
            Ok(())
        }
        Err(error) => Err(proposal_status(error)),
    }
}

/// Checks that the earlier sweeps in the pipeline's `start-with` entries exist and have the right
/// metric, so that a run does not learn this only after its first stages.
pub async fn check_earlier_sweeps(
    ctx: &HistoryContext,
    project: &ProjectName,
    pipeline: &Pipeline,
) -> Result<(), Status> {
    for stage in &pipeline.stages {
        for (run, stage_name) in earlier_runs(stage) {
            let view = load_archived(ctx, project.as_str(), &run.to_string()).await?.local_view();
            earlier_sweep(&view.state, project, stage, (run, stage_name)).map_err(|reason| {
                Status::failed_precondition(format!("stage {}: {reason}", stage.name))
            })?;
        }
    }
    Ok(())
}

fn earlier_runs(stage: &Stage) -> Vec<(&RunName, Option<&StageName>)> {
    let entries = stage.tune.iter().flat_map(|tune| &tune.start_with);
    let runs = entries.filter_map(|entry| match entry {
        StartWith::Sweep { run, stage } => Some((run, stage.as_ref())),
        StartWith::Point(_) => None,
    });
    runs.collect()
}

/// A project's archive and cache, as its sweeps read them.
#[derive(Debug)]
pub struct ProjectSweepStore {
    store: Arc<BlobStore>,
    project: ProjectName,
    archived: BTreeMap<RunName, Result<Arc<StateView>, String>>,
    /// For a plan, the files of a code snapshot that may not be stored.
    listing: Option<Vec<CodeFile>>,
}

impl ProjectSweepStore {
    fn new(store: &Arc<BlobStore>, project: &ProjectName) -> Self {
        let (store, project) = (Arc::clone(store), project.clone());
        Self { store, project, archived: BTreeMap::new(), listing: None }
    }

    pub fn for_plan(store: &Arc<BlobStore>, project: &ProjectName, files: &[CodeFile]) -> Self {
        Self { listing: Some(files.to_vec()), ..Self::new(store, project) }
    }

    /// Loads the archived runs that the stage starts with. One that is unavailable for the moment
    /// is left out.
    async fn load_earlier_runs(&mut self, ctx: &HistoryContext, state: &State, stage: &Stage) {
        for (run, _) in earlier_runs(stage) {
            if !state.is_archived(&self.project, run) {
                continue;
            }

            let loaded = match load_run_without_waiting(ctx, &self.project, run).await {
                Ok(replicated) => Ok(replicated.local_view()),
                Err(error) if matches!(error.code(), Code::NotFound | Code::DataLoss) => {
                    Err(error.message().to_owned())
                }
                Err(error) if error.code() == Code::Unavailable => continue,
                Err(error) => {
                    tracing::warn!(%run, %error, "failed to load an earlier sweep; will retry");
                    continue;
                }
            };
            self.archived.insert(run.clone(), loaded);
        }
    }

    /// Caches a sweep's trials, unless the cache has a longer list that starts with the same points.
    fn remember(&self, state: &State, task: &Task) {
        let Some((key, mut trials)) = trials_to_remember(state, task) else { return };
        let reads = reads_of_trials(state, task);
        // A stop is repeated without a lookup, which alone would notice new data on the host.
        if reads.as_ref().is_some_and(|reads| !reads.host.is_empty()) {
            trials.iter_mut().for_each(|trial| trial.stopped = None);
        }
        let stored_trials = self.remembered(&key);
        let is_prefix =
            trials.iter().zip(&stored_trials).all(|(trial, stored)| trial.point == stored.point);
        if is_prefix && trials.len() < stored_trials.len() {
            return;
        }

        // A failure only makes the next identical sweep sample new points.
        let _ = self.store.put_stage_cache_entry(&self.project, &reads_key(key), &encode(&reads));
        let compressed =
            zstd::encode_all(encode(&trials).as_slice(), zstd::DEFAULT_COMPRESSION_LEVEL);
        if let Ok(Err(error)) =
            compressed.map(|bytes| self.store.put_stage_cache_entry(&self.project, &key, &bytes))
        {
            tracing::warn!(sweep = %task.key, %error, "failed to cache the sweep's trials");
        }
    }

    /// Returns the [reads](reads_of_trials) of the sweep with this cache key, if it has succeeded.
    fn reads_of(&self, key: Digest) -> Option<Option<TaskReads>> {
        let bytes = self.store.get_stage_cache_entry(&self.project, &reads_key(key))?;
        decode("a sweep's reads", &bytes).ok()
    }
}

/// Returns what the trials of the sweep `task` have read, if any of them has a record.
fn reads_of_trials(state: &State, task: &Task) -> Option<TaskReads> {
    let tasks = state.stage_tasks(&task.key.project, task.key.run()?, task.stage.as_ref()?);
    let trials = tasks.filter(|it| it.trial().is_some());
    trials.filter_map(|it| it.result.reads.as_deref().cloned()).reduce(TaskReads::merged)
}

fn reads_key(key: Digest) -> Digest {
    Digest::of(&encode(&("reads of a sweep", key)))
}

impl SweepStore for ProjectSweepStore {
    fn archived(&self, run: &RunName) -> Option<Result<&State, String>> {
        Some(match self.archived.get(run)? {
            Ok(view) => Ok(&view.state),
            Err(reason) => Err(reason.clone()),
        })
    }

    fn cache_key(
        &self,
        run: &Run,
        stage: &Stage,
        server_values: &[String],
        key_with: KeyWithFiles<'_>,
    ) -> Option<Digest> {
        let planned = self.listing.as_deref();
        let code = TaskCode { store: &self.store, run, stage, task: None, planned };
        let settings = key_with(&code.fixed_files(server_values, Default::default).ok()?);
        let mut comparisons = CodeComparisons::default();
        let valid = code.candidates(settings).into_iter().find(|roots| {
            self.reads_of(result_key(settings, *roots)).is_some_and(|reads| {
                comparisons.since(*roots, code).is_some_and(|it| it.keep_result(reads.as_ref()))
            })
        });

        if valid.is_none() {
            let old_key = key_with(&code.old_key_files(server_values).ok()?);
            if !self.remembered(&old_key).is_empty() {
                return Some(old_key);
            }
        }
        let roots = valid.unwrap_or_else(|| code.roots());
        code.record(settings, roots);
        Some(result_key(settings, roots))
    }

    fn remembered(&self, key: &Digest) -> Vec<RememberedTrial> {
        // A new leader may not have all entries yet.
        let compressed = self
            .store
            .check_caught_up()
            .ok()
            .and(self.store.get_stage_cache_entry(&self.project, key));
        let bytes = compressed.and_then(|compressed| zstd::decode_all(&compressed[..]).ok());
        bytes.and_then(|bytes| decode("a sweep's trials", &bytes).ok()).unwrap_or_default()
    }
}
