//! Attributes the processes on a shared device to its workers, and finds those over their share.
//!
//! Invariant: no clock and no I/O.

use std::collections::BTreeSet;

use runyard_devices::DeviceProcess;
use runyard_runtime::ProcessOwner;

/// Consecutive samples above the share after which a worker is stopped. One sample may catch a
/// brief peak.
const OVER_SAMPLES: u32 = 2;
/// Consecutive samples without attribution after which a share counts as unchecked. A process that
/// has just exited spoils one or two.
const UNCHECKED_SAMPLES: u32 = 5;

/// What the agent has observed of one worker's share.
#[derive(Debug, Clone, Default)]
pub(crate) struct ShareState {
    /// The worker's processes that the driver listed last. They stay attributed to the worker while
    /// they exit, when they can no longer be identified.
    pub(super) pids: BTreeSet<u32>,
    over_samples: u32,
    unknown_samples: u32,
    /// Whether the share was unchecked at any time.
    pub(super) was_unchecked: bool,
    /// Whether this agent has begun to stop the worker.
    pub(super) is_stopping: bool,
    /// When others last left the worker less memory than its share, in Unix milliseconds.
    pub(super) crowded_at_ms: Option<u64>,
}

impl ShareState {
    /// Adds a sample in which the worker used `used` bytes, if that is known, of `limit`, which is
    /// 0 if unknown.
    pub(super) fn add_sample(&mut self, used: Option<u64>, limit: u64) {
        if limit > 0
            && let Some(used) = used
        {
            self.over_samples = if used > limit { self.over_samples.saturating_add(1) } else { 0 };
            self.unknown_samples = 0;
        } else {
            self.unknown_samples = self.unknown_samples.saturating_add(1);
        }
        self.was_unchecked |= self.is_usage_unknown();
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.over_samples >= OVER_SAMPLES
    }

    pub(super) fn is_usage_unknown(&self) -> bool {
        self.unknown_samples >= UNCHECKED_SAMPLES
    }
}

/// The processes of one sample, by worker.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MemoryAttribution {
    pub(super) pids: Vec<BTreeSet<u32>>,
    /// The bytes that each worker uses, or `None` if that is uncertain.
    pub(super) used_bytes: Option<Vec<u64>>,
    /// A process that belongs to none of the workers, and makes the device busy.
    pub(super) foreign_pid: Option<u32>,
}

/// Attributes `processes` to the workers, whose processes in the previous sample were `previous_pids`.
/// `owner` is asked about the others.
pub(super) fn attribute(
    processes: &[DeviceProcess],
    previous_pids: &[BTreeSet<u32>],
    is_occupant: impl Fn(&DeviceProcess) -> bool,
    owner: impl Fn(u32) -> ProcessOwner,
) -> MemoryAttribution {
    let mut pids = vec![BTreeSet::new(); previous_pids.len()];
    let mut used = vec![0_u64; previous_pids.len()];
    let mut is_certain = true;
    let mut foreign = None;

    for process in processes {
        let previous_owner = previous_pids.iter().position(|pids| pids.contains(&process.pid));
        match previous_owner.map_or_else(|| owner(process.pid), ProcessOwner::Worker) {
            ProcessOwner::Worker(index) => {
                pids[index].insert(process.pid);
                used[index] =
                    used[index].saturating_add(process.memory_used.map_or(0, |bytes| bytes.get()));
                is_certain &= process.memory_used.is_some();
            }
            ProcessOwner::Other | ProcessOwner::OtherUser => {
                foreign = foreign.or(is_occupant(process).then_some(process.pid))
            }
            // The driver's PIDs may be those of another namespace, and match others by accident.
            ProcessOwner::Invisible => is_certain = false,
        }
    }
    MemoryAttribution { pids, used_bytes: is_certain.then_some(used), foreign_pid: foreign }
}

#[cfg(test)]
mod tests {
    use runyard_types::ByteSize;

    use super::*;

    /// Attributes processes to two workers. PIDs 10-19 are the first's, 20-29 the second's and
    /// 30-39 foreign, of which 39 is a desktop's.
    /// PID 99 was the second's in the previous sample.
    fn attributed(processes: &[(u32, Option<u64>)]) -> MemoryAttribution {
        let process = |(pid, bytes): &(u32, Option<u64>)| DeviceProcess {
            pid: *pid,
            memory_used: bytes.map(ByteSize),
            is_graphics: *pid == 39,
        };
        let owner = |pid| match pid / 10 {
            1 => ProcessOwner::Worker(0),
            2 => ProcessOwner::Worker(1),
            3 => ProcessOwner::Other,
            _ => ProcessOwner::Invisible,
        };
        let processes: Vec<_> = processes.iter().map(process).collect();
        attribute(
            &processes,
            &[BTreeSet::new(), BTreeSet::from([99])],
            |process| !process.is_graphics,
            owner,
        )
    }

    #[test]
    fn memory_is_summed_by_worker_and_foreign_memory_counts_for_none() {
        let found =
            attributed(&[(10, Some(3)), (11, Some(4)), (99, Some(5)), (30, None), (31, Some(70))]);
        assert_eq!((found.used_bytes, found.foreign_pid), (Some(vec![7, 5]), Some(30)));
        assert_eq!(found.pids, [BTreeSet::from([10, 11]), BTreeSet::from([99])]);
    }

    #[test]
    fn desktop_process_keeps_no_share_away() {
        assert_eq!(attributed(&[(10, Some(3)), (39, Some(1))]).foreign_pid, None);
    }

    #[test]
    fn missing_memory_or_an_invisible_process_makes_the_sample_uncertain() {
        for other in [(20, None), (50, Some(1))] {
            let found = attributed(&[(10, Some(70)), other]);
            assert_eq!((found.used_bytes, found.foreign_pid), (None, None));
        }
    }

    #[test]
    fn share_is_exceeded_only_by_consecutive_samples_and_never_by_unknown_ones() {
        let after = |samples: &[Option<u64>], limit| {
            let mut state = ShareState::default();
            samples.iter().for_each(|used| state.add_sample(*used, limit));
            (state.is_over_limit(), state.was_unchecked)
        };
        assert_eq!(after(&[Some(41), Some(40), Some(41)], 40), (false, false));
        assert_eq!(after(&[Some(41), None, Some(41)], 40), (true, false));
        assert_eq!(after(&[None; 5], 40), (false, true));
        assert_eq!(after(&[Some(41); 5], 0), (false, true), "the device's memory is unknown");
    }
}
