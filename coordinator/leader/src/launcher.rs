//! Translates a stage's `launch:` into its workers' specs, and derives the key of an MPI gang.

use runyard_encryption::EncryptionKey;
use runyard_pipeline::Stage;
use runyard_proto::agent::{Secret, WorkerSpec};
use runyard_state::State;
use runyard_types::{AttemptKey, Launch};

/// The secret with which the workers of an MPI gang authenticate each other.
const GANG_KEY: &str = "RUNYARD_GANG_KEY";

/// A shell script that passes the worker's position in its gang to torchrun. torchrun needs IPv6
/// addresses in brackets. The program to run must be appended.
const TORCHRUN: &str = r#"
command -v torchrun > /dev/null || {
  echo '`launch: torchrun` requires torchrun, but it was not found in the stage environment:' >&2
  echo 'add torch to the `python:` dependencies, use an `image:` that includes it, or use `launch: per-gpu`' >&2
  exit 127
}
case $MASTER_ADDR in *:*) at="[$MASTER_ADDR]" ;; *) at=$MASTER_ADDR ;; esac
exec torchrun --nnodes="$NNODES" --node_rank="$NODE_RANK" --nproc_per_node="$NPROC_PER_NODE" \
  --master_addr="$at" --master_port="$MASTER_PORT" --no_python"#;

/// Returns the argv that runs `program` once per device, using the torchrun in the stage's environment.
/// `program` is shell text, whose arguments follow the returned ones.
pub(crate) fn torchrun_argv(program: &str) -> Vec<String> {
    ["/bin/sh", "-c", &format!("{TORCHRUN} {program}\n"), "torchrun"].map(str::to_owned).into()
}

/// Selects how the worker starts its ranks. The spec must already have its secrets.
pub(crate) fn configure(stage: &Stage, spec: &mut WorkerSpec) {
    match stage.launch {
        Launch::None => {}
        Launch::PerGpu => spec.per_gpu = true,
        // The agent appends the command together with its interpreter.
        Launch::Torchrun => spec.argv = torchrun_argv(r#""$@""#),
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

#[cfg(test)]
mod tests {
    #[test]
    fn missing_torchrun_logs_a_remedy() {
        let words = super::torchrun_argv("true");
        let output = std::process::Command::new(&words[0])
            .args(&words[1..])
            .env("PATH", "/nowhere")
            .output();
        let output = output.expect("a shell");
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(127), "{text}");
        assert!(text.contains("add torch to the `python:` dependencies"), "{text}");
    }
}
