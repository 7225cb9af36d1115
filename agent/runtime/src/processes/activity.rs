//! Finds what users have left running in a worker, and how much it computes.

use super::{EXEC_MARKER, pids};

/// Returns the processes that exec sessions have started in a worker, including those left in the
/// background. May block on a process that is stuck in the kernel.
pub fn exec_session_pids(worker_uid: &str) -> Vec<u32> {
    let is_in_session = |pid: &i32| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|pair| is_exec_marker_of(pair, worker_uid))
    };
    pids().into_iter().filter(is_in_session).map(i32::cast_unsigned).collect()
}

/// Returns whether `pair`, a `NAME=value`, marks a process of an exec session in the worker.
pub(crate) fn is_exec_marker_of(pair: &[u8], worker_uid: &str) -> bool {
    let value = pair.strip_prefix(EXEC_MARKER.as_bytes()).and_then(|rest| rest.strip_prefix(b"="));
    let session = value.and_then(|value| value.strip_suffix(worker_uid.as_bytes()));
    session.is_some_and(|session| session.ends_with(b"/"))
}

/// Returns the CPU time that a process and the children that it has reaped have used, in ticks of 10 ms,
/// or `None` if it has exited.
pub fn cpu_ticks(pid: u32) -> Option<u64> {
    let bytes = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);

    // The user and system times are fields 14 to 17. The name, field 2, ends with the last `)`.
    let (_, fields) = text.rsplit_once(") ")?;
    fields.split(' ').skip(11).take(4).map(|ticks| ticks.parse::<u64>().ok()).sum()
}
