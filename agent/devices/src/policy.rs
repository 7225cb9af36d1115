//! The owner's settings for which GPUs take work.

use runyard_types::ByteSize;
use serde::{Deserialize, Serialize};

use crate::selection::GpuSelection;
use crate::{DeviceInfo, DeviceProcess, DeviceSample};

/// Which real GPUs are offered, and how much use by others makes one busy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GpuPolicy {
    pub selection: GpuSelection,
    /// A process that only computes makes a GPU busy if it uses more memory than this.
    pub busy_process_memory: ByteSize,
    /// Memory of no listed process makes a GPU busy above this percentage of its size.
    pub busy_unlisted_percent: u8,
}

impl Default for GpuPolicy {
    fn default() -> Self {
        Self {
            selection: GpuSelection::All,
            busy_process_memory: ByteSize(512 << 20),
            busy_unlisted_percent: 25,
        }
    }
}

impl GpuPolicy {
    /// Returns whether a process of `sample` makes its GPU busy. One of unknown size, as under WSL2,
    /// may have all of the memory in use.
    pub fn is_occupant(&self, process: &DeviceProcess, sample: &DeviceSample) -> bool {
        let memory = process.memory_used.or(sample.memory_used);
        !process.is_graphics && memory.is_none_or(|memory| memory > self.busy_process_memory)
    }

    /// Returns the processes that make a GPU busy.
    pub(crate) fn occupants(&self, sample: &DeviceSample) -> Vec<DeviceProcess> {
        let processes = sample.processes.iter().flatten();
        processes.filter(|process| self.is_occupant(process, sample)).copied().collect()
    }

    /// Returns the memory of no listed process, if it makes a GPU busy.
    pub(crate) fn excess_unlisted_memory(
        &self,
        info: &DeviceInfo,
        sample: &DeviceSample,
    ) -> Option<ByteSize> {
        let limit = info.memory?.get().saturating_mul(self.busy_unlisted_percent.into()) / 100;
        sample.memory_unowned.filter(|unlisted| unlisted.get() > limit)
    }
}
