//! Applies `include:` to the cache key, so that a change to other files of an input keeps it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use runyard_blobs::{BlobStore, Tree};
use runyard_leader::resolve::ResolveFailure;
use runyard_leader::stage_spec::include_patterns;
use runyard_pipeline::{IncludeFilter, Stage};
use runyard_state::entity::{ResolvedInput, ResolvedSource};
use runyard_types::{Cause, Digest, ProjectName, encode};

/// The digests of the selections that one pass has computed, by tree and patterns.
#[derive(Debug, Default)]
pub(super) struct SelectedFiles(BTreeMap<(Digest, Vec<String>), Digest>);

impl SelectedFiles {
    /// Returns `inputs` as they count in the cache key: with a digest of the selected files in
    /// place of the root of each tree that has `include:`.
    ///
    /// # Errors
    /// Fails if an input's patterns select nothing.
    pub(super) fn cache_key_inputs<'a>(
        &mut self,
        store: &BlobStore,
        project: &ProjectName,
        stage: &Stage,
        inputs: &'a [ResolvedInput],
    ) -> Result<Cow<'a, [ResolvedInput]>, ResolveFailure> {
        let mut key_inputs = Cow::Borrowed(inputs);
        for (position, input) in inputs.iter().enumerate() {
            let ResolvedSource::Tree(root) = &input.source else { continue };
            let include = include_patterns(stage, &input.name);
            if include.is_empty() {
                continue;
            }

            let selection = (*root, include.to_vec());
            let digest = match self.0.get(&selection) {
                Some(digest) => *digest,
                None => {
                    let tree = store.tree(project, *root).map_err(|error| {
                        (Cause::Error, format!("failed to list input `{}`: {error}", input.name))
                    })?;
                    selection_digest(tree, include).map_err(|reason| {
                        (
                            Cause::Failure,
                            format!("input `{}` ({}): {reason}", input.name, input.declared_source),
                        )
                    })?
                }
            };
            self.0.insert(selection, digest);
            key_inputs.to_mut()[position].source = ResolvedSource::Tree(digest);
        }

        Ok(key_inputs)
    }
}

fn selection_digest(mut tree: Tree, include: &[String]) -> Result<Digest, String> {
    let filter = IncludeFilter::new(include)?;
    tree.retain_files(|path| filter.matches(path));
    if tree.files.is_empty() {
        return Err("`include` selects none of its files; check the patterns".to_owned());
    }

    let links: Vec<_> =
        tree.links.iter().map(|link| (link.path.as_str(), link.target.as_str())).collect();
    Ok(tree.files.iter().fold(Digest::of(&encode(&links)), |digest, file| {
        let chunks: Vec<_> = file.chunks.iter().map(|chunk| chunk.id).collect();
        Digest::of(&encode(&(digest, file.path.as_str(), file.executable, chunks)))
    }))
}
