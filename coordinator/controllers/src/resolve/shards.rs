//! Splits the input of a stage with `for-each` into one stored tree for each shard.

use std::collections::BTreeSet;

use runyard_blobs::BlobStore;
use runyard_blobs::tree::{self, BuiltTree};
use runyard_leader::resolve::ResolveFailure;
use runyard_leader::stage_spec::{chosen_input, include_patterns};
use runyard_pipeline::{
    ExampleLayout, IncludeFilter, Input, RUN_TASKS_MAX, STAGE_TASKS_MAX, Source, Stage,
};
use runyard_state::Resolution;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run};
use runyard_tables::{Splits, is_hidden_or_auxiliary};
use runyard_types::Cause;

use super::built_trees::store_failure;

const FEWER_SHARDS: &str = "select fewer with `include`, or group them into folders";

/// Returns the resolution that gives each shard of the input `name` a task.
pub(super) fn expand(
    store: &BlobStore,
    run: &Run,
    stage: &Stage,
    name: &str,
    inputs: Vec<ResolvedInput>,
) -> Result<Resolution, ResolveFailure> {
    let failure = |reason: &str| (Cause::Failure, format!("`for-each: {name}`: {reason}"));
    let input = inputs.into_iter().find(|it| it.name == name);
    let Some(input @ ResolvedInput { source: ResolvedSource::Tree(root), .. }) = input else {
        return Err(failure(
            "its version is in place on a share; add `include: \"*\"` to get a copy",
        ));
    };

    let mut listing = store.listing(&run.project, root).map_err(|it| store_failure(name, &it))?;
    let include = include_patterns(stage, name);
    let filter = IncludeFilter::new(include).map_err(|reason| failure(&reason))?;
    listing.retain_files(|path| include.is_empty() || filter.matches(path));
    // A shard's worker cannot check this, because it sees only its own day. A fetch has checked it.
    let chosen = chosen_input(stage, name)
        .filter(|it| !it.optional && !matches!(it.source, Source::Remote(_)));
    if let Some(Input { chosen_patterns, .. }) = chosen {
        let filter = IncludeFilter::new(chosen_patterns).map_err(|reason| failure(&reason))?;
        let mut data = listing.files.iter().filter(|it| !is_hidden_or_auxiliary(it.path.as_str()));
        if !data.any(|file| file.size > 0 && filter.matches(file.path.as_str())) {
            let patterns = chosen_patterns.join("`, `");
            return Err(failure(&format!(
                "it has no data in `{patterns}`; {}",
                Input::NO_DATA_REMEDY
            )));
        }
    }
    let names = shard_names(listing.files.iter().map(|file| file.path.as_str()));
    let mut trees = tree::split(&listing).map_err(|error| failure(&error.to_string()))?;
    trees.retain(|name, _| names.contains(name.as_str()));
    // The shards are one test, and no task sees the names of the others.
    let reads_tables =
        stage.examples.as_ref().is_some_and(|it| matches!(it.layout, ExampleLayout::Rows(_)));
    if reads_tables && Splits::of_tables(&Vec::from_iter(names)).is_some() {
        return Err(failure(
            "its shards are named like several splits, so some may be training data; select the test's with `include`",
        ));
    }

    let count = trees.len() as u64;
    let others =
        run.stages.iter().filter(|(it, progress)| **it != stage.name && !progress.is_added_by_gate);
    let run_count = count + others.map(|(_, progress)| u64::from(progress.total())).sum::<u64>();
    if count == 0 && !stage.inputs.get(name).is_some_and(|it| it.optional) {
        return Err(failure(
            "the input has no shard; if that can happen, give it `optional: true`",
        ));
    } else if count > STAGE_TASKS_MAX {
        return Err(failure(&format!(
            "the input has {count} shards, and a stage may have {STAGE_TASKS_MAX} tasks; {FEWER_SHARDS}"
        )));
    } else if run_count > RUN_TASKS_MAX {
        return Err(failure(&format!(
            "with its {count} shards, the run would have {run_count} tasks, and the limit is \
             {RUN_TASKS_MAX}; {FEWER_SHARDS}"
        )));
    }

    let shards = Vec::from_iter(trees.iter().map(|(name, tree)| (name.clone(), tree.root)));
    // One write stores the nodes of all shards.
    let chunks = Vec::from_iter(trees.into_values().flat_map(|tree| tree.chunks));
    if !chunks.is_empty() {
        let stored = store.put_built_tree(&run.project, BuiltTree { root, chunks });
        stored.map_err(|error| store_failure(name, &error))?;
    }
    Ok(Resolution::Expand { input: Box::new(input), shards })
}

/// Returns the top-level files and folders that hold more than hidden files and the markers of tools.
fn shard_names<'a>(paths: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    paths
        .filter(|path| !is_hidden_or_auxiliary(path))
        .filter_map(|it| it.split('/').next())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_and_hidden_files_are_no_shards() {
        let paths = "_SUCCESS .a.csv.crc .gitattributes Thumbs.db __MACOSX/b/1.jpg .cache/x \
                     empty/.gitkeep a.csv b/.labels b/1.jpg _c.csv";
        assert_eq!(shard_names(paths.split(' ')), BTreeSet::from(["_c.csv", "a.csv", "b"]));
    }
}
