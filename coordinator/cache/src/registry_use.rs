//! Decides whether what a task did with the model registry, through MLflow, lets a run restore its result.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::FutureExt as _;
use runyard_leader::cache_trust::RunTrust;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_mlflow::describe_changed_read;
use runyard_state::entity::{Model, ModelVersion, RegistryUse, Role, Run};
use runyard_state::{REGISTRY_READS_MAX, State};
use runyard_tracking::{TrackingError, TrackingSnapshot, TrackingStore};
use runyard_transport::task;
use runyard_types::{AttemptKey, ProjectName};

use crate::{REGISTRY_USE_VERSION, StageCacheEntry};

/// How long a controller waits for the project's tracking data to be loaded.
const LOAD_WAIT: Duration = Duration::from_millis(200);
/// How long a plan does.
const PLAN_LOAD_WAIT: Duration = Duration::from_secs(5);
/// The pause before the controllers try again after a failed load.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether a cached result may be restored.
#[derive(Debug, PartialEq, Eq)]
pub enum RegistryVerdict {
    Restore,
    /// The task must run, for this reason.
    Run(String),
    /// The tracking data is being loaded. The controllers are woken afterwards.
    Later,
}

/// What is needed to compare a cached result with the registry.
#[derive(Debug)]
pub struct RegistryCheck<'a> {
    pub tracking: &'a TrackingStore,
    pub soft_state: &'a Arc<LeaderSoftState>,
    pub is_plan: bool,
}

impl RegistryCheck<'_> {
    /// Decides on `entry` for a task of `run`. May block briefly. `mentions_registry` searches the
    /// stage's text, for an entry that has no complete record.
    pub fn verdict(
        &self,
        state: &State,
        run: &Run,
        sibling_seed: Option<u32>,
        entry: &StageCacheEntry,
        mentions_registry: &dyn Fn() -> bool,
    ) -> RegistryVerdict {
        let unused = RegistryUse::default();
        let registry_use = entry.result.registry_use().unwrap_or(&unused);
        let makes_drafts = run.policy.no_promote.is_some() || sibling_seed.is_some();
        let problem = reason_to_run(state, run, makes_drafts, registry_use)
            .or_else(|| reason_to_distrust_old_entry(state, run, entry, mentions_registry));
        if let Some(problem) = problem {
            return RegistryVerdict::Run(format!(
                "its cached result is from {}, {problem}",
                entry.attempt
            ));
        }

        if registry_use.reads.is_empty() {
            return RegistryVerdict::Restore;
        }

        let snapshot = match self.snapshot(&run.project) {
            Some(Ok(snapshot)) => snapshot,
            Some(Err(error @ TrackingError::Internal(_))) => {
                return RegistryVerdict::Run(error.to_string());
            }
            _ if self.is_plan => {
                return RegistryVerdict::Run(
                    "restored if the model registry is unchanged".to_owned(),
                );
            }
            _ => return RegistryVerdict::Later,
        };
        let Ok(AttemptKey { task: producer, .. }) = AttemptKey::parse(&run.project, &entry.attempt)
        else {
            return RegistryVerdict::Run("its cached result names no attempt".to_owned());
        };

        match describe_changed_read(state, snapshot, run, sibling_seed, &producer, registry_use) {
            Some(change) => RegistryVerdict::Run(format!("changed: {change}")),
            None => RegistryVerdict::Restore,
        }
    }

    /// Returns the project's tracking data, or `None` if loading it takes longer than the caller may wait.
    fn snapshot(&self, project: &ProjectName) -> Option<Result<TrackingSnapshot, TrackingError>> {
        let tracking = self.tracking.project(project);
        if let Some(loaded) = tracking.snapshot().now_or_never() {
            return Some(loaded);
        }

        let (sender, receiver) = mpsc::channel();
        let soft_state = Arc::clone(self.soft_state);
        drop(task::spawn("cache-registry-load", async move {
            let loaded = tracking.snapshot().await;
            let has_failed = loaded.is_err();
            drop(sender.send(loaded));
            if has_failed {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            soft_state.wake_controllers();
        }));
        receiver.recv_timeout(if self.is_plan { PLAN_LOAD_WAIT } else { LOAD_WAIT }).ok()
    }
}

/// Describes why the task must run for `run` whatever the registry holds.
fn reason_to_run(
    state: &State,
    run: &Run,
    makes_drafts: bool,
    registry_use: &RegistryUse,
) -> Option<String> {
    if registry_use.has_more_reads {
        return Some(format!(
            "which read more from the model registry than is recorded ({REGISTRY_READS_MAX} lookups)"
        ));
    }
    if !registry_use.drafts.is_empty() && !makes_drafts {
        return Some("whose run could not change the model registry as it asked to".to_owned());
    }
    let removed = registry_use.registered.iter().find(|(name, number)| {
        state.model(&run.project, name).is_some_and(|model| model.removed.contains_key(number))
    });
    if let Some((name, number)) = removed {
        return Some(format!("whose version {name}@{number} has been removed"));
    }
    let may_move_aliases = || state.check_may_change_registry(run, Role::Operator).is_ok();
    if registry_use.was_pinned && may_move_aliases() {
        return Some("whose move of an alias a pin held back".to_owned());
    }
    (registry_use.was_refused && may_move_aliases())
        .then(|| "whose run lacked the role to move an alias".to_owned())
}

/// Describes why the task must run if `entry` records neither all reads nor refused changes.
fn reason_to_distrust_old_entry(
    state: &State,
    run: &Run,
    entry: &StageCacheEntry,
    mentions_registry: &dyn Fn() -> bool,
) -> Option<String> {
    if entry.version >= REGISTRY_USE_VERSION
        || runyard_leader::stored_pipelines::predates_mlflow(&run.pipeline)
    {
        return None;
    }

    if entry.trust == RunTrust::Unreviewed
        && run.policy.no_promote.is_none()
        && (state.tracking_roots.contains_key(&run.project) || mentions_registry())
    {
        return Some("whose run could not register a model or move an alias".to_owned());
    }

    let model = model_changed_since(state, &run.project, entry).filter(|_| mentions_registry())?;
    Some(format!(
        "which may have read the model registry without a record, and {} has changed since",
        model.name
    ))
}

/// Returns a model that has got a version or an alias move since `entry` was made, apart from the
/// versions of the entry's own task.
fn model_changed_since<'a>(
    state: &'a State,
    project: &ProjectName,
    entry: &StageCacheEntry,
) -> Option<&'a Model> {
    let producer = AttemptKey::parse(project, &entry.attempt).ok();
    // The attempt may have read at its start. An archived attempt's start is not in the state.
    let attempt = producer.as_ref().and_then(|key| state.attempt(key));
    let since_ms = attempt.map_or(entry.at_ms, |(_, attempt)| attempt.placed_at.0.min(entry.at_ms));

    let producer = producer.map(|attempt| attempt.task);
    let is_foreign = |version: &ModelVersion| {
        version.task != producer && entry.result.trees().all(|tree| tree.root != version.root)
    };
    let models = state.models.values().map(|model| &**model);
    models.filter(|model| model.project == *project).find(|model| {
        let added = model.versions.iter().filter(|version| version.created_at.0 > since_ms);
        let moves = model.aliases.values().filter_map(|alias| alias.moves.last());
        let moves = moves.filter(|last_move| last_move.at.0 > since_ms);
        added.chain(moves.filter_map(|last_move| model.version(last_move.version))).any(&is_foreign)
    })
}
