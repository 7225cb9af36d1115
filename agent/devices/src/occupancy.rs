//! Detects and describes what occupies each device: processes or leftover memory.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;

use runyard_types::ByteSize;

use crate::{DeviceInfo, DeviceSample};

/// The most unattributed memory that is assumed to be the driver's own, until the device's baseline
/// is known.
const DRIVER_MEMORY_MAX: ByteSize = ByteSize(512 << 20);
/// Allowed growth above the baseline. A killed process that has not released the device leaves more
/// than this.
const BASELINE_TOLERANCE: ByteSize = ByteSize(128 << 20);

/// A description of each device's occupant, by UUID. Devices that the driver reports as empty are
/// omitted.
pub(crate) type DeviceOccupants = BTreeMap<String, String>;

/// Describes device occupants. Caches user names and each device's baseline of driver memory.
#[derive(Debug, Default)]
pub(crate) struct OccupancyTracker {
    /// User names by UID. Cached because a lookup may involve a network request.
    user_names: BTreeMap<u32, String>,
    /// The baseline of each device: the lowest memory usage seen while it had no process.
    baselines: BTreeMap<String, ByteSize>,
    /// The number of the driver helper process that measured the baselines. A new helper may have
    /// a different driver that uses more memory.
    helper_id: u32,
}

impl OccupancyTracker {
    /// Returns the occupants of the devices read by helper number `helper_id`. May block, so do not
    /// call it while holding a lock.
    pub(crate) fn find_occupants(
        &mut self,
        helper_id: u32,
        polled: &[(DeviceInfo, DeviceSample)],
    ) -> DeviceOccupants {
        if std::mem::replace(&mut self.helper_id, helper_id) != helper_id {
            self.baselines.clear();
        }

        let occupants = polled.iter().filter_map(|(info, sample)| {
            let description = self.describe_occupant(sample)?;
            Some((info.uuid.clone(), description))
        });
        occupants.collect()
    }

    fn describe_occupant(&mut self, sample: &DeviceSample) -> Option<String> {
        let processes = sample.processes.as_deref().unwrap_or_default();
        if let Some(first) = processes.first() {
            let unlisted = processes.len() - 1;
            let suffix =
                if unlisted > 0 { format!(", and {unlisted} more") } else { String::new() };
            return Some(format!("pid {}, {}{suffix}", first.pid, self.owner(first.pid)));
        }

        let unattributed = sample.memory_unowned?;
        let baseline = self.baselines.get(&sample.uuid).copied();
        if unattributed
            > baseline.map_or(DRIVER_MEMORY_MAX, |baseline| {
                ByteSize(baseline.get() + BASELINE_TOLERANCE.get())
            })
        {
            return Some(format!("{unattributed} in use, but the driver lists no process"));
        }
        self.baselines.insert(
            sample.uuid.clone(),
            baseline.map_or(unattributed, |baseline| baseline.min(unattributed)),
        );
        None
    }

    /// Returns the name of the user who owns process `pid`.
    fn owner(&mut self, pid: u32) -> &str {
        let Ok(process) = std::fs::metadata(format!("/proc/{pid}")) else {
            return "a process not visible to the agent";
        };
        let uid = process.uid();
        self.user_names.entry(uid).or_insert_with(|| {
            match nix::unistd::User::from_uid(nix::unistd::Uid::from_raw(uid)) {
                Ok(Some(user)) => user.name,
                _ => format!("user {uid}"),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unowned_gpu_memory_counts_as_in_use_only_above_driver_baseline() {
        let mut users = OccupancyTracker::default();
        let mut is_used = |helper_id, mib: u64| {
            let memory_unowned = Some(ByteSize(mib << 20));
            let uuid = "a".to_owned();
            let sample = DeviceSample { uuid, memory_unowned, ..DeviceSample::default() };
            let info = DeviceInfo { uuid: "a".into(), ..DeviceInfo::default() };
            !users.find_occupants(helper_id, &[(info, sample)]).is_empty()
        };
        assert!(is_used(1, 600), "it was so before anybody looked");
        assert!(!is_used(1, 400));
        assert!(!is_used(1, 4));
        assert!(is_used(1, 300), "what a killed program leaves");
        assert!(!is_used(1, 100), "the driver may keep some more");
        assert!(!is_used(2, 300), "it may be a new driver");
        assert!(is_used(2, 600));
    }
}
