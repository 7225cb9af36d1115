//! Starts a worker's ranks through Accelerate, DeepSpeed or Open MPI.
//!
//! The Python program in this directory does the work. It runs inside the worker, where the
//! launcher and its configuration are, and where a container has no `runyard` binary.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::RANK_LAUNCHER_MARK;
use runyard_runtime::workspace::Workspace;

use super::ranks::{default_threads_statement, process_count};
use super::shell_words::shell_script;

const MODULES: [(&str, &str); 7] = [
    ("__main__.py", include_str!("launcher/__main__.py")),
    ("accelerate_guard.py", include_str!("launcher/accelerate_guard.py")),
    ("launch_accelerate.py", include_str!("launcher/launch_accelerate.py")),
    ("launch_deepspeed.py", include_str!("launcher/launch_deepspeed.py")),
    ("launch_mpi.py", include_str!("launcher/launch_mpi.py")),
    ("local_ranks.py", include_str!("launcher/local_ranks.py")),
    ("mpi_handover.py", include_str!("launcher/mpi_handover.py")),
];

/// Runs the program `$1` for the launcher `$2` with the stage's Python.
const RUN_PROGRAM: &str = r#"
for python in python3 python; do
  command -v "$python" >/dev/null && exec "$python" -B "$@"
done
echo "runyard: \`launch: $2\` needs python3, which was not found (PATH=$PATH); set \`python:\`, or use an \`image:\` that includes it" >&2
exit 127
"#;

/// Writes the program into the workspace.
pub(super) fn install(workspace: &Workspace) -> io::Result<()> {
    let directory = program_directory(workspace);
    fs_err::create_dir_all(&directory)?;
    MODULES.iter().try_for_each(|(name, text)| fs_err::write(directory.join(name), text))
}

/// Returns the command line that runs `rank_argv` once per device through the worker's launcher.
/// `save_marker` is the file that appears when the stage is asked to save a checkpoint.
pub(super) fn wrap(
    spec: &WorkerSpec,
    workspace: &Workspace,
    save_marker: &Path,
    rank_argv: Vec<OsString>,
) -> Vec<OsString> {
    // Accelerate would give even a single rank only one thread.
    let sets_threads = process_count(spec) > 1 || spec.launcher == "accelerate";
    let threads = if sets_threads { default_threads_statement(spec) } else { String::new() };
    // The mark is a `NAME=VALUE` that tells the launcher's own processes from its ranks.
    let script = format!("{threads}\nexport {RANK_LAUNCHER_MARK}{RUN_PROGRAM}");
    let arguments: [OsString; 3] =
        [program_directory(workspace).into(), spec.launcher.as_str().into(), save_marker.into()];
    shell_script(&script, arguments.into_iter().chain(rank_argv))
}

fn program_directory(workspace: &Workspace) -> PathBuf {
    workspace.script_file().with_file_name("launcher")
}
