//! Resolves the tasks of the built-in stages that prepare inputs, so that the same files are fetched
//! only once in a project.
//!
//! To *pin* a source is to record which content it has now. A *plan* is the dry run of `runyard
//! plan`.

mod overlap;
mod previous_fetch;

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_leader::preparation::{
    PreparationReadiness, PreparationWork, StageOutlooks, add_drift_references, listed_bytes,
    preparation_readiness, reason_not_to_run, task_with_same_fetch,
};
use runyard_leader::resolve::ResolveFailure;
use runyard_leader::scheduling::input_space::largest_disk;
use runyard_pipeline::{IncludeFilter, Input, Preparation, PreparationStep};
use runyard_state::Resolution;
use runyard_state::entity::{TaskResult, TaskState};
use runyard_types::{ByteSize, Cause, Digest, ProjectName, RunName};

use self::previous_fetch::FetchSeries;
use super::WaitingTask;
use super::mounts::{FingerprintStatus, MountPolicy};
use super::previous_inputs::CacheKeyHistory;
use crate::context::ControllerContext;

/// What one pass of the controller knows about built-in stages.
#[derive(Debug, Default)]
pub(super) struct BuiltInResolver {
    /// For each run, which of its stages will run if no further stage fails.
    outlooks: BTreeMap<(ProjectName, RunName), StageOutlooks>,
    /// The keys of the fetches that this pass has queued, which are not in the state yet.
    fetches: BTreeSet<(ProjectName, Digest)>,
}

impl BuiltInResolver {
    /// Returns the task's resolution, or `None` if it must wait. A plan assumes that no source has
    /// changed since it was last pinned or verified.
    pub(super) fn resolve(
        &mut self,
        ctx: &ControllerContext,
        history: &mut CacheKeyHistory,
        mount_policy: MountPolicy,
        (state, run, stage, task): WaitingTask<'_>,
        preparation: &Preparation,
    ) -> Result<Option<Resolution>, ResolveFailure> {
        let outlooks = self.outlooks.entry((run.project.clone(), run.name.clone()));
        let outlooks = outlooks.or_insert_with(|| StageOutlooks::for_run(state, run));
        if let Some(check) = &preparation.overlap {
            return match reason_not_to_run(state, run, (stage, preparation), outlooks)? {
                Some(PreparationReadiness::Resolved(resolution)) => Ok(Some(resolution)),
                Some(_) => Ok(None),
                None => {
                    overlap::resolve(ctx, history, mount_policy, (state, run, stage, task), check)
                }
            };
        }

        let mut work = match preparation_readiness(state, run, (stage, preparation), outlooks)? {
            PreparationReadiness::Resolved(resolution) => return Ok(Some(resolution)),
            PreparationReadiness::Undecided => return Ok(None),
            PreparationReadiness::Runs(work) => work,
        };
        add_drift_references((state, run), &preparation.input, &mut work, |root| {
            has_selected_files(&ctx.store, &run.project, root, &preparation.input)
        })?;
        // `key` is the cache key, and `recorded` the result in the run that this one reproduces.
        let PreparationWork { mut inputs, env, key, uses_cache, recorded, series_key } = work;

        let step = preparation.step;
        let is_plan = mount_policy == MountPolicy::AssumeUnchanged;
        let asks_source = matches!(step, PreparationStep::Pin | PreparationStep::Verify);
        let is_stored = |result: &TaskResult| {
            let mut outputs = result.outputs.values();
            outputs.all(|output| ctx.store.has_tree(&run.project, output.root).unwrap_or(false))
        };

        // Pinning again would silently reproduce the run with other data.
        if step == PreparationStep::Pin && recorded.as_ref().is_some_and(|pin| !is_stored(pin)) {
            let reason = format!(
                "the recorded pin of {} is no longer in the store; `runyard storage check` shows what is missing",
                preparation.input.source
            );
            return Err((Cause::Failure, reason));
        }

        let mut restorable = recorded
            .filter(is_stored)
            .map(|result| (result, "as recorded in the run that is reproduced".to_owned()));
        if restorable.is_none() && (uses_cache || is_plan && asks_source) {
            let cached = runyard_stage_cache::find(&ctx.store, &run.project, &key);
            restorable = cached.filter(|cached| is_reusable(step, &cached.result)).map(|cached| {
                let assumed = if asks_source && (!uses_cache || preparation.reuses_result) {
                    "assumed to be "
                } else {
                    ""
                };
                (cached.result, format!("the data is {assumed}unchanged since {}", cached.attempt))
            });
        }

        if restorable.is_none() && step == PreparationStep::Fetch && !is_plan {
            match task_with_same_fetch(state, task, key) {
                Some(fetch) if fetch.state != TaskState::Succeeded => return Ok(None),
                Some(fetch) if is_stored(&fetch.result) => {
                    let reason = format!("{} has fetched the same data", fetch.key);
                    restorable = Some((TaskResult::clone(&fetch.result), reason));
                }
                _ if run.policy.is_fork() || self.fetches.insert((run.project.clone(), key)) => {}
                _ => return Ok(None),
            }
        }
        if let Some((result, reason)) = restorable {
            return Ok(Some(Resolution::Restore { content_key: key, inputs, result, reason }));
        }

        if step == PreparationStep::Fetch
            && let Some(size) = listed_bytes(state, run, stage, &preparation.input).map(ByteSize)
            && let Some(disk) = largest_disk(&ctx.soft_state, state).filter(|disk| *disk < size)
        {
            let reason = format!(
                "{} has {size} and fits no node, because the largest disk has {disk}; stream it from \
                 a bucket or the Hub (`fetch: false`), or take fewer files (`include:`)",
                preparation.input.source
            );
            return Err((Cause::Failure, reason));
        }

        // The fingerprint tells the stages that use a mount whether it is still what was verified.
        if step == PreparationStep::Verify
            && mount_policy.fill_fingerprints(ctx, history, state, task, &mut inputs)
                == FingerprintStatus::InProgress
        {
            return Ok(None);
        }

        if let Some(series_key) = series_key.filter(|_| !is_plan) {
            let series = FetchSeries { store: &ctx.store, project: &run.project, key: series_key };
            series.add_previous_fetch(&preparation.input.source, key, &mut inputs);
        }

        let reason = match step {
            PreparationStep::Pin => "each run pins its remote inputs",
            PreparationStep::Verify => "each run verifies data that is versioned in place",
            PreparationStep::Fetch => "the cluster has no copy of this data",
            PreparationStep::Check | PreparationStep::Select if run.no_cache => {
                "the cache is disabled for this run"
            }
            PreparationStep::Select => "these rows have not been selected from this version before",
            PreparationStep::Check | PreparationStep::Overlap => {
                "this data has not passed these checks before"
            }
        };
        let reason = match preparation.input.rows {
            Some(selector) => format!("{reason} ({selector})"),
            None => reason.to_owned(),
        };
        Ok(Some(Resolution::Queue { content_key: Some(key), inputs, env, reason }))
    }
}

/// Returns whether a cached result may be restored. That of a check must come from an agent that reads
/// all data files, which the key of a stored result does not show.
fn is_reusable(step: PreparationStep, result: &TaskResult) -> bool {
    step != PreparationStep::Check || result.values.contains_key(Preparation::CHECKED_VALUE)
}

/// Returns whether the tree `root` is complete, and has a file that `input` includes.
fn has_selected_files(
    store: &BlobStore,
    project: &ProjectName,
    root: Digest,
    input: &Input,
) -> bool {
    let Ok(filter) = IncludeFilter::new(&input.include) else { return false };
    store.has_tree(project, root).unwrap_or(false)
        && (input.include.is_empty()
            || store
                .listing(project, root)
                .is_ok_and(|tree| tree.files.iter().any(|file| filter.matches(file.path.as_str()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_of_a_released_agent_is_not_restored() {
        let mut result = TaskResult::default();
        assert!(is_reusable(PreparationStep::Fetch, &result));
        assert!(!is_reusable(PreparationStep::Check, &result));

        result.values.insert(Preparation::CHECKED_VALUE.into(), "1 check passed".into());
        assert!(is_reusable(PreparationStep::Check, &result));
    }
}
