//! Explains why no device of the fleet can provide a requested share or MIG instance.

use std::collections::BTreeSet;

use runyard_types::{ByteSize, GpuRequest, GpuShare, Resources, mig_profile};

use crate::constraints::{DeviceFilter, provides_part};
use crate::format::format_list;
use crate::{ClusterSnapshot, Device};

/// Returns the cause and a remedy if the share or the MIG profile is what no device provides.
/// Returns `None` if some device provides it, or if the other requirements already exclude them
/// all.
pub(crate) fn missing_gpu_part(
    cluster: &ClusterSnapshot,
    resources: &Resources,
) -> Option<(String, String)> {
    let gpu = &resources.gpu;
    let devices = cluster.nodes.values().flat_map(|node| &node.devices);
    if let Some(profile) = &gpu.mig {
        return missing_profile(gpu, profile, devices.collect());
    }

    let share = gpu.share?;
    let without_share = GpuRequest { share: None, ..gpu.clone() };
    let without_share = Resources { gpu: without_share, constraints: None, ..resources.clone() };
    let filter = DeviceFilter::new(&without_share);
    missing_share(gpu, share, devices.filter(|device| filter.suits(device)).collect())
}

fn missing_profile(
    gpu: &GpuRequest,
    profile: &str,
    devices: Vec<&Device>,
) -> Option<(String, String)> {
    if devices.is_empty() || devices.iter().any(|device| provides_part(gpu, device)) {
        return None;
    }

    let creation_hint = "create the instance with `nvidia-smi mig`";
    Some(match &profiles(&devices)[..] {
        [] => (
            format!("no node has a MIG instance, {profile} wanted"),
            format!("request a part of a GPU with `gpu: {{ share: SIZE }}`, or {creation_hint}"),
        ),
        available => (
            format!("no node has a MIG instance {profile}, only {}", format_list(available)),
            format!("request a profile that exists, or {creation_hint}"),
        ),
    })
}

/// `devices` are those that meet the request apart from its share.
fn missing_share(
    gpu: &GpuRequest,
    share: GpuShare,
    devices: Vec<&Device>,
) -> Option<(String, String)> {
    if devices.is_empty() || devices.iter().any(|device| provides_part(gpu, device)) {
        return None;
    }

    let whole_gpus = devices.iter().filter(|device| !device.is_mig_instance());
    Some(match whole_gpus.max_by_key(|device| device.memory) {
        Some(largest) if largest.memory == ByteSize::ZERO => (
            format!("no suitable GPU reports its memory, a share of {share} wanted"),
            "request a fraction, such as `gpu: 0.5`".to_owned(),
        ),
        Some(Device { model, memory, .. }) => (
            format!("no suitable GPU holds a share of {share}, the largest has {memory} ({model})"),
            "a share cannot span GPUs: request a smaller one, or several whole GPUs".to_owned(),
        ),
        None => {
            let profile = profiles(&devices).into_iter().next().unwrap_or_else(|| "PROFILE".into());
            (
                "all suitable devices are MIG instances, which cannot be shared".to_owned(),
                format!("request an instance, for example with `gpu: {{ mig: {profile} }}`"),
            )
        }
    })
}

/// Returns the distinct profiles of the MIG instances among `devices`.
fn profiles(devices: &[&Device]) -> Vec<String> {
    let instances = devices.iter().filter(|device| device.is_mig_instance());
    let profiles: BTreeSet<&str> =
        instances.filter_map(|device| mig_profile(&device.model)).collect();
    profiles.into_iter().map(str::to_owned).collect()
}
