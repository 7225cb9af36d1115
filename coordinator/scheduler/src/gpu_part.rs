//! How much of a device a request takes, resolved for each kind of device in the fleet.

use runyard_types::{GpuRequest, GpuShare, WHOLE_GPU};

use crate::constraints::{accepts_mig, provides_part};
use crate::view::{ClusterView, DeviceState};

/// The form in which a class of equivalent demands takes its devices. Vectors are indexed by device
/// kind, a group of interchangeable devices.
#[derive(Clone)]
pub(crate) enum GpuPart {
    /// Whole devices. A request for one device also accepts any MIG instance.
    Whole,
    /// A MIG instance of one profile. Holds whether each kind is such an instance.
    MigInstance(Vec<bool>),
    /// A share of a GPU.
    Share {
        share: GpuShare,
        /// The size of the share on each kind, or `None` if the kind is too small or a MIG
        /// instance.
        thousandths: Vec<Option<u32>>,
        /// Whether the worker must have the device to itself, and so takes all of it. Workers on
        /// one device are not isolated, so this applies to code from a fork.
        is_exclusive: bool,
    },
}

impl GpuPart {
    pub(crate) fn new(gpu: &GpuRequest, is_exclusive: bool, view: &ClusterView<'_>) -> Self {
        let kinds = view.device_of_each_kind.iter();
        match gpu.share {
            _ if gpu.count == 0 => Self::Whole,
            Some(share) => {
                let sizes = kinds.map(|device| {
                    provides_part(gpu, device).then(|| share.thousandths_of(device.memory))
                });
                Self::Share { share, thousandths: sizes.collect(), is_exclusive }
            }
            None if gpu.mig.is_some() => {
                Self::MigInstance(kinds.map(|device| provides_part(gpu, device)).collect())
            }
            None => Self::Whole,
        }
    }

    /// Returns whether `device` can be one of a worker's `count` devices in this form.
    pub(crate) fn suits(&self, device: &DeviceState<'_>, count: usize) -> bool {
        match self {
            Self::Whole => !device.is_mig_instance || accepts_mig(count),
            Self::MigInstance(kinds) => kinds[device.kind],
            Self::Share { thousandths, .. } => thousandths[device.kind].is_some(),
        }
    }

    /// Returns the request's share if the worker may have neighbours on its device.
    pub(crate) fn non_exclusive_share(&self) -> Option<GpuShare> {
        match self {
            Self::Share { share, is_exclusive: false, .. } => Some(*share),
            Self::Whole | Self::MigInstance(_) | Self::Share { .. } => None,
        }
    }

    /// Returns the thousandths that a worker takes of a suitable device.
    pub(crate) fn thousandths_of(&self, device: &DeviceState<'_>) -> u32 {
        match self {
            Self::Share { thousandths, is_exclusive: false, .. } => {
                thousandths[device.kind].unwrap_or(WHOLE_GPU)
            }
            Self::Whole | Self::MigInstance(_) | Self::Share { .. } => WHOLE_GPU,
        }
    }

    /// Returns the fewest thousandths that a worker takes of a device of any kind.
    pub(crate) fn smallest_thousandths(&self) -> u32 {
        match self {
            Self::Share { thousandths, is_exclusive: false, .. } => {
                thousandths.iter().flatten().copied().min().unwrap_or(WHOLE_GPU)
            }
            Self::Whole | Self::MigInstance(_) | Self::Share { .. } => WHOLE_GPU,
        }
    }
}
