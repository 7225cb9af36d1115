//! Per-GPU Prometheus metrics. A coordinator links them to workloads through
//! `runyard_gpu_allocation_info`.

use runyard_proto::v1::{Device, DeviceSample};

use crate::PrometheusEncoder;

/// A GPU and its latest sample.
#[derive(Debug)]
pub struct GpuMetrics {
    pub(crate) node: String,
    pub(crate) index: String,
    pub(crate) device: Device,
    pub(crate) sample: DeviceSample,
}

impl GpuMetrics {
    /// Creates the metrics for a device on `node`. Returns `None` if the device has no sample.
    pub fn new(node: &str, mut device: Device) -> Option<Self> {
        let sample = device.last.take()?;
        Some(Self { node: node.to_owned(), index: device.index.to_string(), device, sample })
    }

    /// Returns the device's total memory, if the driver reports it.
    pub(crate) fn memory_bytes(&self) -> Option<u64> {
        Some(self.device.memory_bytes).filter(|bytes| *bytes > 0)
    }

    /// Returns the labels that identify the device, followed by `extra`.
    fn labels<'a>(&'a self, extra: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let identity: [(&str, &str); 3] =
            [("node", &self.node), ("gpu", &self.index), ("uuid", &self.device.uuid)];
        identity.iter().chain(extra).copied().collect()
    }
}

/// Reads one value of a device, if the driver reports it.
type GpuValueFn = fn(&GpuMetrics) -> Option<f64>;
/// A value function with the extra labels that distinguish it within its family.
type LabelledGpuValue = (&'static [(&'static str, &'static str)], GpuValueFn);

/// Metric families with values from the driver or from the health check, as (name, help, values).
const FAMILIES: [(&str, &str, &[LabelledGpuValue]); 14] = [
    (
        "runyard_gpu_utilization_ratio",
        "GPU utilization: fraction of time in which a kernel was running, from 0 to 1.",
        &[(&[], |gpu| gpu.sample.utilization_ratio)],
    ),
    (
        "runyard_gpu_memory_used_bytes",
        "Device memory in use.",
        &[(&[], |gpu| to_f64(gpu.sample.memory_used_bytes))],
    ),
    (
        "runyard_gpu_memory_total_bytes",
        "Total device memory.",
        &[(&[], |gpu| to_f64(gpu.memory_bytes()))],
    ),
    ("runyard_gpu_power_watts", "Power draw.", &[(&[], |gpu| gpu.sample.power_watts)]),
    (
        "runyard_gpu_power_limit_watts",
        "Power limit of the device.",
        &[(&[], |gpu| gpu.sample.power_limit_watts)],
    ),
    (
        "runyard_gpu_energy_joules_total",
        "Energy consumed since the driver was loaded.",
        &[(&[], |gpu| gpu.sample.energy_joules)],
    ),
    (
        "runyard_gpu_temperature_celsius",
        "Temperature, by sensor.",
        &[
            (&[("sensor", "gpu")], |gpu| gpu.sample.temperature_celsius),
            (&[("sensor", "memory")], |gpu| gpu.sample.memory_celsius),
        ],
    ),
    (
        "runyard_gpu_clock_hertz",
        "SM and memory clock frequencies.",
        &[
            (&[("domain", "sm")], |gpu| gpu.sample.sm_clock_mhz.map(|mhz| f64::from(mhz) * 1e6)),
            (&[("domain", "memory")], |gpu| {
                gpu.sample.memory_clock_mhz.map(|mhz| f64::from(mhz) * 1e6)
            }),
        ],
    ),
    (
        "runyard_gpu_ecc_errors_total",
        "ECC errors since the driver was loaded (`volatile`) or over the device's lifetime (`aggregate`).",
        &[
            (&[("type", "corrected"), ("scope", "volatile")], |gpu| {
                to_f64(gpu.sample.ecc_corrected)
            }),
            (&[("type", "uncorrected"), ("scope", "volatile")], |gpu| {
                to_f64(gpu.sample.ecc_uncorrected)
            }),
            (&[("type", "corrected"), ("scope", "aggregate")], |gpu| {
                to_f64(gpu.sample.ecc_corrected_ever)
            }),
            (&[("type", "uncorrected"), ("scope", "aggregate")], |gpu| {
                to_f64(gpu.sample.ecc_uncorrected_ever)
            }),
        ],
    ),
    (
        "runyard_gpu_pcie_bytes_total",
        "Bytes transferred over PCIe. Too low for traffic above 4 GiB/s, because the driver's counter wraps.",
        &[
            (&[("direction", "sent")], |gpu| to_f64(gpu.sample.pcie_sent_bytes)),
            (&[("direction", "received")], |gpu| to_f64(gpu.sample.pcie_received_bytes)),
        ],
    ),
    (
        "runyard_gpu_nvlink_bytes_total",
        "Bytes transferred over all NVLinks since the driver was loaded.",
        &[
            (&[("direction", "sent")], |gpu| to_f64(gpu.sample.nvlink_sent_bytes)),
            (&[("direction", "received")], |gpu| to_f64(gpu.sample.nvlink_received_bytes)),
        ],
    ),
    (
        "runyard_gpu_nvlink_errors_total",
        "NVLink CRC errors, replays and link recoveries.",
        &[(&[], |gpu| to_f64(gpu.sample.nvlink_errors))],
    ),
    (
        "runyard_gpu_check_passed",
        "1 if the last health check between jobs passed, 0 otherwise.",
        &[(&[], |gpu| gpu.device.check.as_ref()?.passed.map(|passed| f64::from(u8::from(passed))))],
    ),
    (
        "runyard_gpu_copied_bytes_per_second",
        "Host-to-device copy bandwidth measured by the last health check.",
        &[(&[], |gpu| to_f64(gpu.device.check.as_ref()?.copied_bytes_per_second))],
    ),
];

fn to_f64(value: Option<u64>) -> Option<f64> {
    value.map(|value| value as f64)
}

/// Writes the GPU metric families for the devices in `gpus`.
pub fn encode_gpu_metrics(gpus: &[GpuMetrics], encoder: &mut PrometheusEncoder) {
    let bool_label = |value: bool| if value { "true" } else { "false" };
    let mut info = encoder.gauge("runyard_gpu_info", "Identifying information about the device.");
    for gpu in gpus {
        let device = &gpu.device;
        let is_mig_parent = device.divided;
        // `slice_of` names a MIG instance's parent device.
        let is_mig_instance = !device.slice_of.is_empty();
        let labels: [(&str, &str); 5] = [
            ("model", &device.model),
            ("driver", &device.driver),
            ("vbios", &device.vbios),
            ("mig", bool_label(is_mig_parent || is_mig_instance)),
            ("simulated", bool_label(device.simulated)),
        ];
        info.sample(&gpu.labels(&labels), 1.0);
    }

    for (name, help, values) in FAMILIES {
        let mut family = if name.ends_with("_total") {
            encoder.counter(name, help)
        } else {
            encoder.gauge(name, help)
        };
        for gpu in gpus {
            for (labels, read) in values {
                if let Some(value) = read(gpu) {
                    family.sample(&gpu.labels(labels), value);
                }
            }
        }
    }

    let mut family =
        encoder.gauge("runyard_gpu_throttle_active", "1 while clocks are throttled, by reason.");
    for gpu in gpus {
        let throttle_reasons = gpu.sample.slowed.as_deref().unwrap_or_default();
        for reason in throttle_reasons.split(", ").filter(|reason| !reason.is_empty()) {
            family.sample(&gpu.labels(&[("reason", reason)]), 1.0);
        }
    }

    let help = "XID errors reported by the driver since the device's agent started, by XID code.";
    let mut family = encoder.counter("runyard_gpu_xid_errors_total", help);
    // Skip MIG instances, whose XID errors are those of the whole device.
    for gpu in gpus.iter().filter(|gpu| gpu.device.slice_of.is_empty()) {
        for (xid, count) in &gpu.sample.xids {
            family.sample(&gpu.labels(&[("xid", &xid.to_string())]), *count as f64);
        }
    }
}
