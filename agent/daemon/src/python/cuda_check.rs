//! Detects packages that need a newer CUDA than the node's driver supports. PyTorch then reports
//! that CUDA is unavailable, and most scripts train on the CPU while they hold the GPUs.

use std::ffi::OsString;
use std::path::Path;

use runyard_devices::{DeviceManager, FIRST_POLL_TIMEOUT};
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::environment::{CudaRequirement, required_cuda};

use crate::fault::WorkerFailure;

/// Describes the problem if the worker has GPUs that the packages in `environment` cannot use.
pub(crate) fn cuda_mismatch(
    devices: &DeviceManager,
    spec: &WorkerSpec,
    environment: &Path,
) -> Result<Option<String>, WorkerFailure> {
    if crate::worker_spec::command_devices(spec).is_empty() || has_forward_compatibility(spec) {
        return Ok(None);
    }
    let Some(required) = required_cuda(environment) else { return Ok(None) };

    let polled = devices.wait_for_first_poll(FIRST_POLL_TIMEOUT);
    polled.map_err(|error| WorkerFailure::system_error_from(&error))?;
    let mut assigned =
        devices.inventory().into_iter().filter(|device| spec.devices.contains(&device.uuid));
    Ok(assigned.find_map(|device| {
        describe_mismatch(&required, device.cuda.as_deref()?, device.driver.as_deref())
    }))
}

/// Returns whether the stage loads NVIDIA's `cuda-compat` libraries, with which an older driver runs
/// newer code.
fn has_forward_compatibility(spec: &WorkerSpec) -> bool {
    const NAME: &str = "LD_LIBRARY_PATH";
    let paths = spec.env.get(NAME).map(OsString::from).or_else(|| std::env::var_os(NAME));
    std::env::split_paths(&paths.unwrap_or_default())
        .any(|dir| dir.to_string_lossy().contains("compat") && dir.join("libcuda.so.1").exists())
}

fn describe_mismatch(
    required: &CudaRequirement,
    supported: &str,
    driver: Option<&str>,
) -> Option<String> {
    let CudaRequirement { major, package } = required;
    let supported_major: u32 = supported.split('.').next()?.parse().ok()?;
    let driver = driver.map(|version| format!(" {version}")).unwrap_or_default();
    (supported_major < *major).then(|| {
        format!(
            "{package} is built for CUDA {major}, but this node's driver{driver} supports only CUDA \
             {supported}, so the stage cannot use its GPUs with it; install packages built for CUDA \
             {supported_major}, upgrade the driver, or select newer nodes with `gpu: {{ cuda: {major} }}`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_major_version_is_a_mismatch() {
        let required = CudaRequirement { major: 13, package: "torch 2.16.0".into() };
        let text = describe_mismatch(&required, "12.4", Some("550.54")).expect("a mismatch");
        for part in ["torch 2.16.0", "CUDA 13", "550.54", "CUDA 12.4", "gpu: { cuda:"] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(describe_mismatch(&required, "13.0", None), None);
    }
}
