//! Distinguishes a hung host command from a silent one. A package may compile, and an image's layer download,
//! for an hour without a line of output.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nix::unistd::Pid;

use crate::processes::{cpu_ticks, descendants};

/// How long any step of a worker's preparation may go without progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// What an idle process may use between two samples, for its timers: 1% of a core, and some bytes.
const IDLE_CPU_TICKS: u64 = 30;
const IDLE_IO_BYTES: u64 = 256;

/// Watches the processes of one command.
pub(crate) struct CommandActivity {
    pid: Pid,
    active_at: Instant,
    sampled_at: Instant,
    /// The CPU ticks and the bytes of I/O of each process at the last sample.
    usage: BTreeMap<Pid, Option<(u64, u64)>>,
}

impl CommandActivity {
    pub(crate) fn new(pid: u32, now: Instant) -> Self {
        let pid = Pid::from_raw(pid.cast_signed());
        Self { pid, active_at: now, sampled_at: now, usage: BTreeMap::new() }
    }

    pub(crate) fn record_output(&mut self, now: Instant) {
        (self.active_at, self.sampled_at) = (now, now);
    }

    /// Returns whether the command has been idle for [`STALL_TIMEOUT`].
    pub(crate) fn has_stalled(&mut self, now: Instant) -> bool {
        if now.duration_since(self.sampled_at) < SAMPLE_INTERVAL {
            return false;
        }
        self.sampled_at = now;

        let pids = descendants(self.pid).into_iter().chain([self.pid]);
        let usage: BTreeMap<_, _> = pids.map(|pid| (pid, read_usage(pid))).collect();
        // A process that is new, or whose counters cannot be read, counts as active.
        let is_idle = usage.iter().all(|(pid, current)| {
            let earlier = self.usage.get(pid).copied().flatten();
            current.zip(earlier).is_some_and(|((ticks, bytes), (old_ticks, old_bytes))| {
                ticks.abs_diff(old_ticks) <= IDLE_CPU_TICKS
                    && bytes.abs_diff(old_bytes) <= IDLE_IO_BYTES
            })
        });
        self.usage = usage;

        if !is_idle {
            self.active_at = now;
        }
        now.duration_since(self.active_at) >= STALL_TIMEOUT
    }
}

/// Docker's daemon pulls images, but its client reads a stream of progress messages, which counts.
fn read_usage(pid: Pid) -> Option<(u64, u64)> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let counter =
        |name: &str| io.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    let bytes = counter("rchar: ")?.saturating_add(counter("wchar: ")?);
    Some((cpu_ticks(pid.as_raw().cast_unsigned())?, bytes))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn command_stalls_only_once_its_children_are_idle_too() {
        let mut command = Command::new("sh");
        command.args(["-c", "cat; true"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("starts");
        let mut copy = |bytes: &mut [u8]| {
            child.stdin.as_mut().expect("piped").write_all(bytes).expect("writes");
            child.stdout.as_mut().expect("piped").read_exact(bytes).expect("reads");
            child.id()
        };

        let mut now = Instant::now();
        let mut activity = CommandActivity::new(copy(&mut [0]), now);
        for _ in 0..3 {
            copy(&mut [0; 1_000]);
            // Its echo shows that the kernel has counted the earlier bytes.
            copy(&mut [0]);
            now += STALL_TIMEOUT;
            assert!(!activity.has_stalled(now));
        }

        assert!(!activity.has_stalled(now + STALL_TIMEOUT / 2));
        let has_counters = read_usage(activity.pid).is_some();
        assert_eq!(activity.has_stalled(now + STALL_TIMEOUT), has_counters);
        activity.record_output(now + STALL_TIMEOUT);
        assert!(!activity.has_stalled(now + STALL_TIMEOUT + SAMPLE_INTERVAL));
        child.wait().expect("exits");
    }
}
