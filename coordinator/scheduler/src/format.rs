//! Formats counts and lists for messages.

use std::collections::BTreeSet;

use runyard_types::{CpuMilli, GpuMilli, GpuShare};

/// Formats a CPU amount: `1 CPU`, `0.5 CPUs`, `8 CPUs`.
pub(crate) fn format_cpus(cpu: CpuMilli) -> String {
    format!("{cpu} CPU{}", if cpu.get() == 1_000 { "" } else { "s" })
}

/// Formats a GPU count: `1 GPU`, `8 GPUs`.
pub(crate) fn format_gpus(count: usize) -> String {
    format!("{count} GPU{}", if count == 1 { "" } else { "s" })
}

/// Formats thousandths of a GPU: `1 GPU`, `0.5 GPUs`, `8 GPUs`.
pub(crate) fn format_gpu_thousandths(thousandths: u64) -> String {
    format!("{} GPU{}", GpuMilli(thousandths), if thousandths == 1_000 { "" } else { "s" })
}

/// Formats a share of one device of `model`: `0.5 of one GPU`, `10 GB of one H100`.
pub(crate) fn format_share(share: GpuShare, model: &str) -> String {
    format!("{share} of one {model}")
}

/// Formats a label requirement: `disk=nvme or ssd`.
pub(crate) fn format_label((key, values): (&String, &BTreeSet<String>)) -> String {
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    format!("{key}={}", values.join(" or "))
}

/// Formats a list: `a`, `a and b`, `a, b and c`.
pub(crate) fn format_list(parts: &[String]) -> String {
    match parts {
        [] => String::new(),
        [only] => only.clone(),
        [head @ .., last] => format!("{} and {last}", head.join(", ")),
    }
}
