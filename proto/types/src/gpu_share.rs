//! Parts of a GPU: shares of a device that several workers use, and MIG profiles.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::units::{ByteSize, GpuMilli};

/// A whole device, in thousandths.
pub const WHOLE_GPU: u32 = 1_000;

/// The part of one device that a worker requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GpuShare {
    /// A fraction of whichever device the worker gets, from 1 to 999.
    Thousandths(u16),
    /// An amount of device memory, which is a different fraction of each model.
    Memory(ByteSize),
}

impl GpuShare {
    /// Returns the share in thousandths of a device with this much memory, rounded up and at least
    /// 1. It exceeds [`WHOLE_GPU`] if the device is too small or its memory is unknown (zero).
    pub fn thousandths_of(self, device_memory: ByteSize) -> u32 {
        let thousandths = match self {
            Self::Thousandths(thousandths) => u128::from(thousandths),
            Self::Memory(_) if device_memory == ByteSize::ZERO => u128::MAX,
            Self::Memory(bytes) => {
                (u128::from(bytes.0) * u128::from(WHOLE_GPU)).div_ceil(u128::from(device_memory.0))
            }
        };
        // Capped, so that callers can add shares without overflow.
        thousandths.clamp(1, u128::from(u16::MAX)) as u32
    }

    /// Returns how much memory the worker may use on a device that has `device_memory`.
    pub fn memory_of(self, device_memory: ByteSize) -> ByteSize {
        match self {
            Self::Memory(bytes) => bytes,
            Self::Thousandths(thousandths) => {
                let part = u128::from(thousandths).min(u128::from(WHOLE_GPU));
                ByteSize((u128::from(device_memory.0) * part / u128::from(WHOLE_GPU)) as u64)
            }
        }
    }
}

impl fmt::Display for GpuShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Thousandths(thousandths) => GpuMilli(u64::from(*thousandths)).fmt(f),
            Self::Memory(bytes) => bytes.fmt(f),
        }
    }
}

/// Returns the profile in the name of a MIG instance: `3g.40gb` in `NVIDIA H100 80GB HBM3 MIG 3g.40gb`.
pub fn mig_profile(device_model: &str) -> Option<&str> {
    device_model.split_whitespace().skip_while(|word| !word.eq_ignore_ascii_case("MIG")).nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GpuRequest;

    const GB: u64 = 1_000_000_000;

    #[test]
    fn memory_share_is_rounded_up_and_exceeds_a_device_that_is_too_small() {
        let share = GpuShare::Memory(ByteSize(10 * GB));
        let of = |gb| share.thousandths_of(ByteSize(gb * GB));
        assert_eq!([of(80), of(24), of(10), of(8)], [125, 417, 1_000, 1_250]);
        assert!(of(0) > WHOLE_GPU);
        assert_eq!(GpuShare::Memory(ByteSize(1)).thousandths_of(ByteSize(80 * GB)), 1);
        assert!(GpuShare::Memory(ByteSize(u64::MAX)).thousandths_of(ByteSize(1)) > WHOLE_GPU);
        assert_eq!(GpuRequest::default().thousandths_of(ByteSize::ZERO), WHOLE_GPU);
    }

    #[test]
    fn fraction_gets_its_part_of_the_memory() {
        assert_eq!(GpuShare::Thousandths(250).memory_of(ByteSize(80 * GB)), ByteSize(20 * GB));
        assert_eq!(GpuShare::Memory(ByteSize(GB)).memory_of(ByteSize(80 * GB)), ByteSize(GB));
    }

    #[test]
    fn mig_profile_matches_exactly() {
        let request = GpuRequest { mig: Some("2g.20gb".into()), ..GpuRequest::default() };
        assert!(request.accepts_mig_profile("NVIDIA A100-SXM4-80GB MIG 2g.20gb"));
        for other in ["A100 MIG 1c.2g.20gb", "A100 MIG 2g.20gb+me", "A100 MIG 3g.20gb", "A100"] {
            assert!(!request.accepts_mig_profile(other), "{other}");
            assert!(GpuRequest::default().accepts_mig_profile(other), "{other}");
        }
    }

    #[test]
    fn model_names_the_gpu_when_a_profile_is_requested() {
        let request = |model: &str| GpuRequest {
            models: vec![model.into()],
            whole_words: true,
            mig: Some("3g.40gb".into()),
            ..GpuRequest::default()
        };
        assert!(request("H100").accepts_model("NVIDIA H100 80GB HBM3 MIG 3g.40gb"));
        assert!(!request("A100").accepts_model("NVIDIA H100 80GB HBM3 MIG 3g.40gb"));
    }
}
