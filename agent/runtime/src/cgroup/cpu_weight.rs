//! A worker's share of the processors, where more is wanted than there is.
//!
//! To enter a cgroup takes up to 17 ms after an idle moment, which is more than a short stage takes in all. So a stage begins
//! without one that is for nothing else, and is taken into it once it has lived for a while.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::Pid;

/// What such a cgroup is called among those of a worker ([`crate::WorkerSpec::cgroups`]).
pub(crate) const SHARE: &str = "share";
/// Looks for processes that have not come yet. Only who forks all the time has some after the second.
const MOVE_PASSES_MAX: usize = 5;

/// Has a cgroup weigh as much as its worker has asked for, in thousandths of a core. One that asked for a core weighs as much as
/// a cgroup of which nothing was said.
pub(super) fn set_cpu_weight(cgroup: &Path, milli: u64) -> io::Result<()> {
    let write = |file: &str, weight: u64| {
        // No create: a file that is missing is a controller that is missing.
        let file = OpenOptions::new().write(true).open(cgroup.join(file));
        file?.write_all(weight.to_string().as_bytes())
    };
    match write("cpu.weight", (milli / 10).clamp(1, 10_000)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            write("cpu.shares", (milli.saturating_mul(1_024) / 1_000).clamp(2, 262_144))
        }
        written => written,
    }
}

/// Takes processes that run into a cgroup. The first error; the others come all the same.
pub(super) fn move_processes(cgroup: &Path, processes: impl Fn() -> Vec<Pid>) -> io::Result<()> {
    let mut entrance = OpenOptions::new().write(true).open(cgroup.join("cgroup.procs"))?;
    let (mut seen, mut result) = (BTreeSet::new(), Ok(()));
    for _ in 0..MOVE_PASSES_MAX {
        // Whoever was born meanwhile is where its parent was then: a further look finds it.
        let new: Vec<i32> =
            processes().iter().map(|pid| pid.as_raw()).filter(|pid| seen.insert(*pid)).collect();
        if new.is_empty() {
            break;
        }
        for pid in new {
            match entrance.write_all(pid.to_string().as_bytes()) {
                // It has ended.
                Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => {}
                written => result = result.and(written),
            }
        }
    }
    result
}
