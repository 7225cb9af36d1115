//! Detects and describes what occupies each device: processes or leftover memory.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;

use crate::policy::GpuPolicy;
use crate::{DeviceInfo, DeviceSample};

/// A description of each device's occupant, by UUID. Devices that are not busy are omitted.
pub(crate) type DeviceOccupants = BTreeMap<String, String>;

/// Describes device occupants.
#[derive(Debug, Default)]
pub(crate) struct OccupancyTracker {
    /// User names by UID. Cached because a lookup may involve a network request.
    user_names: BTreeMap<u32, String>,
}

impl OccupancyTracker {
    /// Returns the occupants of the devices. May block, so do not call it while holding a lock.
    pub(crate) fn find_occupants(
        &mut self,
        policy: &GpuPolicy,
        polled: &[(DeviceInfo, DeviceSample)],
    ) -> DeviceOccupants {
        let occupants = polled.iter().filter_map(|(info, sample)| {
            let description = self.describe_occupant(policy, info, sample)?;
            Some((info.uuid.clone(), description))
        });
        occupants.collect()
    }

    fn describe_occupant(
        &mut self,
        policy: &GpuPolicy,
        info: &DeviceInfo,
        sample: &DeviceSample,
    ) -> Option<String> {
        let processes = policy.occupants(sample);
        if let Some(first) = processes.first() {
            let unlisted = processes.len() - 1;
            let suffix =
                if unlisted > 0 { format!(", and {unlisted} more") } else { String::new() };
            return Some(format!("pid {}, {}{suffix}", first.pid, self.owner(first.pid)));
        }

        let unlisted = policy.excess_unlisted_memory(info, sample)?;
        Some(format!(
            "{unlisted} in use, but the driver lists no process for it; the limit is --gpu-busy-unlisted"
        ))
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
