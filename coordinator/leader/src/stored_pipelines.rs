//! The rules of pipeline file versions 1 and 2, where they differ from those of version 3.
//!
//! The parser accepts only version 3. Stored runs and revisions keep the meaning of their own version:
//! an unfinished run goes on, `retry`, `--repeat` and `reproduce` execute a run again, and a reboot or a
//! rollback starts a revision again. Outside `apply`, only this module and the agent's module of the
//! same name interpret a pipeline's version. The other differences are explicit fields of a stage.

use std::collections::BTreeMap;

use runyard_pipeline::{Gate, Pipeline, Stage};
use runyard_proto::agent::WorkerSpec;
use runyard_state::entity::Run;
use runyard_state::stage_uses_v4_features;
use runyard_types::Launch;

// The names of the components that a cache key of version 1 lacks.
pub(crate) const VERSION_COMPONENT: &str = "the pipeline file's version";
pub(crate) const CHECKPOINT_PATH_COMPONENT: &str = "the checkpoint path";

/// Returns the `pipeline_version` of the stage's workers and revisions. Stored revisions have 0 for
/// most stages of version 1, and an unchanged stage must give an equal revision.
pub(crate) fn worker_version(run: &Run, stage: &Stage) -> u32 {
    if stage_uses_v4_features(&run.pipeline, stage) { run.pipeline.execution_version() } else { 0 }
}

/// Changes the complete `spec` of a stage's worker to what its pipeline's version means.
pub(crate) fn adapt_worker(pipeline: &Pipeline, stage: &Stage, spec: &mut WorkerSpec) {
    if pipeline.version >= 2 {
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

/// Removes the components that the cache keys of the pipeline's version lack.
pub(crate) fn adapt_cache_key(pipeline: &Pipeline, components: &mut BTreeMap<String, String>) {
    if pipeline.version < 2 {
        components.remove(VERSION_COMPONENT);
        components.remove(CHECKPOINT_PATH_COMPONENT);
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
pub(crate) fn saves_checkpoint_entries(pipeline: &Pipeline) -> bool {
    pipeline.version < 2
}

/// Returns whether a stage gets no MLflow address because of its pipeline's version.
pub fn lacks_mlflow_address(pipeline: &Pipeline, stage: &Stage) -> bool {
    predates_mlflow(pipeline) && !stage.tracks_mlflow
}

/// Returns whether the pipeline's stages, other than ad hoc commands, cannot reach the MLflow server.
pub fn predates_mlflow(pipeline: &Pipeline) -> bool {
    pipeline.version < 2
}

/// Returns whether a pass of `gate` reads `promoted`, although the gate has no `promote:`.
pub fn shows_check_as_promotion(pipeline: &Pipeline, gate: &Gate) -> bool {
    pipeline.version < 3 && gate.against_results.is_none()
}

/// Checks that a run of `today` can execute a stage of `released`, which then gets its rules.
///
/// # Errors
/// Returns the reason if the stage would run under other rules than at its release.
pub(crate) fn check_same_rules(released: &Run, today: &Run) -> Result<(), String> {
    let Run { name, pipeline, .. } = released;
    if pipeline.execution_version() == today.pipeline.execution_version() {
        return Ok(());
    }
    Err(format!("the pipeline file of {name} had version {}", pipeline.version))
}

/// Checks that `new` can restore the checkpoints of `earlier`.
///
/// # Errors
/// Returns the reason and the remedy if their formats differ.
pub(crate) fn check_checkpoint_format(earlier: &Run, new: &Run) -> Result<(), String> {
    if saves_checkpoint_entries(&earlier.pipeline) == saves_checkpoint_entries(&new.pipeline) {
        return Ok(());
    }
    Err(format!(
        "its checkpoints have the format of pipeline file version {}; finish that training with \
         `runyard retry {}`",
        earlier.pipeline.version, earlier.name
    ))
}
