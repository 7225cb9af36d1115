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
const MIG_MINORS_PATH: &str = "/proc/driver/nvidia-caps/mig-minors";

/// Returns the device file of a physical GPU, or nothing if the driver does not report its minor
/// number.
pub(crate) fn gpu_device_files(device: &Device<'_>) -> Vec<PathBuf> {
    device.minor_number().ok().map(device_file).into_iter().collect()
}

/// Returns the device files of all physical GPUs in `/dev`, without consulting the driver.
pub(crate) fn all_gpu_device_files() -> Vec<PathBuf> {
    let is_gpu_file = |name: &str| {
        let number = name.strip_prefix("nvidia");
        number.is_some_and(|digits| {
            !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
        })
    };
    let entries = std::fs::read_dir("/dev").into_iter().flatten().flatten();
    entries
        .filter(|file| file.file_name().to_str().is_some_and(is_gpu_file))
        .map(|file| file.path())
        .collect()
}

/// Reads the kernel's list of MIG minor numbers for [`mig_instance_files`]. Empty if there are no
/// MIG instances.
pub(crate) fn read_mig_minors() -> String {
    std::fs::read_to_string(MIG_MINORS_PATH).unwrap_or_default()
}

/// Returns the device files of a MIG instance: its parent's, plus its own capability files if they
/// can be determined.
pub(crate) fn mig_instance_files(
    nvml: &Nvml,
    parent: &Device<'_>,
    instance_device: &Device<'_>,
    mig_minors: &str,
) -> Vec<PathBuf> {
    let mut files = gpu_device_files(parent);
    if let (Ok(minor), Some((gpu_instance, compute_instance))) =
        (parent.minor_number(), instance_ids(nvml, instance_device))
    {
        files.extend(
            capability_files(mig_minors, minor, gpu_instance, compute_instance)
                .into_iter()
                .flatten(),
        );
    }
    files
}

fn device_file(minor: u32) -> PathBuf {
    format!("/dev/nvidia{minor}").into()
}

/// Returns the GPU instance ID (memory partition) and compute instance ID of a MIG instance.
fn instance_ids(nvml: &Nvml, instance_device: &Device<'_>) -> Option<(u32, u32)> {
    let library = nvml.lib();
    let get_gpu_instance = library.nvmlDeviceGetGpuInstanceId.as_ref().ok()?;
    let get_compute_instance = library.nvmlDeviceGetComputeInstanceId.as_ref().ok()?;

    let (mut gpu_instance, mut compute_instance): (c_uint, c_uint) = (0, 0);
    // SAFETY: the handle belongs to this library and lives as long as `instance_device`. Each call
    // writes one integer through a valid pointer.
    let statuses = unsafe {
        [
            get_gpu_instance(instance_device.handle(), &mut gpu_instance),
            get_compute_instance(instance_device.handle(), &mut compute_instance),
        ]
    };
    (statuses == [0, 0]).then_some((gpu_instance, compute_instance))
}

/// Looks up the capability files of a GPU instance and its compute instance in the kernel's list.
fn capability_files(
    mig_minors: &str,
    minor: u32,
    gpu_instance: u32,
    compute_instance: u32,
) -> Option<[PathBuf; 2]> {
    let capability_file = |name: String| {
        let number =
            mig_minors.lines().find_map(|line| line.strip_prefix(&*name)?.strip_prefix(' '));
        Some(format!("/dev/nvidia-caps/nvidia-cap{}", number?.trim()).into())
    };
    Some([
        capability_file(format!("gpu{minor}/gi{gpu_instance}/access"))?,
        capability_file(format!("gpu{minor}/gi{gpu_instance}/ci{compute_instance}/access"))?,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mig_capability_files_are_resolved_from_kernel_minor_list() {
        let numbers = "config 1\nmonitor 2\ngpu0/gi1/access 12\ngpu0/gi1/ci0/access 13\n\
                       gpu0/gi11/access 102\ngpu1/gi1/access 147\ngpu1/gi1/ci0/access 148\n";
        let capability_files =
            |minor, (gpu, compute)| capability_files(numbers, minor, gpu, compute);
        let files = |numbers: [u32; 2]| {
            Some(numbers.map(|n| format!("/dev/nvidia-caps/nvidia-cap{n}").into()))
        };
        assert_eq!(capability_files(0, (1, 0)), files([12, 13]));
        assert_eq!(capability_files(1, (1, 0)), files([147, 148]));
        assert_eq!(capability_files(0, (1, 1)), None);
    }
}
