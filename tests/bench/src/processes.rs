//! Process information from `/proc`.

use std::path::Path;

use nix::unistd::{SysconfVar, sysconf};

use crate::BenchError;

/// Memory of a process, in KiB.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MemoryUsage {
    /// Resident set size (RSS), including shared pages.
    pub(crate) resident_kib: u64,
    /// Proportional set size (PSS), with shared pages divided among their users; 0 if unreadable.
    pub(crate) proportional_kib: u64,
    /// Anonymous resident memory: the process's own allocations.
    pub(crate) own_kib: u64,
    /// Peak resident set size.
    pub(crate) peak_kib: u64,
}

/// Returns the memory usage of a process; zero once it has exited.
pub(crate) fn memory(pid: u32) -> MemoryUsage {
    let field = |file, name| kib_field(pid, file, name);
    MemoryUsage {
        resident_kib: field("status", "VmRSS:"),
        proportional_kib: field("smaps_rollup", "Pss:"),
        own_kib: anonymous_kib(pid),
        peak_kib: field("status", "VmHWM:"),
    }
}

/// Returns a process's anonymous resident memory. Unlike [`memory`], this is cheap enough to poll.
pub(crate) fn anonymous_kib(pid: u32) -> u64 {
    kib_field(pid, "status", "RssAnon:")
}

fn kib_field(pid: u32, file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let found = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
    found.unwrap_or(0)
}

/// Returns the bytes that a process and its reaped children have written.
pub(crate) fn written_bytes(pid: u32) -> Result<u64, BenchError> {
    let text = fs_err::read_to_string(format!("/proc/{pid}/io"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("wchar:"));
    Ok(bytes.ok_or("the kernel does not count written bytes")?.trim().parse()?)
}

/// Returns the CPU seconds used by a process and its reaped children; zero once it has exited.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    seconds(pid, 4)
}

/// Returns the CPU seconds used by a process alone; zero once it has exited.
pub(crate) fn own_cpu_seconds(pid: u32) -> f64 {
    seconds(pid, 2)
}

/// Sums user and system time. With `fields` = 4, includes that of reaped children.
fn seconds(pid: u32, fields: usize) -> f64 {
    let ticks: f64 =
        stat(pid).iter().skip(11).take(fields).filter_map(|text| text.parse::<f64>().ok()).sum();
    let per_second = sysconf(SysconfVar::CLK_TCK).ok().flatten().unwrap_or(100) as f64;
    ticks / per_second
}

/// Returns the fields of `/proc/PID/stat` after the name, starting with the state.
fn stat(pid: u32) -> Vec<String> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name may contain spaces and parentheses.
    let behind = text.rsplit_once(')').map_or("", |(_, behind)| behind);
    behind.split_whitespace().map(str::to_owned).collect()
}

/// Returns all processes whose command line contains `text`.
pub(crate) fn with_argument(text: &str) -> Vec<u32> {
    let pids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&line).contains(text)
        })
        .collect()
}

/// Returns `head` and its live descendants, excluding those whose command line contains `but`.
pub(crate) fn family(head: u32, but: &str) -> Vec<u32> {
    let all: Vec<(u32, u32)> = with_argument("")
        .into_iter()
        .filter_map(|pid| Some((pid, stat(pid).get(1)?.parse().ok()?)))
        .collect();
    let others = with_argument(but);
    let mut family = vec![head];
    let mut next = 0;
    while let Some(parent) = family.get(next).copied() {
        let children = all.iter().filter(|(pid, of)| *of == parent && !others.contains(pid));
        family.extend(children.map(|(pid, _)| *pid));
        next += 1;
    }
    family
}

/// Returns the live shims under a directory, found through their lock files
/// (`pid boot-id started`).
pub(crate) fn shims(below: &Path) -> Vec<u32> {
    let mut found = Vec::new();
    let mut folders = vec![(below.to_path_buf(), 0)];
    while let Some((folder, depth)) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_folder && depth < 4 {
                folders.push((entry.path(), depth + 1));
            } else if entry.file_name() == "lock" {
                let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
                let pid: Option<u32> =
                    text.split_whitespace().next().and_then(|pid| pid.parse().ok());
                found.extend(pid.filter(|pid| Path::new(&format!("/proc/{pid}")).exists()));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_cpu_time_of_own_process_are_read() {
        let own = std::process::id();
        assert!(memory(own).resident_kib > 100);
        // In this order, because the time grows between the two readings.
        assert!(own_cpu_seconds(own) <= cpu_seconds(own));
        assert_eq!(memory(u32::MAX).resident_kib, 0);
    }
}
