//! Builds the inputs that no stored tree has yet: the outputs of all shards of a stage, and the empty
//! folder of an optional model.

use std::collections::BTreeMap;

use runyard_blobs::{BlobStore, tree};
use runyard_leader::resolve::{ResolveFailure, has_shard_outputs};
use runyard_pipeline::{FanOut, Stage};
use runyard_state::entity::{ResolvedInput, ResolvedSource, Run};
use runyard_types::{Cause, Digest, ProjectName, encode};

/// The trees that one pass has stored, by the hash of their parts.
#[derive(Debug, Default)]
pub(super) struct BuiltTrees(BTreeMap<(ProjectName, Digest), Digest>);

impl BuiltTrees {
    /// Gives each such input of `stage` one tree. Thousands of parts would fit into no log entry.
    pub(super) fn complete(
        &mut self,
        store: &BlobStore,
        run: &Run,
        stage: &Stage,
        inputs: &mut Vec<ResolvedInput>,
    ) -> Result<(), ResolveFailure> {
        for (name, input) in &stage.inputs {
            let is_own = |it: &ResolvedInput| it.name == name.as_str();
            let is_whole = inputs.iter().any(|it| is_own(it) && it.matrix_dir.is_none());
            // The outputs of an ordinary matrix are split as one tree too.
            let is_sharded = stage.fan_out() == FanOut::Shards(name.as_str());
            if is_whole
                || !(is_sharded || input.is_optional_model() || has_shard_outputs(run, input))
            {
                continue;
            }

            let parts = inputs.iter().filter(|it| is_own(it));
            let root = self.side_by_side(store, &run.project, name.as_str(), parts)?;
            let warning = input.is_optional_model().then(|| {
                format!("{} does not exist, so the optional input `{name}` is empty", input.source)
            });
            inputs.retain(|it| !is_own(it));
            inputs.push(ResolvedInput {
                name: name.to_string(),
                declared_source: input.source.to_string(),
                source: ResolvedSource::Tree(root),
                workspace_path: input.at.clone(),
                matrix_dir: None,
                arch: None,
                warning,
            });
        }
        Ok(())
    }

    fn side_by_side<'a>(
        &mut self,
        store: &BlobStore,
        project: &ProjectName,
        input: &str,
        parts: impl Iterator<Item = &'a ResolvedInput>,
    ) -> Result<Digest, ResolveFailure> {
        let parts = Vec::from_iter(parts.filter_map(matrix_part));
        let key = (project.clone(), Digest::of(&encode(&parts)));
        if let Some(root) = self.0.get(&key) {
            return Ok(*root);
        }
        let built = nest(store, project, input, &parts)?;
        let root = store.put_built_tree(project, built).map_err(|it| store_failure(input, &it))?;
        Ok(*self.0.entry(key).or_insert(root))
    }
}

/// Returns the label and the root of one task's output.
fn matrix_part(part: &ResolvedInput) -> Option<(&str, Digest)> {
    let ResolvedSource::Tree(root) = part.source else { return None };
    let path = part.workspace_path.as_deref()?.strip_prefix(part.matrix_dir.as_deref()?)?;
    Some((path.strip_prefix('/')?, root))
}

fn nest(
    store: &BlobStore,
    project: &ProjectName,
    input: &str,
    parts: &[(&str, Digest)],
) -> Result<tree::BuiltTree, ResolveFailure> {
    // Ask for every listing before the first error counts, so that a bucket is read in parallel.
    let listings =
        parts.iter().map(|(name, root)| store.listing(project, *root).map(|it| (*name, it)));
    let listings: Result<Vec<_>, _> = Vec::from_iter(listings).into_iter().collect();
    let listings = listings.map_err(|error| store_failure(input, &error))?;
    tree::nest(&listings).map_err(|error| (Cause::Failure, format!("input `{input}`: {error}")))
}

pub(super) fn store_failure(input: &str, error: &impl std::fmt::Display) -> ResolveFailure {
    (Cause::Error, format!("failed to prepare input `{input}`: {error}"))
}
