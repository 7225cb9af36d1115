//! Tells a stage that hosts a shell that it is in use: by a session, or by work on its CPUs or GPUs.
//!
//! The stage's script owns the idle timeout, so that the stage ends even without an agent. It
//! writes to the file `$RUNYARD_IDLE_MARKER`, and counts the time for which that content stays.
//! Emptying the file reports activity. The agent must not remove it, because a stage whose workspace
//! has an overlay would still see it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use runyard_devices::DeviceSample;
use runyard_runtime::workspace::Workspace;
use runyard_runtime::{cpu_ticks, exec_session_pids};
use runyard_transport::task::blocking;
use runyard_types::{TimestampMs, WorkerKey};
use rustix::fs::{Mode, OFlags};

use super::{WorkerContext, WorkerHandle};
use crate::state_dir::AgentPaths;

/// Shorter than the script's shortest step of one second.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The utilization from which a GPU is busy.
const BUSY_RATIO_MIN: f64 = 0.05;
/// The CPU time between two checks, in ticks of 10 ms, from which a process is taken to feed a GPU.
/// One that only holds its memory, such as an idle notebook kernel, uses less.
const BUSY_TICKS_MIN: u64 = 5;
/// The CPU time between two checks from which a shell is busy without a GPU. `top` or an editor's
/// server uses less.
const CPU_JOB_TICKS_MIN: u64 = 30;
const MARKER_FILE: &str = "idle";

/// Returns `$RUNYARD_IDLE_MARKER`.
pub(super) fn idle_marker(workspace: &Workspace) -> PathBuf {
    workspace.output_file().with_file_name(MARKER_FILE)
}

/// Reports activity until the future is dropped. Does nothing if the worker hosts no shell.
pub(crate) async fn report_open_session(paths: &AgentPaths, worker: &WorkerHandle) {
    if worker.spec().shell_host.is_none() {
        return std::future::pending().await;
    }

    loop {
        let workspace = worker.workspace(paths);
        let _ = blocking(move || report_activity(&workspace)).await;
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

fn report_activity(workspace: &Workspace) {
    // The stage could replace the marker's directory with a link to any other.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let write_flags =
        OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let marker = idle_marker(workspace);
    if let Some(folder) = marker.parent()
        && let Ok(folder) = rustix::fs::open(folder, flags, Mode::empty())
        && let Ok(file) = rustix::fs::openat(&folder, MARKER_FILE, write_flags, Mode::empty())
        // The stage could also hard-link another file there.
        && rustix::fs::fstat(&file).is_ok_and(|stat| stat.st_nlink == 1)
    {
        // This fails for anything but a regular file.
        let _ = rustix::fs::ftruncate(&file, 0);
    }
}

/// Reports activity for the shells whose CPUs or GPUs are busy with their own work, until the agent stops.
pub(crate) async fn watch_shell_load(ctx: Arc<WorkerContext>) {
    let mut histories: BTreeMap<WorkerKey, LoadHistory> = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let shells = ctx.registry.shells();
        histories.retain(|key, _| shells.iter().any(|shell| shell.key == *key));

        for worker in shells {
            let (ctx, key) = (ctx.clone(), worker.key.clone());
            let mut history = histories.remove(&key).unwrap_or_default();
            let checked = blocking(move || {
                let ticks = history.sessions.used_by(exec_session_pids(&worker.unique_name));
                if history.has_own_load(&ctx, &worker) || ticks >= CPU_JOB_TICKS_MIN {
                    report_activity(&worker.workspace(&ctx.paths));
                }
                history
            });
            // The task fails only by panicking, which is logged.
            histories.insert(key, checked.await.unwrap_or_default());
        }
    }
}

/// What the previous check of a shell saw.
#[derive(Debug, Default)]
struct LoadHistory {
    sampled_at: TimestampMs,
    sessions: CpuTimes,
    on_device: CpuTimes,
}

impl LoadHistory {
    /// Returns whether a new sample shows one of the worker's GPUs busy with its work. May block.
    fn has_own_load(&mut self, ctx: &WorkerContext, worker: &WorkerHandle) -> bool {
        let spec = worker.spec();
        let is_new_and_busy = |sample: &DeviceSample| {
            spec.devices.contains(&sample.uuid)
                && sample.at > self.sampled_at
                && sample.utilization_ratio.is_some_and(|ratio| ratio >= BUSY_RATIO_MIN)
        };
        let Some(sample) = ctx.devices.samples().into_iter().find(is_new_and_busy) else {
            return false;
        };
        self.sampled_at = sample.at;

        let is_simulated = ctx.devices.is_simulated(&sample.uuid);
        if !ctx.devices.has_other_holder(&sample.uuid, &worker.key) {
            // A simulated GPU reads as busy whenever it is held, so any job stands for its load.
            return !is_simulated || !exec_session_pids(&worker.unique_name).is_empty();
        }

        // The driver reports one utilization for all shares. It is this worker's too if its
        // processes on the device are computing.
        let pids_on_device = worker.with_gpu_share(|share| {
            (!is_simulated && !share.is_usage_unknown()).then(|| Vec::from_iter(share.pids.clone()))
        });
        let pids = pids_on_device.unwrap_or_else(|| exec_session_pids(&worker.unique_name));
        self.on_device.used_by(pids) >= BUSY_TICKS_MIN
    }
}

/// The CPU times of some processes, by PID.
#[derive(Debug, Default)]
struct CpuTimes(BTreeMap<u32, u64>);

impl CpuTimes {
    /// Returns the ticks that the processes have used since the last call.
    fn used_by(&mut self, pids: Vec<u32>) -> u64 {
        self.advance(pids.into_iter().filter_map(|pid| Some((pid, cpu_ticks(pid)?))).collect())
    }

    fn advance(&mut self, ticks_by_pid: BTreeMap<u32, u64>) -> u64 {
        let earlier = std::mem::replace(&mut self.0, ticks_by_pid);
        let used = |(pid, ticks): (&u32, &u64)| {
            ticks.saturating_sub(earlier.get(pid).copied().unwrap_or_default())
        };
        self.0.iter().map(used).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cpu_time_since_the_last_check_counts() {
        let mut times = CpuTimes::default();
        assert_eq!(times.advance(BTreeMap::new()), 0);
        assert_eq!(times.advance(BTreeMap::from([(7, 300)])), 300);
        assert_eq!(times.advance(BTreeMap::from([(7, 301), (8, 2)])), 3);
        assert_eq!(times.advance(BTreeMap::from([(8, 90)])), 88);
    }

    #[test]
    fn activity_empties_the_marker_but_follows_no_link() {
        let root = tempfile::tempdir().expect("a folder");
        let workspace = Workspace::create(&root.path().join("space")).expect("created");
        let marker = idle_marker(&workspace);
        let content_after_activity = || {
            fs_err::write(&marker, "x").expect("written");
            report_activity(&workspace);
            fs_err::read_to_string(&marker).expect("read")
        };
        assert_eq!(content_after_activity(), "");

        fs_err::hard_link(&marker, root.path().join("other")).expect("linked");
        assert_eq!(content_after_activity(), "x");
        fs_err::remove_file(root.path().join("other")).expect("removed");

        let (folder, moved) = (marker.parent().expect("a folder"), root.path().join("elsewhere"));
        fs_err::rename(folder, &moved).expect("moved");
        std::os::unix::fs::symlink(&moved, folder).expect("linked");
        assert_eq!(content_after_activity(), "x");
    }
}
