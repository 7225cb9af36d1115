//! Validates the outputs of an attempt's workers and merges them into the task's outputs.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_blobs::tree::{CountedTree, TreeError};
use runyard_blobs::{RelPath, StoreError};
use runyard_pipeline::{Collect, StageKind};
use runyard_state::State;
use runyard_state::entity::{OutputRoot, TaskResult};
use runyard_types::{Cause, Digest, Outcome, ProjectName, TaskKey, escape_invisible};

use crate::context::LeaderContext;

/// The most paths that the warning about differing copies names.
const NAMED_MAX: usize = 5;

/// The parts that workers published, with their ranks, by output name.
pub(super) type WorkerOutputs = BTreeMap<String, Vec<(usize, OutputRoot)>>;

/// The reason why outputs were not accepted.
pub(super) enum CollectOutputsError {
    /// The attempt ends with this outcome.
    EndsAttempt(Outcome),
    /// A transient store error prevents checking that the outputs are complete.
    Transient(Arc<StoreError>),
}

/// Merges the workers' parts into one tree per output, and sets them in `result`.
pub(super) fn collect_outputs(
    ctx: &impl LeaderContext,
    state: &State,
    task: &TaskKey,
    outputs_by_rank: WorkerOutputs,
    result: &mut TaskResult,
) -> Result<(), CollectOutputsError> {
    let project = &task.project;
    let mut outputs = BTreeMap::new();
    for (name, mut parts) in outputs_by_rank {
        let from = collected_from(state, task, &name);
        parts.retain(|(rank, _)| *rank == 0 || from != Collect::First);
        for (_, part) in &parts {
            check_uploaded(ctx, project, &name, part.root)?;
        }

        let sum = |field: fn(&OutputRoot) -> u64| {
            parts.iter().fold(0_u64, |sum, (_, part)| sum.saturating_add(field(part)))
        };
        let output = match parts.as_slice() {
            [] => continue,
            [(_, only_part)] => only_part.clone(),
            [(_, first), ..] if from == Collect::Merged => {
                let roots = parts.iter().map(|(rank, part)| (format!("rank-{rank}"), part.root));
                let merged = (ctx.overlay_trees(project, &Vec::from_iter(roots)))
                    .map_err(|error| store_failure(&name, "merged from all workers", error))?;
                if !merged.hidden_paths.is_empty() {
                    // No declared output can have this name.
                    let copies = format!("_{name}.copies");
                    warn_of_copies(result, &name, &copies, &merged.hidden_paths);
                    outputs.insert(copies, output_root(&merged.hidden, "files"));
                }
                output_root(&merged.union, &first.kind)
            }
            [(_, first), ..] => OutputRoot {
                root: merge_parts(ctx, project, &name, &parts)?,
                kind: first.kind.clone(),
                bytes: sum(|part| part.bytes),
                files: sum(|part| part.files),
            },
        };
        outputs.insert(name, output);
    }
    result.outputs = outputs;
    Ok(())
}

fn output_root(tree: &CountedTree<Digest>, kind: &str) -> OutputRoot {
    OutputRoot { root: tree.tree, kind: kind.to_owned(), bytes: tree.bytes, files: tree.files }
}

fn warn_of_copies(result: &mut TaskResult, output: &str, copies: &str, paths: &[RelPath]) {
    let named = paths.iter().take(NAMED_MAX).map(|path| escape_invisible(path.as_str(), 100));
    let separator = if result.warning.is_empty() { "" } else { "; " };
    result.warning += &format!(
        "{separator}the workers wrote different copies of `{}`{}: output {output} has the first \
         worker's, and {copies} the others",
        Vec::from_iter(named).join("`, `"),
        if paths.len() > NAMED_MAX { " and more" } else { "" },
    );
}

/// Returns the workers whose parts of an output count.
///
/// Others may have published one too: by writing to `$RUNYARD_RESULTS` in a stage that is not an
/// evaluation, or because an older coordinator asked them to.
fn collected_from(state: &State, task: &TaskKey, output: &str) -> Collect {
    let stage = || {
        let run = state.run(&task.project, task.run()?)?;
        run.definition_of(state.tasks.get(task)?)
    };
    stage().map_or(Collect::First, |stage| match stage.outputs.get(output) {
        Some(declared) => declared.from,
        None if stage.kind == StageKind::Evaluation => Collect::All,
        None => Collect::First,
    })
}

/// Rejects an output that the agent reported but did not fully upload to the store.
fn check_uploaded(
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
            Err(attempt_ending_error(Cause::Error, reason))
        }
        Err(error) => Err(store_failure(name, &root.short(), Arc::new(error))),
    }
}

fn merge_parts(
    ctx: &impl LeaderContext,
    project: &ProjectName,
    name: &str,
    parts: &[(usize, OutputRoot)],
) -> Result<Digest, CollectOutputsError> {
    let roots: Vec<Digest> = parts.iter().map(|(_, part)| part.root).collect();
    ctx.merge_trees(project, &roots).map_err(|error| match &*error {
        StoreError::Tree(TreeError::Clash { path, first, second }) => {
            let rank = |index: usize| parts.get(index).map_or(index, |(rank, _)| *rank);
            let reason = format!(
                "output {name}: workers {} and {} both wrote `{path}`; write it from only one worker, or \
                 use a different name on each, for example with $NODE_RANK",
                rank(*first),
                rank(*second)
            );
            attempt_ending_error(Cause::Failure, reason)
        }
        _ => store_failure(name, "merged from all workers", error),
    })
}

fn store_failure(name: &str, tree_label: &str, error: Arc<StoreError>) -> CollectOutputsError {
    if error.is_transient() {
        return CollectOutputsError::Transient(error);
    }
    attempt_ending_error(
        Cause::Error,
        format!("output {name} ({tree_label}) was rejected: {error}"),
    )
}

fn attempt_ending_error(cause: Cause, reason: String) -> CollectOutputsError {
    CollectOutputsError::EndsAttempt(Outcome::Ended { cause, reason })
}
