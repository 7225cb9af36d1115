//! Simulates GPU processes. As with a real GPU, a process holds device memory for as long as it has
//! the device's file open.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::{FakeGpu, GpuProcess};

/// Device memory attributed to a process, and the unit of the `N` in a file named `UUID@N`.
const MEMORY_BYTES: u64 = 1 << 30;
/// How long a scan of all processes is cached. Scans are expensive, and one reading queries each
/// device several times.
const FRESH: Duration = Duration::from_millis(500);

/// Process IDs, each with the name of a device file that it has open.
type OpenDeviceFiles = Vec<(u32, String)>;

static LAST: Mutex<Option<(Instant, OpenDeviceFiles)>> = Mutex::new(None);

/// Adds the processes that have the device's file open, and their memory usage, to `gpu`.
pub(crate) fn add(gpu: &mut FakeGpu) {
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    if last.as_ref().is_none_or(|(at, _)| at.elapsed() > FRESH) {
        *last = Some((Instant::now(), look()));
    }
    let all = last.iter().flat_map(|(_, found)| found);
    for (pid, name) in all {
        let (uuid, units) = name.split_once('@').unwrap_or((name, "1"));
        if uuid == gpu.uuid {
            let memory_bytes = units.parse().ok().map(|units: u64| units * MEMORY_BYTES);
            gpu.processes.push(GpuProcess { pid: *pid, memory_bytes });
            gpu.memory_used_bytes += memory_bytes.unwrap_or(MEMORY_BYTES);
        }
    }
}

fn look() -> OpenDeviceFiles {
    let pids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let open = |pid: u32| {
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let names = files.filter_map(|file| {
            let path = std::fs::read_link(file.path()).ok()?;
            let name = path.file_name()?.to_str()?;
            name.starts_with("GPU-").then(|| name.to_owned())
        });
        let mut names: Vec<String> = names.collect();
        names.sort();
        names.dedup();
        names.into_iter().map(move |name| (pid, name))
    };
    pids.flat_map(open).collect()
}
