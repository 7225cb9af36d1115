//! Starts one process per GPU, and keeps these ranks alive while they save a checkpoint.

use std::ffi::OsString;
use std::path::Path;

use runyard_proto::agent::WorkerSpec;

use super::shell_words::shell_script;

/// A shell script that starts one process per device and exits as soon as one fails. The processes
/// share the worker's stdout and stderr. The shim kills any that remain when the script exits.
const PER_GPU: &str = r#"
n=$NPROC_PER_NODE
p=${TMPDIR:-/tmp}/.runyard-ranks-$$
mkfifo "$p" || exit 1
exec 9<>"$p"
rm -f "$p"
export LOCAL_WORLD_SIZE="$n"
i=0
while [ "$i" -lt "$n" ]; do
  (
    LOCAL_RANK=$i RANK=$((NODE_RANK * n + i)) WORLD_SIZE=$((NNODES * n)) "$@" 9>&-
    echo "$?" >&9
  ) &
  i=$((i + 1))
done
while [ "$i" -gt 0 ]; do
  read -r status <&9 || exit 1
  [ "$status" = 0 ] || exit "$status"
  i=$((i - 1))
done
"#;

/// A shell script around one rank. torchrun and [`PER_GPU`] end all ranks when one fails, so after
/// a checkpoint request (the file `$1` exists) a rank's failure is held back until all have exited.
/// The agent ends the wait with the checkpoint's grace period.
const WAIT_FOR_SAVES: &str = r#"
asked=$1
shift
"$@"
status=$?
exited=${TMPDIR:-/tmp}/.runyard-exited
true >"$exited.$LOCAL_RANK" || exit "$status"
while [ "$status" != 0 ] && [ -e "$asked" ]; do
  set -- "$exited".*
  [ "$#" -lt "$NPROC_PER_NODE" ] || break
  sleep 0.1 2>/dev/null || sleep 1 || break
done
exit "$status"
"#;

/// Returns the number of processes for the worker's command: one per device, and at least one.
pub(super) fn process_count(spec: &WorkerSpec) -> u32 {
    u32::try_from(crate::worker_spec::command_devices(spec).len()).unwrap_or(u32::MAX).max(1)
}

/// Returns whether `spec.argv` is the coordinator's wrapper, `sh -c SCRIPT torchrun …`, which runs
/// `spec.command` through torchrun.
pub(super) fn is_torchrun(spec: &WorkerSpec) -> bool {
    !spec.command.is_empty() && spec.argv.get(3).is_some_and(|name| name == "torchrun")
}

/// Returns whether the worker's ranks must know when they are asked to save a checkpoint.
pub(super) fn waits_for_saves(spec: &WorkerSpec) -> bool {
    let has_local_peers = (spec.per_gpu || is_torchrun(spec)) && process_count(spec) > 1;
    // `launcher` is `accelerate`, `deepspeed` or `mpi`, or empty if the stage has none of them.
    (has_local_peers || !spec.launcher.is_empty()) && spec.checkpoints.is_some()
}

/// Wraps a rank's command line so that its failure after a checkpoint request spares the others.
pub(super) fn wrap_to_wait_for_saves(
    rank_argv: Vec<OsString>,
    save_marker: &Path,
) -> Vec<OsString> {
    shell_script(WAIT_FOR_SAVES, std::iter::once(OsString::from(save_marker)).chain(rank_argv))
}

/// Returns the command line that runs `rank_argv` once per device.
pub(super) fn per_gpu_argv(spec: &WorkerSpec, rank_argv: Vec<OsString>) -> Vec<OsString> {
    match process_count(spec) {
        1 => shell_script(PER_GPU, rank_argv),
        _ => shell_script(&format!("{}{PER_GPU}", default_threads_statement(spec)), rank_argv),
    }
}

/// Returns a shell statement that divides the requested cores among the ranks, each of which would
/// otherwise start a thread per core of the host. The shell decides, because an image may set the
/// variable.
pub(super) fn default_threads_statement(spec: &WorkerSpec) -> String {
    let cpu_milli = spec.resources.as_ref().map_or(0, |resources| resources.cpu_milli);
    let threads = (cpu_milli / 1_000 / u64::from(process_count(spec))).max(1);
    format!(r#"export OMP_NUM_THREADS="${{OMP_NUM_THREADS:-{threads}}}""#)
}
