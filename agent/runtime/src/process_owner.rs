//! Finds the worker that a process belongs to.

use std::io::ErrorKind;

use crate::processes::{self, EXEC_MARKER, WORKER_MARKER, is_exec_marker_of};
use crate::worker::WorkerDir;

/// Maximum number of ancestors to follow. It guards against a cycle from PID reuse.
const ANCESTORS_MAX: usize = 256;

/// Who a process belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessOwner {
    /// The worker at this position in the given list.
    Worker(usize),
    /// None of the given workers.
    Other,
    /// No worker's shim is among its ancestors, and its environment may not be read. It belongs to
    /// another user, or to a container that runs as one.
    OtherUser,
    /// The process has exited, or is outside this PID namespace.
    Invisible,
}

/// Returns which of `workers` the process `pid` belongs to. May block while that process is stuck
/// in the kernel.
///
/// Ancestry decides first, because a process can overwrite its environment, as `setproctitle`
/// does. Processes in a container or of an exec session do not descend from their shim, and are
/// recognized by the marker variable of their outermost ancestor that has one.
pub fn process_owner(pid: u32, workers: &[WorkerDir]) -> ProcessOwner {
    let Some(pid) = i32::try_from(pid).ok().filter(|pid| processes::parent(*pid).is_some()) else {
        return ProcessOwner::Invisible;
    };

    let ancestry = ancestry(pid);
    let is_ancestor = |worker: &WorkerDir| {
        worker.verified_shim_pid().ok().flatten().is_some_and(|shim| ancestry.contains(&shim))
    };
    if let Some(index) = workers.iter().position(is_ancestor) {
        return ProcessOwner::Worker(index);
    }

    let markers: Vec<String> =
        workers.iter().map(|worker| format!("{WORKER_MARKER}={}", worker.uid())).collect();
    let marked_worker = ancestry.iter().rev().find_map(|pid| {
        let variables = environment(*pid).ok()?;
        markers.iter().zip(workers).position(|(marker, worker)| {
            let mut pairs = variables.split(|byte| *byte == 0);
            pairs.any(|pair| pair == marker.as_bytes() || is_exec_marker_of(pair, worker.uid()))
        })
    });
    if let Some(index) = marked_worker {
        return ProcessOwner::Worker(index);
    }

    match environment(pid) {
        Ok(_) => ProcessOwner::Other,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => ProcessOwner::OtherUser,
        Err(_) => ProcessOwner::Invisible,
    }
}

/// Returns whether the process or one of its ancestors is marked as a worker's, of any agent.
pub(crate) fn belongs_to_any_worker(pid: i32) -> bool {
    let prefixes = [WORKER_MARKER, EXEC_MARKER].map(|name| format!("{name}="));
    let is_marker = |pair: &[u8]| prefixes.iter().any(|prefix| pair.starts_with(prefix.as_bytes()));
    let mut environments = ancestry(pid).into_iter().filter_map(|pid| environment(pid).ok());
    environments.any(|variables| variables.split(|byte| *byte == 0).any(is_marker))
}

/// Returns the process and its ancestors, the nearest first.
fn ancestry(pid: i32) -> Vec<i32> {
    let parent = |pid: &i32| processes::parent(*pid).filter(|parent| *parent > 0);
    std::iter::successors(Some(pid), parent).take(ANCESTORS_MAX).collect()
}

fn environment(pid: i32) -> std::io::Result<Vec<u8>> {
    std::fs::read(format!("/proc/{pid}/environ"))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn process_belongs_to_the_worker_of_its_outermost_marked_ancestor() {
        let root = tempfile::tempdir().expect("a folder");
        let workers = ["first", "second"].map(|uid| {
            std::fs::create_dir(root.path().join(uid)).expect("made");
            std::fs::write(root.path().join(uid).join("spec"), "").expect("written");
            WorkerDir::adopt(&root.path().join(uid)).expect("it has a spec")
        });
        // The inner shell names the other worker, and runs until its input is closed.
        let script = format!("{WORKER_MARKER}=first sh -c 'echo $$; read line'; true");
        let mut command = Command::new("sh");
        command.args(["-c", &script]).env(WORKER_MARKER, "second");
        let mut outer =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let mut line = String::new();
        BufReader::new(outer.stdout.take().expect("a pipe")).read_line(&mut line).expect("read");
        let inner = line.trim().parse().expect("a pid");

        assert_eq!(process_owner(inner, &workers), ProcessOwner::Worker(1));
        assert_eq!(process_owner(std::process::id(), &workers), ProcessOwner::Other);
        outer.wait().expect("it ends with its input");
        assert_eq!(process_owner(inner, &workers), ProcessOwner::Invisible);
    }
}
