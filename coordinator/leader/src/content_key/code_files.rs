//! Selects the files of a code snapshot that belong to a stage's cache key.

use std::cell::RefCell;
use std::collections::BTreeMap;

use runyard_blobs::tree::TreeFile;
use runyard_blobs::{BlobStore, StoreError};
use runyard_pipeline::{PathPatterns, PatternDialect, Stage, TestDefinition, test_scripts};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{Run, Task};
use runyard_types::{Digest, ProjectName};

use super::{CacheKeyInputs, FILE_PREFIX, server};
use crate::git_requirements::with_texts;
use crate::requirement_files::{included, may_be_included};
use crate::{stage_spec, stored_pipelines};

/// Returns `stage` with only the files that count whatever it opens: its requirements, its test and its
/// server's code.
pub fn fixed_files_only(stage: &Stage) -> Stage {
    Stage { code_exclude: vec!["**".to_owned()], ..stage.clone() }
}

/// Returns the digests, by path, of a stage's files in a code snapshot: those matched by its `code:` or
/// `test:`, and those that its Python environment is built from.
fn code_files(
    store: &BlobStore,
    project: &ProjectName,
    root: Digest,
    stage: &Stage,
    pipeline_version: u32,
) -> Result<BTreeMap<String, String>, String> {
    let files = list_snapshot_files(store, project, root).map_err(|error| error.to_string())?;
    let (digests, error) = with_texts(store, project, &files, |read| {
        code_files_by_content(&files, stage, pipeline_version, read)
    });
    error.map_or(Ok(digests), Err)
}

/// Returns the `code_files` of a task, combined with those of its server, whose variables have
/// [`server_values`](super::server_values). Without a `task`, the stage has the run's own code.
pub fn stage_code_files(
    store: &BlobStore,
    run: &Run,
    stage: &Stage,
    task: Option<&Task>,
    server_values: &[String],
) -> Result<BTreeMap<String, String>, String> {
    let (root, server_root) = task.map_or((run.code_root, run.code_root), |task| {
        (run.code_root_of(task), run.server_code_root_of(task))
    });
    let [version, server_version] = task.map_or([run.pipeline.version; 2], |task| {
        [stored_pipelines::command_version(run, task), stored_pipelines::server_version(run, task)]
    });
    let read = |root: Option<Digest>, stage: &Stage, version: u32| match root {
        Some(root) => code_files(store, &run.project, root, stage, version)
            .map_err(|error| format!("failed to read the code snapshot: {error}")),
        None => Ok(BTreeMap::new()),
    };
    let mut digests = read(root, stage, version)?;
    if let Some((server, root)) = stage.server.as_ref().zip(server_root) {
        let mut own = read(Some(root), &server.stage, server_version)?;
        let files = list_snapshot_files(store, &run.project, root)
            .map_err(|error| format!("failed to read the code snapshot: {error}"))?;
        let named = server::named_files(
            store,
            run,
            task.and_then(|it| run.released_stage(it)),
            &files,
            stage,
            server_values,
        );
        own.extend(select_files(&files, &server.stage, |path| named.contains(path)));
        server::add_files(&mut digests, own);
    }
    Ok(digests)
}

/// Like [`stage_code_files`], for a plan, whose snapshot is not uploaded. Requirements that the store
/// lacks are assumed to include the same files as in the `previous` key.
pub fn planned_code_files(
    store: &BlobStore,
    run: &Run,
    files: &[CodeFile],
    stage: &Stage,
    previous: &CacheKeyInputs,
    server_values: &[String],
) -> BTreeMap<String, String> {
    let (mut digests, error) = with_texts(store, &run.project, files, |read| {
        code_files_by_content(files, stage, run.pipeline.version, read)
    });
    if error.is_some() {
        let was_in_key = |path: &str| previous.0.contains_key(&format!("{FILE_PREFIX}{path}"));
        digests.extend(select_files(files, stage, was_in_key));
    }
    if let Some(server) = &stage.server {
        let mut own = planned_code_files(store, run, files, &server.stage, previous, &[]);
        let named = server::named_files(store, run, None, files, stage, server_values);
        own.extend(select_files(files, &server.stage, |path| named.contains(path)));
        server::add_files(&mut digests, own);
    }
    digests
}

fn code_files_by_content(
    files: &[CodeFile],
    stage: &Stage,
    pipeline_version: u32,
    read: &mut dyn FnMut(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    if !stage.narrows_code() {
        return code_files_in_listing(files, stage, pipeline_version);
    }

    let paths = Vec::from_iter(files.iter().map(|file| file.path.as_str()));
    let mut digests = match stage_spec::python_environment(stage) {
        Some(python) if !stored_pipelines::finds_requirements_by_name(pipeline_version) => {
            let requirements = included(&python.requirements_path, &paths, read);
            select_files(files, stage, |path| requirements.contains(path))
        }
        _ => code_files_in_listing(files, stage, pipeline_version),
    };

    // Otherwise a gate could compare cached scores with those of a scorer that has changed since.
    if stage.test.is_some() || stage.deployed_server().is_some() {
        let read = RefCell::new(read);
        let scripts = test_scripts(stage, &paths, &|path| read.borrow_mut()(path));
        digests.extend(select_files(files, stage, |path| scripts.contains(path)));
    }
    digests
}

/// Lists the files of a code snapshot.
pub fn list_snapshot_files(
    store: &BlobStore,
    project: &ProjectName,
    root: Digest,
) -> Result<Vec<CodeFile>, StoreError> {
    let tree = store.tree(project, root)?;
    let file = |file: &TreeFile| CodeFile {
        path: file.path.to_string(),
        executable: file.executable,
        chunks: file.chunks.iter().map(|chunk| chunk.id.to_string()).collect(),
    };
    Ok(tree.files.iter().map(file).collect())
}

/// Like `code_files`, but recognizes requirements by their names.
pub fn code_files_in_listing(
    files: &[CodeFile],
    stage: &Stage,
    pipeline_version: u32,
) -> BTreeMap<String, String> {
    let requirements = stage_spec::python_environment(stage).map(|python| python.requirements_path);
    // `uv.toml` selects package indexes.
    let reads_uv_settings = !stored_pipelines::ignores_uv_settings(pipeline_version)
        && requirements.as_ref().is_some_and(|requirements_path| !requirements_path.is_empty());

    select_files(files, stage, |path| {
        reads_uv_settings && path.rsplit('/').next() == Some("uv.toml")
            || requirements.as_deref().is_some_and(|it| may_be_included(it, path))
    })
}

/// Returns the digests of the stage's code, test, warm-up requests and requirements.
fn select_files(
    files: &[CodeFile],
    stage: &Stage,
    is_requirement: impl Fn(&str) -> bool,
) -> BTreeMap<String, String> {
    let patterns = &stage.code;
    // The pipeline file has been validated, so the patterns compile.
    let globs = PathPatterns::lenient(PatternDialect::Code, patterns);
    let excluded = PathPatterns::lenient(PatternDialect::Code, &stage.code_exclude);
    let test_files = stage.test.as_ref().map(test_file_patterns);
    let warm_up = stage.warm_up_file();

    files
        .iter()
        .filter(|file| {
            let path = file.path.as_str();
            // The pipeline file is excluded by default: the parts that affect a stage (command,
            // variables, outputs) are separate components.
            let is_code =
                patterns.is_empty() && !is_pipeline_file(stage, path) || globs.matches(path);
            is_code && !excluded.matches(path)
                || test_files.as_ref().is_some_and(|test_files| test_files.matches(path))
                || warm_up == Some(path)
                || is_requirement(path)
        })
        .map(|file| {
            let mut hash = Digest::of(&[u8::from(file.executable)]).to_string();
            for chunk in &file.chunks {
                hash = Digest::of(format!("{hash}{chunk}").as_bytes()).to_string();
            }
            (file.path.clone(), hash)
        })
        .collect()
}

pub(crate) fn is_pipeline_file(stage: &Stage, path: &str) -> bool {
    path == "runyard.yaml" || path.ends_with(".runyard.yaml") || stage.imported_files.contains(path)
}

/// Compiles the patterns of `test.files`.
pub fn test_file_patterns(test: &TestDefinition) -> PathPatterns {
    PathPatterns::lenient(PatternDialect::Code, &Vec::from_iter(test.files.iter().cloned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_key_covers_includable_requirements_files() {
        for (path, counts) in [
            ("reqs/dev.txt", true),
            ("reqs/base.txt", true),
            ("versions.txt", true),
            ("libs/tools/pyproject.toml", true),
            ("docker/requirements-gpu.txt", true),
            ("data/words.txt", false),
            ("reqs/build.py", false),
        ] {
            assert_eq!(may_be_included("reqs/dev.txt", path), counts, "{path}");
        }
    }

    #[test]
    fn cache_key_covers_the_imports_of_a_scorer_outside_code() {
        let file = "version: 3
name: m
stages:
  train: { run: x, outputs: { model: out } }
  eval: { run: python score.py, code: [score.py], evaluates: { model: train.model }, KIND }
  gate: { gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: m@live } } }
  serve: { needs: gate, deploy: { name: d, model: m@live, run: x } }
";
        let files = ["metrics.py", "score.py", "train.py"]
            .map(|path| CodeFile { path: path.into(), ..CodeFile::default() });
        for kind in ["server: serve", "test: { files: [score.py] }"] {
            let parsed = runyard_pipeline::parse("f", &file.replace("KIND", kind)).expect("parses");
            let stage = parsed.pipeline.stage("eval").expect("a stage");
            let key =
                code_files_by_content(&files, stage, 3, &mut |_| Some("import metrics".into()));
            assert_eq!(Vec::from_iter(key.into_keys()), ["metrics.py", "score.py"], "{kind}");
        }
    }
}
