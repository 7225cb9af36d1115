//! The resources that a worker requests.

use serde::{Deserialize, Serialize};

use crate::{ByteSize, Constraints, CpuMilli, Taint, gpu_model};

/// Bounds on a device's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMemory {
    pub min: Option<ByteSize>,
    pub max: Option<ByteSize>,
}

/// The whole GPUs requested for each worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuRequest {
    /// Number of devices per node, or zero if none are needed.
    pub count: u32,
    /// Acceptable models; see [`Self::accepts_model`]. Empty accepts any model.
    #[serde(default)]
    pub models: Vec<String>,
    /// Whether `models` match whole words, as in version 2 of the pipeline file, and not substrings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub whole_words: bool,
    #[serde(default)]
    pub memory: DeviceMemory,
}

impl GpuRequest {
    /// Returns whether a device with this model name is of an acceptable model. Case is ignored.
    pub fn accepts_model(&self, name: &str) -> bool {
        let matches = |wanted: &String| match self.whole_words {
            true => gpu_model::matches_words(wanted, name),
            false => name.to_lowercase().contains(&wanted.to_lowercase()),
        };
        self.models.is_empty() || self.models.iter().any(matches)
    }
}

/// The resources allocated to each worker of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    pub gpu: GpuRequest,
    pub cpu: CpuMilli,
    pub memory: ByteSize,
    /// Placement constraints, if any. Boxed because few tasks have them and there may be many
    /// tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub constraints: Option<Box<Constraints>>,
}

impl Default for Resources {
    /// One CPU and no memory reservation.
    fn default() -> Self {
        Self {
            gpu: GpuRequest::default(),
            cpu: CpuMilli(1_000),
            memory: ByteSize::ZERO,
            constraints: None,
        }
    }
}

impl Resources {
    /// Modifies the placement constraints.
    pub fn constrain(&mut self, change: impl FnOnce(&mut Constraints)) {
        let mut constraints = self.constraints.take().unwrap_or_default();
        change(&mut constraints);
        self.constraints = (*constraints != Constraints::default()).then_some(constraints);
    }

    /// Returns whether the worker tolerates `taint`.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.constraints.as_ref().is_some_and(|constraints| constraints.tolerates(taint))
    }
}

/// How the processes of a gang are started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Launch {
    /// One process per node.
    #[default]
    None,
    /// One process per device, with PyTorch's environment variables set.
    PerGpu,
    /// One process per device, started by the `check_torchrun_stage` of the stage's environment.
    Torchrun,
}
