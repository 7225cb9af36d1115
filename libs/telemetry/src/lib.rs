//! Metrics in Prometheus's text format: how they are written, and those of GPUs, which coordinators and agents tell alike.
//!
//! Invariant: what is not known has no sample. A number that stands for "unknown" would be averaged by somebody.

mod dcgm;
mod exposition;
mod gpus;
mod histogram;

pub use dcgm::dcgm;
pub use exposition::{CONTENT_TYPE, MetricFamily, PrometheusEncoder};
pub use gpus::{GpuMetrics, gpus};
pub use histogram::Histogram;
