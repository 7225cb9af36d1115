//! Sets a worker's CPU weight, which determines its share under CPU contention.
//!
//! Entering a cgroup takes up to 17 ms after an idle period, longer than a short stage runs in
//! total. If a cgroup is needed only for the CPU weight, the stage therefore starts outside it and
//! is moved in after running for a while.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::Pid;

/// The label of a cgroup used only for the CPU weight, in [`crate::WorkerSpec::cgroups`].
pub(crate) const CPU_WEIGHT_ONLY: &str = "share";
/// Maximum number of scans for processes that have not been moved yet. Only a stage that forks
/// constantly needs more than two.
const MOVE_PASSES_MAX: usize = 5;

/// Sets a cgroup's CPU weight from the worker's request in millicores. One core corresponds to the
/// default weight of a cgroup.
pub(super) fn set_cpu_weight(cgroup: &Path, millicores: u64) -> io::Result<()> {
    let write = |file: &str, weight: u64| {
        // Do not create the file: if it is missing, so is the controller.
        let file = OpenOptions::new().write(true).open(cgroup.join(file));
        file?.write_all(weight.to_string().as_bytes())
    };

    match write("cpu.weight", (millicores / 10).clamp(1, 10_000)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            write("cpu.shares", (millicores.saturating_mul(1_024) / 1_000).clamp(2, 262_144))
        }
        written => written,
    }
}

/// Moves running processes into a cgroup. Continues after an error, and returns the first one.
pub(super) fn move_processes(cgroup: &Path, processes: impl Fn() -> Vec<Pid>) -> io::Result<()> {
    let mut procs_file = OpenOptions::new().write(true).open(cgroup.join("cgroup.procs"))?;
    let mut seen_pids = BTreeSet::new();
    let mut result = Ok(());

    for _ in 0..MOVE_PASSES_MAX {
        // A process forked during a pass starts in its parent's cgroup at that time. The next pass
        // finds it.
        let new_pids: Vec<i32> = processes()
            .iter()
            .map(|pid| pid.as_raw())
            .filter(|pid| seen_pids.insert(*pid))
            .collect();
        if new_pids.is_empty() {
            break;
        }

        for pid in new_pids {
            match procs_file.write_all(pid.to_string().as_bytes()) {
                // The process has exited.
                Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => {}
                written => result = result.and(written),
            }
        }
    }
    result
}
