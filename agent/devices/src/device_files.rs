//! Finds the device files through which processes access a GPU. The host controls access to a GPU
//! through these files.
//!
//! Each GPU has one device file. MIG instances share their parent's file and have additional
//! capability files, which grant access to the instance's memory and compute units.
#![expect(unsafe_code, reason = "two calls that the driver's wrapper lacks")]

use std::ffi::c_uint;
use std::path::PathBuf;

use nvml_wrapper::{Device, Nvml};

/// Lists the minor numbers of the MIG capability files, one per line: `gpu0/gi7/ci0/access 68`.
const NUMBERS: &str = "/proc/driver/nvidia-caps/mig-minors";

/// Returns the device file of a physical GPU, or nothing if the driver does not report its minor
/// number.
pub(crate) fn gpu_device_files(device: &Device<'_>) -> Vec<PathBuf> {
    device.minor_number().ok().map(file).into_iter().collect()
}

/// Returns the device files of all physical GPUs in `/dev`, without consulting the driver.
pub(crate) fn all_gpu_device_files() -> Vec<PathBuf> {
    let is_one = |name: &str| {
        let number = name.strip_prefix("nvidia");
        number.is_some_and(|n| !n.is_empty() && n.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let found = std::fs::read_dir("/dev").into_iter().flatten().flatten();
    found
        .filter(|file| file.file_name().to_str().is_some_and(is_one))
        .map(|file| file.path())
        .collect()
}

/// Reads the kernel's list of MIG minor numbers for [`of_slice`]. Empty if there are no MIG
/// instances.
pub(crate) fn numbers() -> String {
    std::fs::read_to_string(NUMBERS).unwrap_or_default()
}

/// Returns the device files of a MIG instance: its parent's, plus its own capability files if they
/// can be determined.
pub(crate) fn of_slice(
    nvml: &Nvml,
    parent: &Device<'_>,
    slice: &Device<'_>,
    numbers: &str,
) -> Vec<PathBuf> {
    let mut files = gpu_device_files(parent);
    if let (Ok(device), Some(instance)) = (parent.minor_number(), instance(nvml, slice)) {
        files.extend(keys(numbers, device, instance).into_iter().flatten());
    }
    files
}

fn file(device: u32) -> PathBuf {
    format!("/dev/nvidia{device}").into()
}

/// Returns the GPU instance ID (memory partition) and compute instance ID of a MIG instance.
fn instance(nvml: &Nvml, slice: &Device<'_>) -> Option<(u32, u32)> {
    let library = nvml.lib();
    let memory = library.nvmlDeviceGetGpuInstanceId.as_ref().ok()?;
    let processors = library.nvmlDeviceGetComputeInstanceId.as_ref().ok()?;
    let (mut one, mut other): (c_uint, c_uint) = (0, 0);
    // SAFETY: the handle belongs to this library and lives as long as `slice`. Each call writes one
    // integer through a valid pointer.
    let said =
        unsafe { [memory(slice.handle(), &mut one), processors(slice.handle(), &mut other)] };
    (said == [0, 0]).then_some((one, other))
}

/// Looks up the capability files of a GPU instance and its compute instance in the kernel's list.
fn keys(numbers: &str, device: u32, (memory, processors): (u32, u32)) -> Option<[PathBuf; 2]> {
    let key = |name: String| {
        let number = numbers.lines().find_map(|line| line.strip_prefix(&*name)?.strip_prefix(' '));
        Some(format!("/dev/nvidia-caps/nvidia-cap{}", number?.trim()).into())
    };
    Some([
        key(format!("gpu{device}/gi{memory}/access"))?,
        key(format!("gpu{device}/gi{memory}/ci{processors}/access"))?,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mig_capability_files_are_resolved_from_kernel_minor_list() {
        let numbers = "config 1\nmonitor 2\ngpu0/gi1/access 12\ngpu0/gi1/ci0/access 13\n\
                       gpu0/gi11/access 102\ngpu1/gi1/access 147\ngpu1/gi1/ci0/access 148\n";
        let keys = |device, instance| keys(numbers, device, instance);
        let files = |numbers: [u32; 2]| {
            Some(numbers.map(|n| format!("/dev/nvidia-caps/nvidia-cap{n}").into()))
        };
        assert_eq!(keys(0, (1, 0)), files([12, 13]));
        assert_eq!(keys(1, (1, 0)), files([147, 148]));
        assert_eq!(keys(0, (1, 1)), None);
    }
}
