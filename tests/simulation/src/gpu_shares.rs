//! Checks that no device is overcommitted, from the tasks' requests instead of the state's accounts.

use std::collections::BTreeMap;

use runyard_state::State;
use runyard_types::{GpuShare, WorkerKey};

use crate::summary::ResearchCounts;

/// The memory of every simulated device.
pub(crate) const DEVICE_BYTES: u64 = 80 << 30;
const WHOLE: u64 = 1_000;

fn share(state: &State, key: &WorkerKey) -> Option<GpuShare> {
    state.tasks.get(&key.attempt.task)?.resources.gpu.share
}

/// Checks that `workers` together hold at most the whole of each device. A worker without a share
/// holds all of it, so it has no neighbour.
pub(crate) fn check_devices<'a>(
    state: &State,
    workers: impl Iterator<Item = &'a WorkerKey>,
) -> Result<(), String> {
    let mut holders: BTreeMap<&str, Vec<(&WorkerKey, u64)>> = BTreeMap::new();
    for key in workers {
        let thousandths = match share(state, key) {
            None => WHOLE,
            Some(GpuShare::Thousandths(thousandths)) => thousandths.into(),
            Some(GpuShare::Memory(bytes)) => (bytes.0 * WHOLE).div_ceil(DEVICE_BYTES),
        };
        for uuid in state.worker(key).iter().flat_map(|(_, worker)| &worker.devices) {
            holders.entry(uuid).or_default().push((key, thousandths));
        }
    }
    for (uuid, holders) in holders {
        if holders.iter().map(|(_, thousandths)| thousandths).sum::<u64>() > WHOLE {
            let held: Vec<_> =
                holders.iter().map(|(key, part)| format!("{key} ({part})")).collect();
            return Err(format!("{} hold device {uuid} at one time", held.join(" and ")));
        }
    }
    Ok(())
}

/// Counts a worker that has just started, if its device has other holders or an earlier one uploads.
pub(crate) fn count_start(state: &State, key: &WorkerKey, counts: &mut ResearchCounts) {
    let Some((_, worker)) = state.worker(key) else { return };
    let Some((node, uuid)) = state.nodes.get(&worker.node).zip(worker.devices.first()) else {
        return;
    };
    let mut others = node.workers.iter().filter_map(|other| state.worker(other));
    counts.beside_upload += u64::from(
        others.any(|(attempt, other)| attempt.is_freed() && other.devices.contains(uuid)),
    );

    let neighbours = || node.used.sharers(uuid).filter(|(other, _)| *other != key);
    if neighbours().next().is_some() {
        counts.shared += 1;
        counts.shared_by_memory +=
            u64::from(matches!(share(state, key), Some(GpuShare::Memory(_))));
        let project = &key.attempt.task.project;
        let is_mixed = neighbours().any(|(other, _)| other.attempt.task.project != *project);
        counts.shared_by_projects += u64::from(is_mixed);
    }
}
