//! The resources that a worker requests.

use serde::{Deserialize, Serialize};

use crate::gpu_share::{GpuShare, WHOLE_GPU, mig_profile};
use crate::{ByteSize, Constraints, CpuMilli, Taint, gpu_model};

/// Bounds on a device's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMemory {
    pub min: Option<ByteSize>,
    pub max: Option<ByteSize>,
}

/// The GPUs, or the part of one, requested for each worker.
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
    /// The part of a device to request instead of all of it. `count` is then 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<GpuShare>,
    /// The profile of the MIG instance to request, such as `2g.20gb`. `count` is then 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mig: Option<String>,
}

impl GpuRequest {
    /// Returns whether a device with this model name is of an acceptable model. Case is ignored.
    pub fn accepts_model(&self, name: &str) -> bool {
        let matches = |model: &String| {
            if !self.whole_words {
                return name.to_lowercase().contains(&model.to_lowercase());
            }

            let matches_mig_instance =
                self.mig.is_some() && gpu_model::matches_words(&format!("{model} MIG"), name);
            matches_mig_instance || gpu_model::matches_words(model, name)
        };
        self.models.is_empty() || self.models.iter().any(matches)
    }

    /// Returns whether a device with this model name is a MIG instance of the requested profile.
    /// Any device is accepted if no profile is requested.
    pub fn accepts_mig_profile(&self, device_model: &str) -> bool {
        self.mig.as_ref().is_none_or(|requested| {
            mig_profile(device_model).is_some_and(|profile| profile.eq_ignore_ascii_case(requested))
        })
    }

    /// Returns the thousandths that the request takes of each device with this much memory:
    /// [`WHOLE_GPU`] without a share, and more than that if the share does not fit.
    pub fn thousandths_of(&self, device_memory: ByteSize) -> u32 {
        self.share.map_or(WHOLE_GPU, |share| share.thousandths_of(device_memory))
    }

    /// Replaces a share by a whole device that has at least the share's memory.
    pub fn widen_to_whole_device(&mut self) {
        if let Some(GpuShare::Memory(bytes)) = self.share.take() {
            self.memory.min = self.memory.min.max(Some(bytes));
        }
    }

    /// Returns whether a share or a MIG profile is requested.
    pub fn is_partial(&self) -> bool {
        self.share.is_some() || self.mig.is_some()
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

    /// Returns whether a replica with these resources may use a pool's nodes.
    pub fn tolerates_pools(&self) -> bool {
        let mut tolerations = self.constraints.iter().flat_map(|it| &it.tolerations);
        tolerations.any(|it| it.as_str() == crate::constraints::POOL_TOLERATION)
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
    /// One process per device, started by the `torchrun` of the stage's environment.
    Torchrun,
    /// One process per device, started by Hugging Face's `accelerate launch`.
    Accelerate,
    /// One process per device, started by DeepSpeed's launcher.
    Deepspeed,
    /// One process per device, started by `mpirun`.
    Mpi,
}
