//! Converts devices and their readings to protocol messages.
//!
//! In a message, `check` is the last self-test, `last` the latest reading, `busy` a use outside
//! Runyard's workers, and `sign` a hardware symptom that leaves the device schedulable.

use runyard_devices::{
    DeviceCheck, DeviceInfo, DeviceManager, DeviceSample, DeviceShare, HealthStatus,
};
use runyard_proto::v1;
use runyard_types::ByteSize;
use runyard_types::states::HEALTHY;

/// Returns the current state of all devices, with their latest readings and self-tests.
pub(crate) fn inventory(devices: &DeviceManager) -> Vec<v1::Device> {
    let (samples, checks) = (devices.samples(), devices.self_test_results());
    let sample_of = |info: &DeviceInfo| samples.iter().find(|sample| sample.uuid == info.uuid);
    let to_message = |info: &DeviceInfo| v1::Device {
        check: checks.get(&info.uuid).map(check),
        ..device(info, sample_of(info))
    };
    devices.inventory().iter().map(to_message).collect()
}

fn device(info: &DeviceInfo, sample: Option<&DeviceSample>) -> v1::Device {
    let (health, busy, warning) = match &info.health {
        HealthStatus::Ok => (HEALTHY, "", ""),
        HealthStatus::Warned(reason) => (HEALTHY, "", reason.as_str()),
        HealthStatus::Busy(occupant) => (HEALTHY, occupant.as_str(), ""),
        HealthStatus::Faulty(reason) => (reason.as_str(), "", ""),
    };
    let processes = sample.and_then(|sample| sample.processes.as_deref()).unwrap_or_default();
    let process = |process: &runyard_devices::DeviceProcess| v1::DeviceProcess {
        pid: process.pid,
        memory_bytes: process.memory_used.map(|bytes| bytes.get()),
    };

    v1::Device {
        index: info.index,
        uuid: info.uuid.clone(),
        model: info.model.clone(),
        memory_bytes: info.memory.map_or(0, |bytes| bytes.get()),
        simulated: info.simulated,
        health: health.to_owned(),
        held_by: info.held_by.as_ref().map(ToString::to_string).unwrap_or_default(),
        last: sample.filter(|sample| sample.at.get() > 0).map(reading),
        busy: busy.to_owned(),
        warning: warning.to_owned(),
        sign: info.symptom.clone().unwrap_or_default(),
        driver: info.driver.clone().unwrap_or_default(),
        cuda: info.cuda.clone().unwrap_or_default(),
        pci: info.pci.clone().unwrap_or_default(),
        numa_node: info.numa_node,
        nvlink_peers: info.nvlink_peers.clone(),
        topology: info.topology.clone(),
        slice_of: info.mig_parent.clone().unwrap_or_default(),
        processes: processes.iter().map(process).collect(),
        compute_capability: info.compute_capability.clone().unwrap_or_default(),
        vbios: info.vbios.clone().unwrap_or_default(),
        divided: info.is_mig_enabled,
        check: None,
        shares: info.shares.iter().map(share).collect(),
    }
}

/// Converts a share. The worker is named with its project, because workers of different projects
/// can have the same key. The coordinator adds the memory limit.
fn share(share: &DeviceShare) -> v1::DeviceShare {
    v1::DeviceShare {
        worker: format!("{}/{}", share.worker.attempt.task.project, share.worker),
        thousandths: share.thousandths,
        memory_bytes: 0,
        memory_used_bytes: share.memory_used.map(ByteSize::get),
    }
}

fn check(check: &DeviceCheck) -> v1::DeviceCheck {
    v1::DeviceCheck {
        at_ms: check.at.get(),
        passed: check.passed,
        found: check.summary.clone(),
        copied_bytes_per_second: check.copy_rate.map(|bytes| bytes.get()),
    }
}

fn reading(sample: &DeviceSample) -> v1::DeviceSample {
    let bytes = |bytes: Option<ByteSize>| bytes.map(ByteSize::get);
    v1::DeviceSample {
        at_ms: sample.at.get(),
        utilization_ratio: sample.utilization_ratio,
        memory_busy_ratio: sample.memory_busy_ratio,
        encoder_ratio: sample.encoder_ratio,
        decoder_ratio: sample.decoder_ratio,
        memory_used_bytes: bytes(sample.memory_used),
        memory_reserved_bytes: bytes(sample.memory_reserved),
        temperature_celsius: sample.temperature_celsius,
        memory_celsius: sample.memory_celsius,
        power_watts: sample.power_watts,
        power_limit_watts: sample.power_limit_watts,
        energy_joules: sample.energy_joules,
        sm_clock_mhz: sample.sm_clock_mhz,
        memory_clock_mhz: sample.memory_clock_mhz,
        slowed: sample.throttle_reasons.clone(),
        pcie_sent_bytes: bytes(sample.pcie_sent),
        pcie_received_bytes: bytes(sample.pcie_received),
        pcie_replays: sample.pcie_replays,
        nvlinks: sample.nvlinks,
        nvlink_sent_bytes: bytes(sample.nvlink_sent),
        nvlink_received_bytes: bytes(sample.nvlink_received),
        nvlink_errors: sample.nvlink_errors,
        ecc_corrected: sample.ecc_corrected,
        ecc_uncorrected: sample.ecc_uncorrected,
        ecc_corrected_ever: sample.ecc_corrected_ever,
        ecc_uncorrected_ever: sample.ecc_uncorrected_ever,
        rows_remapped: sample.rows_remapped,
        rows_remapped_uncorrected: sample.rows_remapped_uncorrected,
        remap_pending: sample.remap_pending,
        remap_failed: sample.remap_failed,
        last_xid: sample.last_xid,
        xids: sample.xids.clone(),
    }
}
