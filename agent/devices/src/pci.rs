//! Addresses on the PCI bus, which the driver and the kernel write each in its own way.

use std::fmt;
use std::path::Path;

/// Where the kernel lists the devices of the bus.
pub(crate) const DEVICES: &str = "/sys/bus/pci/devices";

/// A place on the bus, without the functions of what is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PciAddress {
    domain: u32,
    bus: u32,
    slot: u32,
}

impl PciAddress {
    /// Reads `00000000:3B:00.0`, as the driver has it, or `0000:3b:00`, as the kernel's log does.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (place, _) = text.split_once('.').unwrap_or((text, ""));
        let numbers: Result<Vec<u32>, _> =
            place.split(':').map(|part| u32::from_str_radix(part, 16)).collect();
        let [domain, bus, slot] = numbers.ok()?.try_into().ok()?;
        Some(Self { domain, bus, slot })
    }

    /// The NUMA node that it is nearest to, by the kernel's list of `devices`. The driver's own call is for hosts whose GPUs
    /// are NUMA nodes themselves.
    pub(crate) fn numa_node(self, devices: &Path) -> Option<u32> {
        let told = std::fs::read_to_string(devices.join(format!("{self}.0/numa_node"))).ok()?;
        // -1 says that there is none.
        told.trim().parse().ok()
    }
}

impl fmt::Display for PciAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04x}:{:02x}:{:02x}", self.domain, self.bus, self.slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn driver_and_kernel_mean_the_same_place() {
        let place = PciAddress::parse("00000000:3B:00.0").expect("the driver's way");
        assert_eq!(PciAddress::parse("0000:3b:00"), Some(place));
        assert_eq!(place.to_string(), "0000:3b:00");
        for other in ["", "3b:00", "0000:3b:00:00", "0000:xy:00", "[7]"] {
            assert_eq!(PciAddress::parse(other), None, "{other}");
        }
    }

    #[test]
    fn a_numa_node_is_the_kernels_word_and_minus_one_is_none() {
        let devices = tempfile::tempdir().expect("a folder");
        let node = |address: &str, told: &str| {
            let own = devices.path().join(address);
            std::fs::create_dir(&own).expect("a device");
            std::fs::write(own.join("numa_node"), told).expect("written");
            PciAddress::parse(address).expect("an address").numa_node(devices.path())
        };
        assert_eq!(node("0000:3b:00.0", "1\n"), Some(1));
        assert_eq!(node("0000:af:00.0", "-1\n"), None);
        assert_eq!(PciAddress::parse("0000:01:00").expect("one").numa_node(devices.path()), None);
    }
}
