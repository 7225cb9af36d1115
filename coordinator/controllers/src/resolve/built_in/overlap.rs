//! Resolves the task of an `overlap:`. Its inputs may have any source, so they are resolved like those
//! of a user's stage.

use std::collections::BTreeMap;

use runyard_leader::resolve::{ResolveFailure, TaskReadiness, task_readiness};
use runyard_pipeline::OverlapCheck;
use runyard_state::Resolution;
use runyard_state::entity::ResolvedInput;
use runyard_types::{Digest, encode};

use crate::context::ControllerContext;
use crate::resolve::WaitingTask;
use crate::resolve::mounts::{self, FingerprintStatus, MountPolicy};
use crate::resolve::previous_inputs::CacheKeyHistory;

/// Increment this when a change to the comparison affects its results.
const KEY_VERSION: u32 = 1;

/// Returns the task's resolution, or `None` while an agent lists a mount.
pub(super) fn resolve(
    ctx: &ControllerContext,
    history: &mut CacheKeyHistory,
    mount_policy: MountPolicy,
    (state, run, stage, task): WaitingTask<'_>,
    check: &OverlapCheck,
) -> Result<Option<Resolution>, ResolveFailure> {
    let mut inputs = match task_readiness(state, run, stage, task)? {
        TaskReadiness::Resolved(resolution) => return Ok(Some(resolution)),
        TaskReadiness::Runs(inputs) => inputs,
    };

    let verified_fingerprints = mounts::fingerprints(&inputs);
    let status = mount_policy.fill_fingerprints(ctx, history, state, task, &mut inputs);
    mounts::check_still_as_verified(&verified_fingerprints, &inputs)?;
    let (key, reason) = match status {
        FingerprintStatus::InProgress => return Ok(None),
        FingerprintStatus::Unknown(reason) => (None, reason),
        _ if run.no_cache => {
            (Some(cache_key(check, &inputs)), "the cache is disabled for this run".to_owned())
        }
        FingerprintStatus::Known | FingerprintStatus::Assumed(_) => {
            let key = cache_key(check, &inputs);
            if let Some(cached) = runyard_stage_cache::find(&ctx.store, &run.project, &key) {
                let reason = format!("the data is unchanged since {}", cached.attempt);
                let result = cached.result;
                return Ok(Some(Resolution::Restore { content_key: key, inputs, result, reason }));
            }
            (Some(key), "this data has not passed this comparison before".to_owned())
        }
    };

    Ok(Some(Resolution::Queue { content_key: key, inputs, env: BTreeMap::new(), reason }))
}

/// Covers the content and the settings but no names, so that all pipelines of a project share results.
fn cache_key(check: &OverlapCheck, inputs: &[ResolvedInput]) -> Digest {
    let contents = inputs.iter().map(|input| (&input.name, &input.source, &input.workspace_path));
    let selections = check.sides().map(|(_, side)| (&side.input.include, &side.files));
    let settings = (&check.columns, check.max, check.matching);
    Digest::of(&encode(&("overlap", KEY_VERSION, Vec::from_iter(contents), selections, settings)))
}
