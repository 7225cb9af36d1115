//! Finds the git branches and tags that a stage's Python environment follows, and the commits that
//! its run has resolved them to.
//!
//! The search covers what the agent installs and no more, because a repository that cannot be
//! reached fails the stage. Files that are missing or invalid are left for the agent to report.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ChunkSource as _;
use runyard_pipeline::git_requirements::find as find_unpinned;
use runyard_pipeline::{PythonSource, Stage, StageKind};
use runyard_proto::v1::CodeFile;
use runyard_requirements::{BYTES_MAX, ListedSnapshot, survey};
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{Digest, ProjectName};

use crate::stage_spec;
use crate::stored_pipelines;

/// Returns whether the stage's git requirements are resolved to commits.
pub fn needs_pinning(run: &Run, stage: &Stage) -> bool {
    !stored_pipelines::leaves_git_requirements_unpinned(&run.pipeline)
        && requirements_file(stage).is_some()
}

/// Returns the commit that a task of the run has already resolved for `requirement`.
pub fn commit_in_run<'a>(state: &'a State, run: &'a Run, requirement: &str) -> Option<&'a String> {
    if let Some(commit) =
        run.policy.reproduces.as_ref().and_then(|original| original.git_commits.get(requirement))
    {
        return Some(commit);
    }

    // The tasks of a stage share their environment, but some may have been skipped.
    let resolved_tasks = run.stages.keys().filter_map(|stage| {
        state.stage_tasks(&run.project, &run.name, stage).find(|task| !task.inputs.is_empty())
    });
    let mut commits = resolved_tasks.flat_map(|task| task.git_commits());
    commits.find(|(key, _)| *key == requirement).map(|(_, commit)| commit)
}

/// Returns the `URL@REF` keys of the stage's unpinned git requirements in the snapshot `files`.
///
/// # Errors
/// Fails if a requirements file is not in the store, as may be the case for `runyard plan`.
pub fn unpinned_in_snapshot(
    store: &BlobStore,
    project: &ProjectName,
    files: &[CodeFile],
    stage: &Stage,
) -> Result<BTreeSet<String>, String> {
    let paths: Vec<&str> = files.iter().map(|file| file.path.as_str()).collect();
    match with_texts(store, project, files, |read| unpinned_in_stage(stage, &paths, read)) {
        (keys, None) => Ok(keys),
        (_, Some(error)) => Err(error),
    }
}

/// Calls `search` with a function that returns the text of one of `files`. Returns its result, and
/// a message if the store could not supply a file.
pub(crate) fn with_texts<T>(
    store: &BlobStore,
    project: &ProjectName,
    files: &[CodeFile],
    search: impl FnOnce(&mut dyn FnMut(&str) -> Option<String>) -> T,
) -> (T, Option<String>) {
    let source = store.chunk_source(project);
    let mut read_error = None;
    let mut bytes_left = BYTES_MAX;

    let found = search(&mut |path| {
        let mut bytes = Vec::new();
        for id in &files.iter().find(|file| file.path == path)?.chunks {
            let Some(chunk) = Digest::parse(id).ok().and_then(|id| source.chunk(&id).ok()) else {
                read_error = Some(format!("failed to read `{path}` from the code snapshot"));
                return None;
            };
            bytes_left = bytes_left.checked_sub(chunk.len() as u64)?;
            bytes.extend_from_slice(&chunk);
        }
        runyard_text::decode_text(&bytes).ok()
    });
    (found, read_error)
}

/// Returns the unpinned `URL@REF` keys. `paths` lists the snapshot, and `read` returns a file's text.
fn unpinned_in_stage(
    stage: &Stage,
    paths: &[&str],
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> BTreeSet<String> {
    let Some(path) = requirements_file(stage) else { return BTreeSet::new() };
    let mut spec = survey(&mut ListedSnapshot::new(paths, &mut *read), &path).spec;
    spec.unlocked_texts().into_iter().flat_map(|text| find_unpinned(text)).collect()
}

/// Returns the file that lists the stage's requirements, unless they are locked or it has none.
fn requirements_file(stage: &Stage) -> Option<String> {
    let is_fixed =
        matches!(stage.python.as_ref()?.source, PythonSource::Lock(_) | PythonSource::Venv(_));
    if is_fixed || matches!(stage.kind, StageKind::Gate(_)) {
        return None;
    }
    Some(stage_spec::python_environment(stage)?.requirements_path)
}
