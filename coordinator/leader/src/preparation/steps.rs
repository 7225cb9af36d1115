//! Resolves the task of a built-in stage: its inputs, its cache key, and whether it must run.

use std::collections::BTreeMap;

use runyard_pipeline::{
    Input, Pipeline, Preparation, PreparationStep, RecordedOutput, RecordedPreparation,
    RemoteSource, Source, Stage, StageRole,
};
use runyard_state::entity::{
    OutputRoot, ResolvedInput, ResolvedSource, Run, Task, TaskResult, TaskState,
};
use runyard_state::{Resolution, State};
use runyard_types::{Cause, Digest, StageName, encode};

use super::consumers::{StageOutlook, StageOutlooks};
use super::credentials::{credentials_env, remote_source};
use super::inputs::{
    only_task, output_root, prepared_source, step_task, unprepared_reason, verified_mount,
};
use crate::permissions::check_owner_may_submit;

/// Increment this when a change to the built-in stages affects their results.
const KEY_VERSION: u32 = 1;

/// What the state alone determines about the waiting task of a built-in stage.
#[derive(Debug)]
pub enum PreparationReadiness {
    Resolved(Resolution),
    /// It is not yet known whether any stage will use the input.
    Undecided,
    Runs(PreparationWork),
}

/// The task of a built-in stage, ready to be queued or restored.
#[derive(Debug)]
pub struct PreparationWork {
    pub inputs: Vec<ResolvedInput>,
    pub env: BTreeMap<String, String>,
    /// Covers neither the code nor the stage's name, so all pipelines of a project share results.
    /// It covers the names of the credentials, so that a run without them gets nothing that was
    /// read with them.
    pub key: Digest,
    /// Whether a cached result may be restored.
    pub uses_cache: bool,
    /// The result in the run that is reproduced.
    pub recorded: Option<TaskResult>,
    /// Equal for the fetches that may take unchanged files from each other.
    pub series_key: Option<Digest>,
}

/// Decides what happens to the waiting task of a built-in stage that prepares one input.
///
/// # Errors
/// Returns the cause and reason if the task cannot start.
pub fn preparation_readiness(
    state: &State,
    run: &Run,
    (stage, preparation): (&Stage, &Preparation),
    outlooks: &StageOutlooks,
) -> Result<PreparationReadiness, (Cause, String)> {
    if let Some(readiness) = reason_not_to_run(state, run, (stage, preparation), outlooks)? {
        return Ok(readiness);
    }

    let inputs = resolve_inputs(state, run, stage, preparation)?;
    let env =
        credentials_env(state, run, preparation).map_err(|reason| (Cause::Failure, reason))?;
    let pinned = run.pinned.get(&preparation.input.source.to_string());
    let is_mounted =
        inputs.iter().any(|input| matches!(input.source, ResolvedSource::Mount { .. }));

    let content = inputs.iter().find_map(|input| match input.source {
        ResolvedSource::Tree(root) => Some(root),
        _ => None,
    });
    let content = content.or(pinned.map(|version| version.root));
    let source = (preparation.step == PreparationStep::Pin).then_some(&preparation.input.source);
    let (include, checks) = (&preparation.input.include, &preparation.input.checks);
    let key_inputs = (preparation.step, source, content, include, checks, &env);
    let mut key = Digest::of(&encode(&("built-in stage", KEY_VERSION, key_inputs)));
    if let Input { rows: Some(selector), optional, source, .. } = &preparation.input {
        // The source counts because a warning names it.
        let is_empty = inputs.is_empty();
        key = Digest::of(&encode(&("rows", key, selector, optional, source, is_empty)));
    }
    if let Some(capture) = &preparation.capture {
        key = Digest::of(&encode(&("capture", key, capture)));
    }
    if preparation.input.streamed {
        key = Digest::of(&encode(&("streamed", key)));
    }

    let uses_cache = match preparation.step {
        PreparationStep::Pin | PreparationStep::Verify => {
            preparation.reuses_result || is_immutable(&preparation.input.source) && !run.no_cache
        }
        PreparationStep::Fetch => true,
        PreparationStep::Check | PreparationStep::Overlap | PreparationStep::Select => {
            !run.no_cache
        }
    };
    // Verifying a mount has no output, and must be repeated to get the mount's fingerprint.
    let recorded =
        recorded_result(preparation).filter(|result| !is_mounted || !result.outputs.is_empty());
    let series_key = series_key(run, preparation, &env);
    let work = PreparationWork { inputs, env, key, uses_cache, recorded, series_key };
    Ok(PreparationReadiness::Runs(work))
}

/// Returns the readiness of a built-in stage's task if it is skipped or must wait.
///
/// # Errors
/// Returns the cause and reason if the task cannot start.
pub fn reason_not_to_run(
    state: &State,
    run: &Run,
    (stage, preparation): (&Stage, &Preparation),
    outlooks: &StageOutlooks,
) -> Result<Option<PreparationReadiness>, (Cause, String)> {
    if let Some(reason) = &run.cancelled {
        return Err((Cause::Cancelled, reason.clone()));
    }

    let skip = |reason| Ok(Some(PreparationReadiness::Resolved(Resolution::Skip { reason })));
    // Whether a stage that uses the input will run, if no further stage fails.
    let outlook = match (outlooks.built_in_outlook(run, &stage.name), preparation.step) {
        // A training waits for the rows of its test, whose condition may in turn wait for the training.
        (StageOutlook::Undecided, PreparationStep::Select) if outlooks.has_reader_of_rows(run) => {
            StageOutlook::Runs
        }
        (outlook, _) => outlook,
    };
    if outlook == StageOutlook::Skipped {
        return skip("no stage that runs uses the input".to_owned());
    }
    if let Some(reason) = unprepared_reason(state, run, stage)? {
        return skip(reason);
    }
    if outlook == StageOutlook::Runs {
        crate::captured_inputs::check_fork_inputs(state, run, stage)?;
    }

    // A pin records the source as it is when the run starts.
    let must_wait = outlook == StageOutlook::Undecided && preparation.step != PreparationStep::Pin;
    Ok(must_wait.then_some(PreparationReadiness::Undecided))
}

/// Identifies the fetches from one bucket prefix or repository with the same `include` and
/// credentials. A fork's fetch has no part in them.
fn series_key(
    run: &Run,
    preparation: &Preparation,
    env: &BTreeMap<String, String>,
) -> Option<Digest> {
    if preparation.step != PreparationStep::Fetch || run.policy.is_fork() {
        return None;
    }

    let location = match remote_source(run, preparation)? {
        RemoteSource::Https { .. } => return None,
        RemoteSource::HuggingFace { kind, repo, .. } => {
            RemoteSource::HuggingFace { kind, repo, revision: String::new() }
        }
        bucket @ RemoteSource::S3 { .. } => bucket,
    };
    let key_inputs = (location, &preparation.input.include, env);
    Some(Digest::of(&encode(&("series of fetches", KEY_VERSION, key_inputs))))
}

/// Returns whether a source names its content, by a digest or a commit.
fn is_immutable(source: &Source) -> bool {
    match source {
        Source::Remote(RemoteSource::Https { sha256, .. }) => sha256.is_some(),
        Source::Remote(RemoteSource::HuggingFace { revision, .. }) => {
            revision.len() == 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit())
        }
        _ => false,
    }
}

fn resolve_inputs(
    state: &State,
    run: &Run,
    stage: &Stage,
    Preparation { step, input, recorded, .. }: &Preparation,
) -> Result<Vec<ResolvedInput>, (Cause, String)> {
    let pinned = run.pinned.get(&input.source.to_string());
    // `in_place` is the location of a version that has no copy in the blob store.
    let mount = pinned.and_then(|version| version.in_place.as_deref()?.strip_prefix("mount:"));
    if mount.is_some() && run.policy.is_fork() {
        let reason = format!(
            "{} lies on a mount, and a fork's run gets no mounts; push the commit to a branch of this \
             repository to run it",
            input.source
        );
        return Err((Cause::Failure, reason));
    }

    let manifest = match step_task(state, run, stage, input, PreparationStep::Pin) {
        Some(pin) => output_root(pin, Preparation::MANIFEST),
        None => pinned.map(|version| version.root),
    };
    let manifest = manifest.map(ResolvedSource::Tree);
    let (manifest, files) = match step {
        PreparationStep::Pin => return Ok(Vec::new()),
        PreparationStep::Verify => {
            let mount_source = |path: &str| ResolvedSource::Mount {
                path: path.into(),
                digest: false,
                fingerprint: None,
                listing: pinned.map(|it| it.root),
            };
            (manifest, mount.map(mount_source))
        }
        PreparationStep::Fetch => (manifest, verified_mount(state, run, stage, input)),
        PreparationStep::Check => (None, prepared_source(state, run, stage, input)),
        PreparationStep::Overlap => (None, None),
        PreparationStep::Select => {
            // A reproduction may have pinned the dataset for another input.
            let was_empty = recorded
                .as_ref()
                .is_some_and(|result| !result.values.contains_key(Preparation::ROWS_VALUE));
            if input.optional && (pinned.is_none() || was_empty) {
                return Ok(Vec::new());
            }
            (None, pinned.map(|version| ResolvedSource::Tree(version.root)))
        }
    };

    let named_sources = [(Preparation::MANIFEST, manifest), (Preparation::FILES, files)];
    let resolved = named_sources.into_iter().filter_map(|(name, source)| {
        let name = name.to_owned();
        let from = input.source.to_string();
        Some(ResolvedInput {
            name,
            declared_source: from,
            source: source?,
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        })
    });
    let resolved: Vec<_> = resolved.collect();
    if resolved.is_empty() {
        return Err((
            Cause::Error,
            format!("{} was not prepared; submit the run again", input.source),
        ));
    }
    Ok(resolved)
}

/// Returns the task of another unfinished run that has fetched the same files as `task` would with
/// `key`, or that is worth waiting for.
///
/// A finished task counts because its cache entry is written only after it has succeeded.
pub fn task_with_same_fetch<'a>(state: &'a State, task: &Task, key: Digest) -> Option<&'a Task> {
    let runs = state.runs.values().filter(|run| run.project == task.key.project);
    // Like a fork's cache entries, its results are never used by another run.
    let mut runs = runs.filter(|run| !run.state.is_final() && !run.policy.is_fork());

    runs.find_map(|run| {
        let built_in =
            run.pipeline.stages.iter().filter(|stage| stage.role() == StageRole::BuiltIn);
        let tasks = built_in.filter_map(|stage| only_task(state, run, &stage.name));
        tasks.filter(|candidate| candidate.content_key == Some(key)).find(|candidate| {
            match candidate.state {
                TaskState::Active | TaskState::Succeeded => true,
                // Otherwise it could stay queued when `task` would not.
                TaskState::Queued => {
                    candidate.resources.constraints == task.resources.constraints
                        && candidate.priority >= task.priority
                        && check_owner_may_submit(state, run).is_ok()
                }
                _ => false,
            }
        })
    })
}

/// Makes the built-in stages of a stored run's pipeline restore the pins and contents of that run.
/// `result_of` returns the result of a stage that succeeded in it.
pub fn restore_recorded_results<'a>(
    pipeline: &mut Pipeline,
    result_of: impl Fn(&StageName) -> Option<&'a TaskResult>,
) {
    for stage in &mut pipeline.stages {
        let Some(preparation) = &mut stage.preparation else { continue };
        let output_name = preparation.output();
        let is_check =
            matches!(preparation.step, PreparationStep::Check | PreparationStep::Overlap);
        let result = if is_check { None } else { result_of(&stage.name) };
        preparation.recorded = result.map(|result| RecordedPreparation {
            output: output_name.and_then(|name| result.outputs.get(name)).map(|output| {
                RecordedOutput { root: output.root, bytes: output.bytes, files: output.files }
            }),
            values: result.values.clone(),
        });
    }
}

fn recorded_result(preparation: &Preparation) -> Option<TaskResult> {
    let RecordedPreparation { output, values } = preparation.recorded.clone()?;
    let output =
        preparation.output().zip(output).map(|(name, RecordedOutput { root, bytes, files })| {
            (name.to_owned(), OutputRoot { root, kind: "files".to_owned(), bytes, files })
        });
    Some(TaskResult { outputs: output.into_iter().collect(), values, ..TaskResult::default() })
}
