//! The files by which programs get at a device: a host decides by them who can use it.
//!
//! Each device has one. Instances of a device in MIG mode share it, and have files more: who can open those may use their memory
//! and their processors.
#![expect(unsafe_code, reason = "two calls that the driver's wrapper lacks")]

use std::ffi::c_uint;
use std::path::PathBuf;

use nvml_wrapper::{Device, Nvml};

/// Lists these further files by their numbers, a line each: `gpu0/gi7/ci0/access 68`.
const NUMBERS: &str = "/proc/driver/nvidia-caps/mig-minors";

/// That of a whole device; none where the driver does not tell its number.
pub(crate) fn of_device(device: &Device<'_>) -> Vec<PathBuf> {
    device.minor_number().ok().map(file).into_iter().collect()
}

/// Those of all whole devices of this host, whatever the driver says.
pub(crate) fn of_all_devices() -> Vec<PathBuf> {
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

/// The kernel's list for [`of_slice`]; empty where there are no instances.
pub(crate) fn numbers() -> String {
    std::fs::read_to_string(NUMBERS).unwrap_or_default()
}

/// Those of an instance: its device's, and its own as far as it is known which they are.
pub(crate) fn of_slice(
    nvml: &Nvml,
    parent: &Device<'_>,
    slice: &Device<'_>,
    numbers: &str,
) -> Vec<PathBuf> {
    let mut files = of_device(parent);
    if let (Ok(device), Some(instance)) = (parent.minor_number(), instance(nvml, slice)) {
        files.extend(keys(numbers, device, instance).into_iter().flatten());
    }
    files
}

fn file(device: u32) -> PathBuf {
    format!("/dev/nvidia{device}").into()
}

/// The numbers of an instance's part of the memory, and of its part of the processors in that.
fn instance(nvml: &Nvml, slice: &Device<'_>) -> Option<(u32, u32)> {
    let library = nvml.lib();
    let memory = library.nvmlDeviceGetGpuInstanceId.as_ref().ok()?;
    let processors = library.nvmlDeviceGetComputeInstanceId.as_ref().ok()?;
    let (mut one, mut other): (c_uint, c_uint) = (0, 0);
    // SAFETY: the handle is of this library and lives as long as `slice`; both calls write one number to where they are told.
    let said =
        unsafe { [memory(slice.handle(), &mut one), processors(slice.handle(), &mut other)] };
    (said == [0, 0]).then_some((one, other))
}

/// The files for both parts of an instance, by the kernel's list.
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
    fn the_keys_of_an_instance_are_found_by_the_kernels_list() {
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
