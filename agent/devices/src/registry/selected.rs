//! Matches the owner's selection with the host's devices.

use super::DeviceRegistry;
use crate::DeviceInfo;
use crate::selection::GpuSelection;

impl DeviceRegistry {
    /// Returns whether the owner gave a device to Runyard. A GPU stands for its MIG instances too.
    pub(crate) fn is_selected(&self, info: &DeviceInfo) -> bool {
        let GpuSelection::Only(names) = &self.policy.selection else { return true };
        let mut uuids = names.iter().filter_map(|name| self.uuid_of(name));
        uuids.any(|uuid| uuid == info.uuid || uuid == info.physical_uuid())
    }

    /// Returns the selection's names that denote no device, or several.
    pub(crate) fn unmatched_names(&self) -> Vec<String> {
        let GpuSelection::Only(names) = &self.policy.selection else { return Vec::new() };
        names.iter().filter(|name| self.uuid_of(name).is_none()).cloned().collect()
    }

    fn uuid_of(&self, name: &str) -> Option<&str> {
        if let Ok(index) = name.parse::<u32>() {
            // A GPU that was lost before this agent started is known only from the records.
            let recorded = self.devices.iter().find(|(info, _)| info.index == index);
            let first = self.first_uuids.get(&index).map(String::as_str);
            return first.or(recorded.map(|(info, _)| info.physical_uuid()));
        }

        let uuids = self.devices.iter().map(|(info, _)| info.uuid.as_str());
        let mut matches = uuids.filter(|uuid| uuid.starts_with(name));
        matches.next().filter(|_| matches.next().is_none())
    }
}
