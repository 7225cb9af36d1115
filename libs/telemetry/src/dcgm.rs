//! GPU metrics under the names used by NVIDIA's dcgm-exporter, for existing dashboards and alerts.
//!
//! Names, types and units follow its `etc/default-counters.csv`. Metrics that only DCGM itself can
//! measure are omitted. So is `DCGM_FI_DEV_NVLINK_BANDWIDTH_TOTAL`, because it is unclear whether
//! it is a count or a rate.

use crate::{GpuMetrics, PrometheusEncoder};

/// A metric's name, whether it is a counter, its help text, and a function that returns its value
/// if the driver reports it.
type DcgmField = (&'static str, bool, &'static str, fn(&GpuMetrics) -> Option<f64>);

const MIB: f64 = (1 << 20) as f64;

const FIELDS: [DcgmField; 21] = [
    ("DCGM_FI_DEV_SM_CLOCK", false, "SM clock frequency, in MHz.", |gpu| {
        gpu.sample.sm_clock_mhz.map(f64::from)
    }),
    ("DCGM_FI_DEV_MEM_CLOCK", false, "Memory clock frequency, in MHz.", |gpu| {
        gpu.sample.memory_clock_mhz.map(f64::from)
    }),
    ("DCGM_FI_DEV_GPU_TEMP", false, "GPU temperature, in degrees Celsius.", |gpu| {
        gpu.sample.temperature_celsius
    }),
    ("DCGM_FI_DEV_MEMORY_TEMP", false, "Memory temperature, in degrees Celsius.", |gpu| {
        gpu.sample.memory_celsius
    }),
    ("DCGM_FI_DEV_POWER_USAGE", false, "Power draw, in watts.", |gpu| gpu.sample.power_watts),
    (
        "DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION",
        true,
        "Energy consumed since the driver was loaded, in millijoules.",
        |gpu| gpu.sample.energy_joules.map(|joules| joules * 1e3),
    ),
    (
        "DCGM_FI_DEV_GPU_UTIL",
        false,
        "GPU utilization: percentage of time in which a kernel was running.",
        |gpu| gpu.sample.utilization_ratio.map(|ratio| ratio * 100.0),
    ),
    (
        "DCGM_FI_DEV_MEM_COPY_UTIL",
        false,
        "Memory utilization: percentage of time in which memory was being read or written.",
        |gpu| gpu.sample.memory_busy_ratio.map(|ratio| ratio * 100.0),
    ),
    ("DCGM_FI_DEV_ENC_UTIL", false, "Video encoder utilization, in percent.", |gpu| {
        gpu.sample.encoder_ratio.map(|ratio| ratio * 100.0)
    }),
    ("DCGM_FI_DEV_DEC_UTIL", false, "Video decoder utilization, in percent.", |gpu| {
        gpu.sample.decoder_ratio.map(|ratio| ratio * 100.0)
    }),
    ("DCGM_FI_DEV_FB_USED", false, "Device memory in use, in MiB.", |gpu| {
        gpu.sample.memory_used_bytes.map(|used| used as f64 / MIB)
    }),
    ("DCGM_FI_DEV_FB_FREE", false, "Free device memory, in MiB.", |gpu| {
        let (total, used) = gpu.memory_bytes().zip(gpu.sample.memory_used_bytes)?;
        let reserved = gpu.sample.memory_reserved_bytes.unwrap_or(0);
        Some(total.saturating_sub(used).saturating_sub(reserved) as f64 / MIB)
    }),
    ("DCGM_FI_DEV_FB_RESERVED", false, "Device memory reserved by the driver, in MiB.", |gpu| {
        gpu.sample.memory_reserved_bytes.map(|reserved| reserved as f64 / MIB)
    }),
    (
        "DCGM_FI_DEV_XID_ERRORS",
        false,
        "Code of the most recent XID error; 0 if there was none.",
        |gpu| gpu.sample.last_xid.map(|xid| xid as f64),
    ),
    (
        "DCGM_FI_DEV_ECC_SBE_VOL_TOTAL",
        true,
        "Corrected ECC errors since the driver was loaded.",
        |gpu| gpu.sample.ecc_corrected.map(|count| count as f64),
    ),
    (
        "DCGM_FI_DEV_ECC_DBE_VOL_TOTAL",
        true,
        "Uncorrectable ECC errors since the driver was loaded.",
        |gpu| gpu.sample.ecc_uncorrected.map(|count| count as f64),
    ),
    ("DCGM_FI_DEV_PCIE_REPLAY_COUNTER", true, "PCIe replays since the driver was loaded.", |gpu| {
        gpu.sample.pcie_replays.map(|count| count as f64)
    }),
    (
        "DCGM_FI_DEV_UNCORRECTABLE_REMAPPED_ROWS",
        true,
        "Memory rows remapped because of uncorrectable errors.",
        |gpu| gpu.sample.rows_remapped_uncorrected.map(f64::from),
    ),
    (
        "DCGM_FI_DEV_CORRECTABLE_REMAPPED_ROWS",
        true,
        "Memory rows remapped because of correctable errors.",
        |gpu| {
            let (total, uncorrectable) =
                gpu.sample.rows_remapped.zip(gpu.sample.rows_remapped_uncorrected)?;
            Some(f64::from(total.saturating_sub(uncorrectable)))
        },
    ),
    ("DCGM_FI_DEV_ROW_REMAP_FAILURE", false, "1 if remapping a memory row failed.", |gpu| {
        gpu.sample.remap_failed.map(|failed| f64::from(u8::from(failed)))
    }),
    (
        "DCGM_FI_DEV_ROW_REMAP_PENDING",
        false,
        "1 if a memory row will be remapped at the next reset.",
        |gpu| gpu.sample.remap_pending.map(|pending| f64::from(u8::from(pending))),
    ),
];

/// Writes the DCGM metric families for whole GPUs. MIG instances are skipped, because dcgm-exporter
/// labels them differently.
pub fn encode_dcgm_metrics(gpus: &[GpuMetrics], encoder: &mut PrometheusEncoder) {
    for (name, is_counter, help, read) in FIELDS {
        let mut family =
            if is_counter { encoder.counter(name, help) } else { encoder.gauge(name, help) };
        // `slice_of` names the parent device of a MIG instance.
        for gpu in gpus.iter().filter(|gpu| gpu.device.slice_of.is_empty()) {
            let Some(value) = read(gpu) else { continue };
            let device = &gpu.device;
            family.sample(
                &[
                    ("gpu", gpu.index.as_str()),
                    ("UUID", &device.uuid),
                    ("pci_bus_id", &device.pci),
                    ("device", &format!("nvidia{}", gpu.index)),
                    ("modelName", &device.model),
                    ("Hostname", &gpu.node),
                    ("DCGM_FI_DRIVER_VERSION", &device.driver),
                ],
                value,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::{Device, DeviceSample};

    use super::*;

    #[test]
    fn dcgm_metrics_use_dcgm_units_and_omit_unknown_values() {
        let sample = DeviceSample {
            utilization_ratio: Some(0.5),
            memory_used_bytes: Some(3 << 20),
            memory_reserved_bytes: Some(1 << 20),
            energy_joules: Some(2.0),
            ..DeviceSample::default()
        };
        let device = Device {
            uuid: "GPU-0".into(),
            memory_bytes: 10 << 20,
            last: Some(sample),
            ..Device::default()
        };
        let slice = Device { slice_of: "GPU-0".into(), ..device.clone() };
        let seen: Vec<GpuMetrics> =
            [device, slice].into_iter().filter_map(|gpu| GpuMetrics::new("box", gpu)).collect();
        let mut all = PrometheusEncoder::default();
        encode_dcgm_metrics(&seen, &mut all);
        let text = all.into_text();
        let samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let value = |name: &str| {
            let found = samples.iter().find(|line| line.starts_with(&format!("{name}{{")));
            found.and_then(|line| line.rsplit_once(' ')).map(|(_, value)| value)
        };
        assert_eq!(samples.len(), 5, "{text}");
        assert_eq!(value("DCGM_FI_DEV_GPU_UTIL"), Some("50"));
        assert_eq!(value("DCGM_FI_DEV_FB_USED"), Some("3"));
        assert_eq!(value("DCGM_FI_DEV_FB_FREE"), Some("6"));
        assert_eq!(value("DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION"), Some("2000"));
    }

    #[test]
    fn unreported_gpu_memory_is_omitted_instead_of_zero() {
        let sample = DeviceSample { memory_used_bytes: Some(3 << 20), ..DeviceSample::default() };
        let device = Device { last: Some(sample), ..Device::default() };
        let seen: Vec<GpuMetrics> = GpuMetrics::new("box", device).into_iter().collect();
        let mut all = PrometheusEncoder::default();
        crate::encode_gpu_metrics(&seen, &mut all);
        encode_dcgm_metrics(&seen, &mut all);
        let text = all.into_text();
        let has = |name: &str| text.lines().any(|line| line.starts_with(&format!("{name}{{")));
        assert!(has("runyard_gpu_memory_used_bytes") && has("DCGM_FI_DEV_FB_USED"), "{text}");
        assert!(!has("runyard_gpu_memory_total_bytes") && !has("DCGM_FI_DEV_FB_FREE"), "{text}");
    }
}
