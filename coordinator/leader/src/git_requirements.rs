//! Finds the git branches and tags that a stage's Python environment follows, and the commits that
//! its run has resolved them to.
//!
//! The search covers what the agent installs and no more, because a repository that cannot be
//! reached fails the stage. Files that are missing or invalid are left for the agent to report.

mod conda;
mod pyproject;
#[cfg(test)]
mod tests;
mod workspace;

use std::collections::BTreeSet;

use runyard_blobs::BlobStore;
use runyard_blobs::tree::ChunkSource as _;
use runyard_pipeline::git_requirements::find as find_unpinned;
use runyard_pipeline::named_files::resolve_path;
use runyard_pipeline::{PythonSource, Stage, StageKind};
use runyard_proto::v1::CodeFile;
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{Digest, ProjectName};

use self::workspace::UvWorkspaces;
use crate::stage_spec;
use crate::stored_pipelines;

/// Maximum number of files read for one stage.
const FILES_MAX: usize = 1_000;
/// Maximum total size of those files. The agent rejects larger requirements.
const BYTES_MAX: usize = 16 << 20;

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
            bytes_left = bytes_left.checked_sub(chunk.len())?;
            bytes.extend_from_slice(&chunk);
        }
        decode(&bytes)
    });
    (found, read_error)
}

/// Decodes what the agent accepts: UTF-8, or UTF-16 with a byte order mark.
fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| Some(unit(pair.try_into().ok()?)));
        String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest).ok().map(str::to_owned),
    }
}

/// Returns the unpinned `URL@REF` keys. `paths` lists the snapshot, and `read` returns a file's text.
fn unpinned_in_stage(
    stage: &Stage,
    paths: &[&str],
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    if let Some(path) = requirements_file(stage) {
        walk_requirements(&path, paths, read, |text| keys.extend(find_unpinned(text)));
    }
    keys
}

/// Passes the requirements in the file `path`, and in all that it includes, to `visit`. Returns the
/// paths of those files, existing or not. A local project's is that of its `pyproject.toml`.
pub(crate) fn walk_requirements(
    path: &str,
    paths: &[&str],
    read: &mut dyn FnMut(&str) -> Option<String>,
    mut visit: impl FnMut(&str),
) -> BTreeSet<String> {
    let is_conda = path.ends_with(".yml") || path.ends_with(".yaml");
    // pip resolves project paths against its working directory, which conda sets to the file's.
    let base = if is_conda { folder_of(path) } else { "" };

    // Each file's path, with the extras requested from it.
    let mut pending_files = vec![(resolve_path("", path), BTreeSet::new())];
    let mut seen = BTreeSet::new();
    let mut workspaces = UvWorkspaces::new(paths);
    while seen.len() < FILES_MAX
        && let Some(file) = pending_files.pop()
    {
        if !seen.insert(file.clone()) {
            continue;
        }
        let (path, extras) = file;
        let Some(mut text) = read(&path) else { continue };

        let folder = folder_of(&path);
        let mut base = base;
        let is_first_file = seen.len() == 1;
        if is_conda && is_first_file {
            text = conda::pip_requirements(&text);
        } else if path.rsplit('/').next() == Some("pyproject.toml") {
            let workspace = workspaces.workspace_containing(folder, read);
            text = pyproject::requirements(folder, &text, extras, workspace);
            base = "";
        }

        let text = text.replace("\\\r\n", "").replace("\\\n", "");
        visit(&text);
        pending_files.extend(text.lines().filter_map(|line| referenced_file(line, folder, base)));
    }
    seen.into_iter().map(|(path, _)| path).collect()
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

/// Returns the file that a line refers to, with the requested extras: an included file, which is
/// relative to `folder`, or the `pyproject.toml` of a local project, which is relative to `base`.
fn referenced_file(line: &str, folder: &str, base: &str) -> Option<(String, BTreeSet<String>)> {
    let unquoted = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();
    let line = unquoted(line.split(" #").next()?.split(';').next()?);
    let option_value = |options: &[&str]| {
        let value = options.iter().find_map(|option| line.strip_prefix(option))?;
        Some(unquoted(value.trim_start_matches('=')))
    };

    if let Some(file) = option_value(&["--requirement", "--constraint", "-r", "-c"]) {
        return Some((resolve_path(folder, file.trim_start_matches("file:")), BTreeSet::new()));
    }

    let is_path = !line.starts_with(['-', '#']) && (line.starts_with('.') || line.contains('/'));
    let project = option_value(&["--editable", "-e"]).or_else(|| is_path.then(|| line.clone()))?;
    if project.contains("://") {
        return None;
    }
    let path = project.split('[').next()?;
    Some((
        resolve_path(base, &format!("{path}/pyproject.toml")),
        pyproject::extras(&project).collect(),
    ))
}

pub(crate) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}
