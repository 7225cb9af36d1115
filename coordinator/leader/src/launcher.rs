//! Translates a stage's `launch:` into its workers' specs, and derives the key of an MPI gang.

use runyard_encryption::EncryptionKey;
use runyard_pipeline::Stage;
use runyard_proto::agent::{Secret, WorkerSpec};
use runyard_state::State;
use runyard_types::{AttemptKey, Launch};

use crate::stage_spec::torchrun_argv;

/// The secret with which the workers of an MPI gang authenticate each other.
const GANG_KEY: &str = "RUNYARD_GANG_KEY";

/// Selects how the worker starts its ranks. The spec must already have its command and secrets.
pub(crate) fn configure(stage: &Stage, spec: &mut WorkerSpec) {
    match stage.launch {
        Launch::None => {}
        Launch::PerGpu => spec.per_gpu = true,
        Launch::Torchrun => spec.argv = torchrun_argv(spec.pipeline_version, &spec.command),
        Launch::Accelerate => spec.launcher = "accelerate".into(),
        Launch::Deepspeed => spec.launcher = "deepspeed".into(),
        Launch::Mpi => spec.launcher = "mpi".into(),
    }

    if needs_gang_key(stage) {
        spec.secrets.push(GANG_KEY.into());
    }
}

/// Returns the key that only the workers of this attempt get, if they need one. It is derived, so
/// every leader gives the same key and the state stores none.
pub(crate) fn gang_key(state: &State, attempt: &AttemptKey, key: &EncryptionKey) -> Option<Secret> {
    let project = &attempt.task.project;
    let run = state.run(project, attempt.task.run()?)?;
    let stage = run.definition_of(state.tasks.get(&attempt.task)?)?;
    needs_gang_key(stage).then(|| {
        let value = key.derive_token(&format!("gang {project} {attempt}"));
        Secret { name: GANG_KEY.into(), value: value.into_bytes().into() }
    })
}

fn needs_gang_key(stage: &Stage) -> bool {
    stage.launch == Launch::Mpi && stage.nodes > 1
}
