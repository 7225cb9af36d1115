//! Validates the outputs of an attempt's workers and merges them into the task's outputs.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::tree::TreeError;
use runyard_pipeline::{Collect, StageKind};
use runyard_state::State;
use runyard_state::entity::OutputRoot;
use runyard_types::{Cause, Digest, Outcome, ProjectName, TaskKey};

use crate::context::LeaderContext;

/// The parts that workers published, with their ranks, by output name.
pub(super) type WorkerOutputs = BTreeMap<String, Vec<(usize, OutputRoot)>>;

/// The reason why outputs were not accepted.
pub(super) enum CollectOutputsError {
    /// The attempt ends with this outcome.
    Ends(Outcome),
    /// A transient store error prevents checking that the outputs are complete.
    Later(Arc<StoreError>),
}

/// Merges the workers' parts into one tree per output.
pub(super) fn gather(
    ctx: &impl LeaderContext,
    state: &State,
    task: &TaskKey,
    left: WorkerOutputs,
) -> Result<BTreeMap<String, OutputRoot>, CollectOutputsError> {
    let project = &task.project;
    let mut outputs = BTreeMap::new();
    for (name, mut parts) in left {
        parts.retain(|(rank, _)| *rank == 0 || is_collected_from_all_workers(state, task, &name));
        for (_, part) in &parts {
            check(ctx, project, &name, part.root)?;
        }
        let sum = |of: fn(&OutputRoot) -> u64| {
            parts.iter().fold(0_u64, |sum, (_, part)| sum.saturating_add(of(part)))
        };
        let whole = match parts.as_slice() {
            [] => continue,
            [(_, only)] => only.clone(),
            [(_, first), ..] => OutputRoot {
                root: merge(ctx, project, &name, &parts)?,
                kind: first.kind.clone(),
                bytes: sum(|part| part.bytes),
                files: sum(|part| part.files),
            },
        };
        outputs.insert(name, whole);
    }
    Ok(outputs)
}

/// Returns whether an output is collected from all workers.
///
/// Otherwise only the first worker's part counts, although others may have published one too: by
/// writing to `$RUNYARD_RESULTS` in a stage that is not an evaluation, or because an older
/// coordinator asked them to.
fn is_collected_from_all_workers(state: &State, task: &TaskKey, output: &str) -> bool {
    let stage = || {
        let run = state.run(&task.project, task.run()?)?;
        run.pipeline.stage(state.tasks.get(task)?.stage.as_ref()?.as_str())
    };
    stage().is_some_and(|stage| match stage.outputs.get(output) {
        Some(declared) => declared.from == Collect::All,
        None => stage.kind == StageKind::Evaluation,
    })
}

/// Rejects an output that the agent reported but did not fully upload to the store.
fn check(
    ctx: &impl LeaderContext,
    project: &ProjectName,
    name: &str,
    root: Digest,
) -> Result<(), CollectOutputsError> {
    match ctx.has_tree(project, root) {
        Ok(true) => Ok(()),
        Ok(false) => {
            let root = root.short();
            let reason =
                format!("output {name} ({root}) is incomplete in the blob store; publish it again");
            Err(ends(Cause::Error, reason))
        }
        Err(error) => Err(refused(name, &root.short(), Arc::new(error))),
    }
}

fn merge(
    ctx: &impl LeaderContext,
    project: &ProjectName,
    name: &str,
    parts: &[(usize, OutputRoot)],
) -> Result<Digest, CollectOutputsError> {
    let roots: Vec<Digest> = parts.iter().map(|(_, part)| part.root).collect();
    ctx.merge_trees(project, &roots).map_err(|error| match &*error {
        StoreError::Tree(TreeError::Clash { path, first, second }) => {
            let rank = |at: usize| parts.get(at).map_or(at, |(rank, _)| *rank);
            let reason = format!(
                "output {name}: workers {} and {} both wrote `{path}`; write it from only one worker, or \
                 use a different name on each, for example with $NODE_RANK",
                rank(*first),
                rank(*second)
            );
            ends(Cause::Failure, reason)
        }
        _ => refused(name, "merged from all workers", error),
    })
}

fn refused(name: &str, which: &str, error: Arc<StoreError>) -> CollectOutputsError {
    match error.is_transient() {
        true => CollectOutputsError::Later(error),
        false => ends(Cause::Error, format!("output {name} ({which}) was rejected: {error}")),
    }
}

fn ends(cause: Cause, reason: String) -> CollectOutputsError {
    CollectOutputsError::Ends(Outcome::Ended { cause, reason })
}
