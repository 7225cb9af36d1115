//! The rules of pipeline file versions 1 and 2, where they differ from those of version 3.
//!
//! The parser accepts only version 3. Stored runs and revisions keep the meaning of their own version:
//! an unfinished run goes on, `retry`, `--repeat` and `reproduce` execute a run again, and a reboot or a
//! rollback starts a revision again. Outside `apply`, only this module and the agent's module of the
//! same name interpret a pipeline's version. The other differences are explicit fields of a stage.

use std::collections::BTreeMap;

use runyard_pipeline::{Gate, Pipeline, Stage};
use runyard_proto::agent::WorkerSpec;
use runyard_state::entity::{Run, Task};
use runyard_state::{State, stage_uses_v4_features};
use runyard_types::Launch;

// The names of the components that a cache key of version 1 lacks.
const VERSION_COMPONENT: &str = "the pipeline file's version";
pub(crate) const CHECKPOINT_PATH_COMPONENT: &str = "the checkpoint path";

/// Returns the pipeline file version whose rules the command of `task` follows. A baseline's evaluation
/// keeps that of its release, unless only its server is as released.
pub(crate) fn command_version(run: &Run, task: &Task) -> u32 {
    let released = run.released_stage(task).filter(|it| it.definition.deployed_server().is_none());
    released.and_then(|it| it.pipeline_version).unwrap_or(run.pipeline.version)
}

/// Like [`command_version`], for the private server of `task`.
pub(crate) fn server_version(run: &Run, task: &Task) -> u32 {
    run.released_stage(task).and_then(|it| it.pipeline_version).unwrap_or(run.pipeline.version)
}

/// Returns the `pipeline_version` of a worker. Versions 2 and 3 run alike.
pub(crate) fn worker_version(pipeline_version: u32) -> u32 {
    pipeline_version.min(2)
}

/// Returns the `pipeline_version` of the stage's revisions. Stored revisions have 0 for
/// most stages of version 1, and an unchanged stage must give an equal revision.
pub(crate) fn revision_version(run: &Run, stage: &Stage) -> u32 {
    if stage_uses_v4_features(&run.pipeline, stage) { run.pipeline.execution_version() } else { 0 }
}

/// Changes the complete `spec` of a stage's worker to what its pipeline's version means.
pub(crate) fn adapt_worker(pipeline_version: u32, stage: &Stage, spec: &mut WorkerSpec) {
    if pipeline_version >= 2 {
        return;
    }

    // The snapshot's files stay at the output paths, and the interpreter is always `/bin/sh -c`.
    spec.fresh_paths.clear();
    spec.shell.clear();
    if stage.launch == Launch::Torchrun && !spec.argv.is_empty() {
        spec.argv = crate::launcher::torchrun_argv(r#"/bin/sh -c "$1""#);
        spec.argv.push(spec.command.clone());
    }
}

/// Returns whether commands run with `/bin/sh -c`, so that only their last part decides the exit status.
pub(crate) fn runs_plain_shell(pipeline: &Pipeline) -> bool {
    pipeline.version < 2
}

/// Changes the complete cache key of `task` to what its pipeline's version means.
pub(crate) fn adapt_cache_key(run: &Run, task: &Task, components: &mut BTreeMap<String, String>) {
    let [command, server] =
        [command_version(run, task), server_version(run, task)].map(worker_version);
    if command < 2 {
        components.remove(CHECKPOINT_PATH_COMPONENT);
    } else {
        components.insert(VERSION_COMPONENT.to_owned(), command.to_string());
    }
    if server != command {
        components.insert(format!("{VERSION_COMPONENT} of the server"), server.to_string());
    }
}

/// Returns whether a cache key has every file whose name looks like requirements, and not only the
/// files that the stage's requirements include.
pub(crate) fn finds_requirements_by_name(pipeline_version: u32) -> bool {
    pipeline_version < 3
}

/// Returns whether a cache key lacks `uv.toml`.
pub(crate) fn ignores_uv_settings(pipeline_version: u32) -> bool {
    pipeline_version < 2
}

/// Returns whether git requirements stay unresolved, and so out of the cache key.
pub(crate) fn leaves_git_requirements_unpinned(pipeline: &Pipeline) -> bool {
    pipeline.version < 2
}

/// Returns whether a checkpoint is one entry of the checkpoint directory, and not the whole directory.
/// The state pairs the parts of such a checkpoint by name.
pub(crate) fn saves_checkpoint_entries(pipeline_version: u32) -> bool {
    pipeline_version < 2
}

/// Returns whether a stage gets no MLflow address because of its pipeline's version.
pub fn lacks_mlflow_address(pipeline_version: u32, stage: &Stage) -> bool {
    pipeline_version < 2 && !stage.tracks_mlflow
}

/// Returns whether the pipeline's stages, other than ad hoc commands, cannot reach the MLflow server.
pub fn predates_mlflow(pipeline: &Pipeline) -> bool {
    pipeline.version < 2
}

/// Returns whether a pass of `gate` reads `promoted`, although the gate has no `promote:`.
pub fn shows_check_as_promotion(pipeline: &Pipeline, gate: &Gate) -> bool {
    pipeline.version < 3 && gate.against_results.is_none()
}

/// Returns the version that a stage of `released` must record to keep its rules in today's run.
///
/// # Errors
/// Returns the reason and the remedy if the state cannot record it.
pub(crate) fn released_version(
    state: &State,
    released: &Run,
    today: &Run,
) -> Result<Option<u32>, String> {
    let Run { name, pipeline, .. } = released;
    if pipeline.execution_version() == today.pipeline.execution_version() {
        Ok(None)
    } else if state.version_mixes_pipeline_versions() {
        Ok(Some(pipeline.version))
    } else {
        Err(format!(
            "the pipeline file of {name} had version {}, which needs `runyard cluster finalize`",
            pipeline.version
        ))
    }
}

/// Checks that `new` can restore the checkpoints of `earlier`.
///
/// # Errors
/// Returns the reason and the remedy if their formats differ.
pub(crate) fn check_checkpoint_format(earlier: &Run, new: &Run) -> Result<(), String> {
    let [old, new] = [earlier, new].map(|run| saves_checkpoint_entries(run.pipeline.version));
    if old == new {
        return Ok(());
    }
    Err(format!(
        "its checkpoints have the format of pipeline file version {}; finish that training with \
         `runyard retry {}`",
        earlier.pipeline.version, earlier.name
    ))
}
