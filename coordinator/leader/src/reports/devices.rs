//! Converts and limits the device lists that agents report.

use runyard_proto::agent::WorkerReport;
use runyard_proto::v1::Device;
use runyard_state::entity::{DeviceUse, NodeDevice};
use runyard_types::states::is_healthy;
use runyard_types::{ByteSize, DeviceVersions, DurationMs};

use super::size_limits;

/// Limits on the usage statistics that an attempt stores: devices per worker, and time slices per
/// device.
const DEVICES_MAX: usize = 64;
const TIME_SLICES_MAX: usize = 64;

/// Converts the devices in a hello or a report to the state's representation.
///
/// On the wire, `busy` names a device's user outside Runyard, and `sign` is a hardware symptom that
/// leaves it schedulable. Each is empty if there is none.
pub fn node_devices(devices: &[Device]) -> Vec<NodeDevice> {
    let convert = |device: &Device| {
        let is_healthy = is_healthy(&device.health);
        let unhealthy = (!is_healthy).then(|| size_limits::truncate_reason(&device.health));
        let busy = (!device.busy.is_empty()).then(|| size_limits::truncate_reason(&device.busy));
        NodeDevice {
            index: device.index,
            uuid: device.uuid.clone(),
            model: device.model.clone(),
            memory: ByteSize(device.memory_bytes),
            simulated: device.simulated,
            unhealthy,
            occupied_by: busy,
            warning: (!device.sign.is_empty()).then(|| size_limits::truncate_reason(&device.sign)),
            versions: versions(device),
        }
    };

    // Skip a device whose instances (such as MIG slices) are offered instead of it.
    let is_offered = |device: &&Device| {
        device.uuid.is_empty() || devices.iter().all(|other| other.slice_of != device.uuid)
    };
    devices.iter().filter(is_offered).map(convert).collect()
}

/// Parses a device's driver, CUDA and compute capability versions. A value that does not parse is
/// unknown.
fn versions(device: &Device) -> DeviceVersions {
    DeviceVersions {
        driver: device.driver.parse().ok(),
        cuda: device.cuda.parse().ok(),
        compute_capability: device.compute_capability.parse().ok(),
    }
}

/// Returns the device usage that an attempt's workers sent in their final reports.
pub(super) fn device_usage(reports: &[WorkerReport]) -> Vec<DeviceUse> {
    let uses = (0..).zip(reports).flat_map(|(rank, report)| {
        report.used.iter().take(DEVICES_MAX).map(move |usage| (rank, usage))
    });
    let scaled = |ratio: f64, scale: f64| (ratio.clamp(0.0, 1.0) * scale).round();
    let records = uses.map(|(rank, usage)| DeviceUse {
        rank,
        uuid: size_limits::truncate_reason(&usage.device),
        time: DurationMs(usage.time_ms),
        unsampled: DurationMs(usage.unread_ms),
        busy_permille: usage.utilization_ratio.map(|ratio| scaled(ratio, 1_000.0) as u16),
        busy_percent_by_interval: usage
            .utilization_parts
            .iter()
            .take(TIME_SLICES_MAX)
            .map(|ratio| ratio.is_finite().then(|| scaled(*ratio, 100.0) as u8))
            .collect(),
        memory_peak: usage.memory_peak_bytes.map(ByteSize),
        energy_joules: usage.energy_joules.map(|joules| joules.max(0.0) as u64),
        throttled: usage.slowed_ms.map(DurationMs),
    });
    records.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitioned_gpu_is_not_counted_alongside_its_mig_instances() {
        let device = |uuid: &str, slice_of: &str| Device {
            uuid: uuid.into(),
            slice_of: slice_of.into(),
            ..Device::default()
        };
        let all = [device("GPU-1", ""), device("MIG-1", "GPU-1"), device("GPU-2", "")];
        let named = node_devices(&all);
        let uuids: Vec<&str> = named.iter().map(|device| device.uuid.as_str()).collect();
        assert_eq!(uuids, ["MIG-1", "GPU-2"]);
    }
}
