//! Reads the Python stack of a process with py-spy.
//!
//! Invariant: a py-spy that a stage could have supplied runs only inside that stage.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_runtime::StageProcess;
use runyard_text::shorten;
use runyard_transport::task::blocking;
use serde::Deserialize;

use super::ranks::is_python;
use crate::exec::{self, CapturedOutput, ExecContext};
use crate::worker::WorkerHandle;

const PROGRAM: &str = "py-spy";
/// The exit code for a command that does not exist.
const NOT_FOUND: u32 = 127;
/// The innermost frames that are reported. With `RANKS_MAX`, these keep a report within one message.
const FRAMES_MAX: usize = 96;
const FRAME_CHARS_MAX: usize = 140;
const ERROR_CHARS_MAX: usize = 200;

#[derive(Deserialize)]
struct ThreadDump {
    thread_name: Option<String>,
    frames: Vec<FrameDump>,
}

#[derive(Deserialize)]
struct FrameDump {
    name: String,
    filename: String,
    /// Relative to the package, and so the same on all nodes.
    short_filename: Option<String>,
    line: i64,
}

/// Returns the frames of the main thread, innermost first. The error includes the remedy.
pub(super) async fn dump(
    ctx: &Arc<ExecContext>,
    job: &Arc<WorkerHandle>,
    process: &StageProcess,
) -> Result<Vec<String>, String> {
    if !is_python(process) {
        return Err("the rank is not a Python process".to_owned());
    }

    // `inner_pid` is the PID in the stage's namespace, and `pid` the one on the host.
    let argv = std::iter::once(PROGRAM.to_owned()).chain(arguments(process.inner_pid));
    let output = exec::capture_in_worker(ctx, job, argv.collect()).await;
    let is_missing = output.as_ref().is_ok_and(|output| output.code == NOT_FOUND);
    let error = match output.and_then(|output| frames(&output)) {
        Ok(frames) => return Ok(frames),
        Err(error) => error,
    };

    // The host may forbid the stage to trace its own processes, and a container does not see the
    // host's programs.
    match blocking(host_program).await.ok().flatten() {
        Some(program) => {
            let mut command = tokio::process::Command::new(program);
            command.args(arguments(process.pid)).env_clear();
            let frames = exec::capture_on_host(command).await.and_then(|output| frames(&output));
            frames.map_err(|error| format!("the host's py-spy failed: {error}"))
        }
        None if is_missing => Err("py-spy is not installed; add `py-spy` to the stage's \
                                   requirements, or install it on the host as root"
            .to_owned()),
        None => {
            Err(format!("py-spy failed in the stage ({error}); install it on the host as root"))
        }
    }
}

/// Without `--nonblocking`, py-spy would wait forever for a process that is stuck in the kernel.
fn arguments(pid: i32) -> [String; 5] {
    ["dump", "--json", "--nonblocking", "--pid", &pid.to_string()].map(str::to_owned)
}

/// Finds a py-spy on the agent's `PATH` that only root can replace.
fn host_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).find_map(|directory| {
        // Otherwise a link in the directory could select another of root's programs.
        let program = root_controlled(&directory)?.join(PROGRAM);
        root_controlled(&program)
    })
}

fn root_controlled(path: &Path) -> Option<PathBuf> {
    let is_root_controlled = |part: &Path| {
        part.symlink_metadata().is_ok_and(|meta| meta.uid() == 0 && meta.mode() & 0o022 == 0)
    };
    path.canonicalize().ok().filter(|real| real.ancestors().all(is_root_controlled))
}

fn frames(output: &CapturedOutput) -> Result<Vec<String>, String> {
    if output.code != 0 {
        let message = String::from_utf8_lossy(&output.stderr);
        let first_line = shorten(message.lines().next().unwrap_or_default(), ERROR_CHARS_MAX);
        return Err(format!("exit status {}: {first_line}", output.code));
    }

    let threads: Vec<ThreadDump> = serde_json::from_slice(&output.stdout)
        .map_err(|_| "its output is not a list of threads".to_owned())?;
    // Threads have names only once `threading` is imported. The oldest is listed last.
    let named = threads.iter().find(|thread| thread.thread_name.as_deref() == Some("MainThread"));
    let main = named.or(threads.last()).filter(|main| !main.frames.is_empty());
    let main = main.ok_or("the main thread runs no Python code")?;

    let describe = |frame: &FrameDump| {
        let file = frame.short_filename.as_ref().unwrap_or(&frame.filename);
        shorten(&format!("{} ({file}:{})", frame.name, frame.line), FRAME_CHARS_MAX)
    };
    Ok(main.frames.iter().take(FRAMES_MAX).map(describe).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn program_in_a_directory_that_others_can_write_is_not_trusted() {
        let directory = tempfile::tempdir().expect("a directory");
        let program = directory.path().join(PROGRAM);
        fs_err::write(&program, "").expect("it is writable");
        let open = std::fs::Permissions::from_mode(0o777);
        fs_err::set_permissions(directory.path(), open).expect("it is ours");
        assert_eq!(root_controlled(&program), None);
    }
}
