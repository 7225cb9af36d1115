//! The rules of pipeline file version 1, where they differ from those of later versions.
//!
//! No new pipeline has that version, but stored runs and revisions keep their meaning when they are
//! started again. Only this module interprets a worker's `pipeline_version`, in which 0 also means 1.
//! Versions 2 and 3 are the same to an agent.

use std::ffi::OsString;

use runyard_proto::agent::WorkerSpec;
use runyard_text::shell_quote;

fn is_version_1(spec: &WorkerSpec) -> bool {
    spec.pipeline_version < 2
}

/// Returns the command line of a command that runs with `/bin/sh -c`, whatever its `#!` line says.
pub(crate) fn plain_shell_argv(spec: &WorkerSpec) -> Option<Vec<OsString>> {
    is_version_1(spec).then(|| ["/bin/sh", "-c", &spec.command].map(OsString::from).into())
}

/// Returns the command line for a torchrun wrapper whose last argument is a shell command. Each rank
/// runs `rank_argv` instead of that command, if it is given.
pub(crate) fn torchrun_argv(
    spec: &WorkerSpec,
    rank_argv: Option<&[OsString]>,
) -> Option<Vec<OsString>> {
    if !is_version_1(spec) {
        return None;
    }

    let mut wrapper: Vec<OsString> = spec.argv.iter().map(OsString::from).collect();
    if let Some((rank_argv, command)) = rank_argv.zip(wrapper.last_mut()) {
        let words: Vec<_> =
            rank_argv.iter().map(|word| shell_quote(&word.to_string_lossy())).collect();
        *command = format!("exec {}", words.join(" ")).into();
    }
    Some(wrapper)
}

/// Returns whether a directory input is merged with the snapshot's other files at its path.
pub(crate) fn merges_directory_inputs(spec: &WorkerSpec) -> bool {
    is_version_1(spec)
}

/// Returns whether `CUDA_VISIBLE_DEVICES` always has UUIDs.
pub(crate) fn names_gpus_by_uuid(spec: &WorkerSpec) -> bool {
    is_version_1(spec)
}

/// Returns whether an unsuitable driver or package index is only a warning.
pub(crate) fn tolerates_environment_problems(spec: &WorkerSpec) -> bool {
    is_version_1(spec)
}

/// Returns whether the worker keeps its library caches in its user's home, and has the Hugging Face
/// login that is saved there.
pub(crate) fn uses_home_caches(spec: &WorkerSpec) -> bool {
    is_version_1(spec) && spec.image.is_empty()
}

/// Returns whether a checkpoint is one entry of the checkpoint directory, and not the whole directory.
/// `checkpoints/directory.rs` detects those entries.
pub(crate) fn saves_checkpoint_entries(spec: &WorkerSpec) -> bool {
    is_version_1(spec)
}
