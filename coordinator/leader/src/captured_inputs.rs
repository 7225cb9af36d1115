//! Keeps captured traffic away from forks, and out of the caches of nodes.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use runyard_pipeline::{Source, Stage};
use runyard_state::State;
use runyard_state::entity::{Ancestor, ResolvedInput, ResolvedSource, Run, Task};
use runyard_types::{Cause, DatasetName, Parent, ProjectName};

/// Returns the project's captured datasets, and those of which any version was made from one of them.
/// All versions of those count, because `datasets add --append` carries files over without a record.
pub(crate) fn datasets_with_traffic<'a>(
    state: &'a State,
    project: &ProjectName,
) -> BTreeSet<&'a DatasetName> {
    let captured = state.captures.keys().filter(|(owner, _)| owner == project);
    let mut found: BTreeSet<&DatasetName> = captured.map(|(_, name)| name).collect();

    let mut known_count = 0;
    while found.len() > known_count {
        known_count = found.len();
        for dataset in state.datasets.values().filter(|dataset| dataset.project == *project) {
            let mut ancestors = dataset.versions.iter().flat_map(|version| &version.made_from);
            if ancestors.any(|ancestor| dataset_of(ancestor).is_some_and(|it| found.contains(it))) {
                found.insert(&dataset.name);
            }
        }
    }
    found
}

fn dataset_of(data: &Ancestor) -> Option<&DatasetName> {
    match data {
        Ancestor::Dataset { name, .. } => Some(name),
        Ancestor::Selection(selection) => Some(&selection.dataset),
        Ancestor::Model { .. }
        | Ancestor::Remote { .. }
        | Ancestor::File { .. }
        | Ancestor::Reused { .. }
        | Ancestor::Checkpoint { .. } => None,
    }
}

/// Returns whether `data` has captured traffic, and `run` may not read it because it is a fork's.
pub(crate) fn is_withheld(state: &State, run: &Run, data: &Ancestor) -> bool {
    run.policy.is_fork()
        && dataset_of(data)
            .is_some_and(|it| datasets_with_traffic(state, &run.project).contains(it))
}

/// Checks that a stage of a fork's run has no input with captured traffic. It precedes the lookup in the
/// stage cache, so that no result that was made from such an input is restored either.
pub(crate) fn check_fork_inputs(
    state: &State,
    run: &Run,
    stage: &Stage,
) -> Result<(), (Cause, String)> {
    if !run.policy.is_fork() {
        return Ok(());
    }

    let withheld = datasets_with_traffic(state, &run.project);
    let prepared = stage.preparation.iter().map(|preparation| &preparation.input);
    for input in stage.inputs.values().chain(prepared) {
        if let Source::Dataset(dataset) = &input.source
            && withheld.contains(&dataset.name)
        {
            let reason = format!(
                "dataset `{}` has captured traffic or was made from it, and a fork's run may not read \
                 that; push the commit to a branch of this repository to run it",
                dataset.name
            );
            return Err((Cause::Failure, reason));
        }
    }
    Ok(())
}

/// Returns the trees among the inputs of a task or a replica that are captured rows. A node must not
/// cache them, because it may be unreachable when they expire.
pub(crate) fn captured_roots(state: &State, task: &Task) -> Vec<String> {
    let project = &task.key.project;
    let captured_root = |input: &ResolvedInput| match input.source {
        ResolvedSource::Tree(root) if state.is_captured_source(project, &input.declared_source) => {
            Some(root.to_string())
        }
        _ => None,
    };

    match &task.key.parent {
        Parent::Stage { .. } => {
            let mut roots = Vec::from_iter(task.inputs.iter().filter_map(captured_root));
            let shard = task.shard.as_ref().filter(|_| !roots.is_empty());
            roots.extend(shard.map(ToString::to_string));
            roots
        }
        Parent::Revision { deployment, revision } => {
            let revision =
                state.deployment(project, deployment).and_then(|it| it.revision(*revision));
            let inputs = revision.into_iter().flat_map(|revision| &revision.spec.inputs);
            inputs.filter_map(|input| captured_root(&input.resolved)).collect()
        }
    }
}
