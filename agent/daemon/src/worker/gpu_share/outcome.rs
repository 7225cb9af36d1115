//! How the memory use on a shared device changes a worker's result.

use runyard_proto::agent::GpuShare;
use runyard_types::{Cause, GpuMilli, Outcome};

use crate::state_dir::AgentPaths;
use crate::worker::{WorkerHandle, directory};

const MIB: u64 = 1 << 20;
/// A worker that fails within this time of being left less than its share may have run out of
/// memory for that reason.
const CROWDED_WITHIN_MS: u64 = 10_000;

/// Describes a worker's excess use of GPU `index`, with the remedy.
pub(super) fn over_share_message(used: u64, share: &GpuShare, index: u32) -> String {
    format!(
        "out of GPU memory: used {} MiB of GPU {index}, and its share of {} is {} MiB; request a larger \
         share with `resources: gpu:`, or keep the stage below $RUNYARD_GPU_MEMORY_BYTES",
        used.div_ceil(MIB),
        GpuMilli(share.thousandths.into()),
        share.memory_bytes / MIB
    )
}

/// Adjusts the outcome of a worker that ended at `ended_ms` without being asked to by the cluster.
pub(in crate::worker) fn adjust_outcome(
    outcome: Outcome,
    paths: &AgentPaths,
    job: &WorkerHandle,
    ended_ms: u64,
) -> Outcome {
    if job.spec().gpu_share.is_none() {
        return outcome;
    }
    let crowded_at_ms = job.with_gpu_share(|share| share.crowded_at_ms);
    let was_crowded = crowded_at_ms.is_some_and(|at| at + CROWDED_WITHIN_MS >= ended_ms);
    adjusted(outcome, directory::load_over_share_reason(&job.folder(paths)), was_crowded)
}

fn adjusted(outcome: Outcome, over_share: Option<String>, was_crowded: bool) -> Outcome {
    match (outcome, over_share) {
        (Outcome::Ended { .. }, Some(reason)) => Outcome::Ended { cause: Cause::Failure, reason },
        (Outcome::Ended { cause: Cause::Failure, reason }, None) if was_crowded => Outcome::Ended {
            cause: Cause::Error,
            reason: format!(
                "other processes on its GPU left it less memory than its share (the stage ended with: {reason})"
            ),
        },
        (outcome, _) => outcome,
    }
}

/// Returns a warning if the worker's memory share could not be checked.
pub(in crate::worker) fn unchecked_warning(job: &WorkerHandle) -> Option<String> {
    job.with_gpu_share(|share| share.was_unchecked).then(|| {
        "GPU memory shares were not enforced, because the node could not attribute device memory to processes".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_over_its_share_fails_and_its_crowded_neighbour_is_excused() {
        let ended = |cause, reason: &str| Outcome::Ended { cause, reason: reason.into() };
        let (stopped, failed) =
            (ended(Cause::Error, "stopped"), ended(Cause::Failure, "exit status 1"));
        assert_eq!(adjusted(stopped, Some("over".into()), true), ended(Cause::Failure, "over"));
        assert_eq!(adjusted(failed.clone(), None, false), failed);
        assert!(matches!(adjusted(failed, None, true), Outcome::Ended { cause: Cause::Error, .. }));
        assert_eq!(adjusted(Outcome::Succeeded, Some("over".into()), true), Outcome::Succeeded);
    }
}
