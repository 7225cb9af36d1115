//! Decides whether `CUDA_VISIBLE_DEVICES` can hold numbers instead of UUIDs, which vLLM and
//! DeepSpeed cannot parse.
//!
//! The driver numbers the GPUs that a process can open, so `0..n-1` denote the worker's own GPUs
//! only if all others are hidden. The worker therefore starts with UUIDs, and the shim or the
//! container replaces them after checking that. Where no GPU can be hidden, the numbers are the
//! GPUs' positions on the host.

use std::ffi::OsString;
use std::path::PathBuf;

use runyard_devices::{DeviceInfo, HealthStatus};
use runyard_proto::agent::WorkerSpec;

/// The numbering of a worker's GPUs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GpuNumbers {
    /// The worker's UUIDs, in the order of their numbers.
    pub(super) uuids: Vec<String>,
    /// The device files to hide: those of all other GPUs, or none.
    pub(super) other_gpu_files: Vec<PathBuf>,
    /// The variables that apply if none of `other_gpu_files` can be opened.
    pub(super) variables: Vec<(OsString, OsString)>,
}

/// Numbers a worker's GPUs. `all_files` are the device files of the host's GPUs, including any that
/// the driver does not list. `has_device_limits` says whether they can be hidden from a host process.
/// Returns `None` if the worker must use UUIDs.
pub(super) fn gpu_numbers(
    spec: &WorkerSpec,
    inventory: &[DeviceInfo],
    mut all_files: Vec<PathBuf>,
    has_device_limits: bool,
) -> Option<GpuNumbers> {
    let devices = crate::worker_spec::command_devices(spec);
    if crate::stored_pipelines::names_gpus_by_uuid(spec) || devices.is_empty() {
        return None;
    }

    let whole_gpu = |uuid: &String| {
        inventory.iter().find(|gpu| gpu.uuid == *uuid && !gpu.simulated && gpu.mig_parent.is_none())
    };
    let assigned = in_bus_order(devices.iter().map(whole_gpu).collect::<Option<_>>()?);
    let is_set = |name: &str| {
        spec.env.contains_key(name) || spec.secrets.iter().any(|secret| secret == name)
    };

    // A GPU whose device file is unknown, as under WSL2, cannot be hidden.
    let has_files = inventory.iter().all(|gpu| !gpu.files.is_empty());
    let is_container = !spec.image.is_empty();
    all_files.retain(|file| !assigned.iter().any(|gpu| gpu.files.contains(file)));
    let holds_all = assigned.len() == inventory.len() && all_files.is_empty();
    let numbers: Vec<usize> = if holds_all || (has_files && (has_device_limits || is_container)) {
        (0..assigned.len()).collect()
    } else {
        let may_hide_some = is_container || (has_device_limits && !all_files.is_empty());
        if may_hide_some || is_set("CUDA_DEVICE_ORDER") {
            return None;
        }
        all_files.clear();
        host_positions(&assigned, inventory)?
    };

    let numbers: Vec<String> = numbers.iter().map(usize::to_string).collect();
    let variables =
        [("CUDA_VISIBLE_DEVICES", numbers.join(",")), ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".into())];
    let variables = variables.into_iter().filter(|(name, _)| !is_set(name));
    Some(GpuNumbers {
        uuids: assigned.iter().map(|gpu| gpu.uuid.clone()).collect(),
        other_gpu_files: all_files,
        variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
    })
}

/// Returns CUDA's numbers for `assigned` in a process that can open every GPU. Returns `None` if
/// CUDA may count other GPUs than the inventory has.
fn host_positions(assigned: &[&DeviceInfo], inventory: &[DeviceInfo]) -> Option<Vec<usize>> {
    // A gap in the indexes is a GPU that the agent could not read.
    let is_certain = inventory.iter().zip(0_u32..).all(|(gpu, index)| {
        gpu.index == index && !gpu.is_mig_enabled && !matches!(gpu.health, HealthStatus::Faulty(_))
    });
    let all = is_certain.then(|| in_bus_order(inventory.iter().collect()))?;
    assigned.iter().map(|gpu| all.iter().position(|other| other.uuid == gpu.uuid)).collect()
}

fn in_bus_order(mut gpus: Vec<&DeviceInfo>) -> Vec<&DeviceInfo> {
    gpus.sort_by_key(|gpu| gpu.index);
    if gpus.iter().all(|gpu| gpu.pci.is_some()) {
        gpus.sort_by_key(|gpu| gpu.pci.as_deref().map(str::to_ascii_lowercase));
    }
    gpus
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(index: u32) -> PathBuf {
        format!("/dev/nvidia{index}").into()
    }

    fn numbers(change: impl FnOnce(&mut WorkerSpec, &mut [DeviceInfo])) -> Option<GpuNumbers> {
        numbers_on(4, true, change)
    }

    /// Numbers the GPUs 0 and 2 of three, after applying `change`, on a host with that many `files`.
    fn numbers_on(
        files: u32,
        has_device_limits: bool,
        change: impl FnOnce(&mut WorkerSpec, &mut [DeviceInfo]),
    ) -> Option<GpuNumbers> {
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
        gpu_numbers(&spec, &gpus, (0..files).map(file).collect(), has_device_limits)
    }

    #[test]
    fn gpus_that_cannot_be_hidden_get_their_positions_if_these_are_certain() {
        let rented = |change: fn(&mut WorkerSpec, &mut [DeviceInfo])| numbers_on(3, false, change);
        let found = rented(|_, _| {}).expect("numbers");
        assert_eq!(found.variables[0].1, "1,2");
        assert!(found.other_gpu_files.is_empty());

        assert_eq!(rented(|_, gpus| gpus[1].is_mig_enabled = true), None);
        assert_eq!(rented(|_, gpus| gpus[1].health = HealthStatus::Faulty("lost".into())), None);
        assert_eq!(rented(|_, gpus| gpus[2].index = 3), None);
        assert_eq!(rented(|spec, _| spec.secrets.push("CUDA_DEVICE_ORDER".into())), None);
        assert_eq!(
            rented(|spec, _| spec.image = "x".into()).expect("numbers").variables[0].1,
            "0,1"
        );
    }

    #[test]
    fn without_device_files_a_container_gets_numbers_only_with_all_gpus() {
        let visible = |image: &str, third: Option<String>| {
            let found = numbers_on(0, true, |spec, gpus| {
                gpus.iter_mut().for_each(|gpu| gpu.files.clear());
                spec.image = image.into();
                spec.devices.extend(third);
            });
            found.map(|found| found.variables[0].1.clone())
        };
        assert_eq!(visible("", None), Some("1,2".into()));
        assert_eq!(visible("x", None), None);
        assert_eq!(visible("x", Some("GPU-1".into())), Some("0,1,2".into()));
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
