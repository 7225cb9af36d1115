//! Parses PCI addresses, which the driver and the kernel format differently.

use std::fmt;
use std::path::Path;

/// The sysfs directory that lists PCI devices.
pub(crate) const SYSFS_DEVICES_DIR: &str = "/sys/bus/pci/devices";

/// A PCI address without the function number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PciAddress {
    domain: u32,
    bus: u32,
    slot: u32,
}

impl PciAddress {
    /// Parses the driver's format (`00000000:3B:00.0`) or the kernel log's (`0000:3b:00`).
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, _) = text.split_once('.').unwrap_or((text, ""));
        let numbers: Result<Vec<u32>, _> =
            address.split(':').map(|part| u32::from_str_radix(part, 16)).collect();
        let [domain, bus, slot] = numbers.ok()?.try_into().ok()?;
        Some(Self { domain, bus, slot })
    }

    /// Returns the nearest NUMA node according to the sysfs directory `devices`. The driver's own
    /// call is meant for hosts whose GPUs are NUMA nodes themselves.
    pub(crate) fn numa_node(self, devices: &Path) -> Option<u32> {
        let text = std::fs::read_to_string(devices.join(format!("{self}.0/numa_node"))).ok()?;
        // -1 means no NUMA node, and parses to `None`.
        text.trim().parse().ok()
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
    fn pci_address_parses_driver_and_kernel_formats_alike() {
        let place = PciAddress::parse("00000000:3B:00.0").expect("the driver's way");
        assert_eq!(PciAddress::parse("0000:3b:00"), Some(place));
        assert_eq!(place.to_string(), "0000:3b:00");
        for other in ["", "3b:00", "0000:3b:00:00", "0000:xy:00", "[7]"] {
            assert_eq!(PciAddress::parse(other), None, "{other}");
        }
    }

    #[test]
    fn numa_node_is_read_from_sysfs_and_minus_one_is_none() {
        let devices = tempfile::tempdir().expect("a folder");
        let node = |address: &str, contents: &str| {
            let device_dir = devices.path().join(address);
            std::fs::create_dir(&device_dir).expect("a device");
            std::fs::write(device_dir.join("numa_node"), contents).expect("written");
            PciAddress::parse(address).expect("an address").numa_node(devices.path())
        };
        assert_eq!(node("0000:3b:00.0", "1\n"), Some(1));
        assert_eq!(node("0000:af:00.0", "-1\n"), None);
        assert_eq!(PciAddress::parse("0000:01:00").expect("one").numa_node(devices.path()), None);
    }
}
