//! Describes a worker's processes, for diagnosis.

use std::collections::BTreeMap;

use super::{read_proc_stat, read_proc_status, status_field};

/// What `/proc` shows of one of a stage's processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StageProcess {
    /// The PID on the host.
    pub pid: i32,
    /// The PID in the process's own namespace.
    pub inner_pid: i32,
    /// The parent's PID on the host.
    pub parent_pid: i32,
    /// The start time, in clock ticks since boot.
    pub started_ticks: u64,
    /// The state letter, as `ps` shows it.
    pub state: char,
    /// The file name of the executable.
    pub program: String,
    /// The arguments, separated by spaces.
    pub command_line: String,
    /// The requested variables whose values were numbers when the process started.
    pub numeric_variables: BTreeMap<&'static str, u32>,
}

impl StageProcess {
    /// Returns `None` if the process has exited. May block on one that is stuck in the kernel.
    pub(crate) fn read(pid: i32, variables: &[&'static str]) -> Option<Self> {
        let stat = read_proc_stat(pid)?;
        let read_file = |file: &str| {
            let bytes = std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let environment = read_file("environ");
        let status = read_proc_status(pid);
        let numeric_variable = |name: &&'static str| {
            let mut pairs = environment.split('\0').filter_map(|pair| pair.split_once('='));
            let (_, value) = pairs.find(|(key, _)| key == name)?;
            Some((*name, value.parse().ok()?))
        };
        let innermost = status_field(&status, "NSpid:").and_then(|pids| pids.rsplit('\t').next());
        let executable = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();

        Some(Self {
            pid,
            inner_pid: innermost.and_then(|pid| pid.parse().ok()).unwrap_or(pid),
            parent_pid: stat.parent,
            started_ticks: stat.started_ticks,
            state: stat.state,
            program: executable.file_name().map_or(stat.name, |name| name.to_string_lossy().into()),
            command_line: read_file("cmdline").replace('\0', " "),
            numeric_variables: variables.iter().filter_map(numeric_variable).collect(),
        })
    }
}
