//! Finds the GPUs that a request matches in only one version of the file format.

use runyard_types::GpuRequest;

/// Driver names of GPUs that are common in clusters. The list only supplies examples for messages.
const COMMON_GPUS: &[&str] = &[
    "NVIDIA A100-SXM4-80GB",
    "NVIDIA A10",
    "NVIDIA A10G",
    "NVIDIA A2",
    "NVIDIA A30",
    "NVIDIA A40",
    "NVIDIA B200",
    "NVIDIA GB200",
    "NVIDIA GH200 480GB",
    "NVIDIA GeForce RTX 3090",
    "NVIDIA GeForce RTX 4090",
    "NVIDIA H100 80GB HBM3",
    "NVIDIA H20",
    "NVIDIA H200",
    "NVIDIA L4",
    "NVIDIA L40",
    "NVIDIA L40S",
    "NVIDIA RTX A4000",
    "NVIDIA RTX A6000",
    "Tesla P4",
    "Tesla P40",
    "Tesla T4",
    "Tesla V100-SXM2-32GB",
    "Tesla V100S-PCIE-32GB",
];

/// Returns the common GPUs that `request` accepts in version 1 but not in version 2.
pub(super) fn matched_only_in_version_1(request: &GpuRequest) -> Vec<&'static str> {
    let old = GpuRequest { whole_words: false, ..request.clone() };
    let new = GpuRequest { whole_words: true, ..request.clone() };
    let differs = |name: &&str| old.accepts_model(name) && !new.accepts_model(name);
    COMMON_GPUS.iter().copied().filter(differs).collect()
}
