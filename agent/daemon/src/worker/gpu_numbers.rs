//! Decides whether `CUDA_VISIBLE_DEVICES` can hold `0..n-1` instead of UUIDs, which vLLM and
//! DeepSpeed cannot parse.
//!
//! The driver numbers the GPUs that a process can open, so the numbers denote the worker's own GPUs
//! only if all others are hidden. The worker therefore starts with UUIDs, and the shim or the
//! container replaces them after checking that.

use std::ffi::OsString;
use std::path::PathBuf;

use runyard_devices::DeviceInfo;
use runyard_proto::agent::WorkerSpec;

/// The numbering of a worker's GPUs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GpuNumbers {
    /// The worker's UUIDs, in the order of their numbers.
    pub(super) uuids: Vec<String>,
    /// The device files of all other GPUs.
    pub(super) other_gpu_files: Vec<PathBuf>,
    /// The variables that apply if none of `other_gpu_files` can be opened.
    pub(super) variables: Vec<(OsString, OsString)>,
}

/// Numbers a worker's GPUs, from pipeline version 2 on. `all_files` are the device files of the
/// host's GPUs, including any that the driver does not list. Returns `None` if the worker must use
/// UUIDs.
pub(super) fn gpu_numbers(
    spec: &WorkerSpec,
    inventory: &[DeviceInfo],
    mut all_files: Vec<PathBuf>,
) -> Option<GpuNumbers> {
    // A GPU whose device file is unknown cannot be hidden.
    let is_unknown = |gpu: &DeviceInfo| !gpu.simulated && gpu.files.is_empty();
    if spec.pipeline_version < 2 || spec.devices.is_empty() || inventory.iter().any(is_unknown) {
        return None;
    }

    let whole_gpu = |uuid: &String| {
        inventory.iter().find(|gpu| gpu.uuid == *uuid && !gpu.simulated && gpu.mig_parent.is_none())
    };
    let mut assigned = spec.devices.iter().map(whole_gpu).collect::<Option<Vec<_>>>()?;
    assigned.sort_by_key(|gpu| gpu.index);
    if assigned.iter().all(|gpu| gpu.pci.is_some()) {
        assigned.sort_by_key(|gpu| gpu.pci.as_deref().map(str::to_ascii_lowercase));
    }
    all_files.retain(|file| !assigned.iter().any(|gpu| gpu.files.contains(file)));

    let numbers: Vec<String> = (0..assigned.len()).map(|number| number.to_string()).collect();
    let is_set = |name: &str| {
        spec.env.contains_key(name) || spec.secrets.iter().any(|secret| secret == name)
    };
    let variables =
        [("CUDA_VISIBLE_DEVICES", numbers.join(",")), ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".into())];
    let variables = variables.into_iter().filter(|(name, _)| !is_set(name));
    Some(GpuNumbers {
        uuids: assigned.iter().map(|gpu| gpu.uuid.clone()).collect(),
        other_gpu_files: all_files,
        variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(index: u32) -> PathBuf {
        format!("/dev/nvidia{index}").into()
    }

    /// Numbers the GPUs 0 and 2 of three, after applying `change`. A fourth has only a device file.
    fn numbers(change: impl FnOnce(&mut WorkerSpec, &mut [DeviceInfo])) -> Option<GpuNumbers> {
        let mut gpus = [(0, "B1"), (1, "3B"), (2, "a1")].map(|(index, bus)| DeviceInfo {
            index,
            uuid: format!("GPU-{index}"),
            pci: Some(format!("00000000:{bus}:00.0")),
            files: vec![file(index)],
            ..DeviceInfo::default()
        });
        let devices = vec!["GPU-0".into(), "GPU-2".into()];
        let mut spec = WorkerSpec { pipeline_version: 2, devices, ..WorkerSpec::default() };
        change(&mut spec, &mut gpus);
        gpu_numbers(&spec, &gpus, (0..4).map(file).collect())
    }

    #[test]
    fn gpus_are_numbered_in_bus_order_and_all_other_files_must_be_hidden() {
        let found = numbers(|_, _| {}).expect("numbers");
        assert_eq!(found.uuids, ["GPU-2", "GPU-0"]);
        assert_eq!(found.other_gpu_files, [file(1), file(3)]);
        let expected = [("CUDA_VISIBLE_DEVICES", "0,1"), ("CUDA_DEVICE_ORDER", "PCI_BUS_ID")];
        assert_eq!(found.variables, expected.map(|(name, value)| (name.into(), value.into())));
    }

    #[test]
    fn version_1_mig_simulated_and_unhideable_gpus_keep_uuids() {
        assert_eq!(numbers(|spec, _| spec.pipeline_version = 1), None);
        assert_eq!(numbers(|spec, _| spec.devices.clear()), None);
        assert_eq!(numbers(|spec, _| spec.devices.push("GPU-gone".into())), None);
        assert_eq!(numbers(|_, gpus| gpus[0].mig_parent = Some("GPU-9".into())), None);
        assert_eq!(numbers(|_, gpus| gpus[0].simulated = true), None);
        assert_eq!(numbers(|_, gpus| gpus[1].files.clear()), None);
    }

    #[test]
    fn variables_and_secrets_of_the_stage_win() {
        let found = numbers(|spec, _| {
            spec.env.insert("CUDA_VISIBLE_DEVICES".into(), "1".into());
            spec.secrets.push("CUDA_DEVICE_ORDER".into());
        });
        assert_eq!(found.expect("an order").variables, []);
    }
}
