//! Prometheus metrics: the text format encoder, and the GPU metrics that both coordinators and
//! agents export.
//!
//! Invariant: an unknown value has no sample. A placeholder number would end up in averages.

mod dcgm;
mod exposition;
mod gpus;
mod histogram;

pub use dcgm::encode_dcgm_metrics;
pub use exposition::{CONTENT_TYPE, MetricFamily, PrometheusEncoder};
pub use gpus::{GpuMetrics, encode_gpu_metrics};
pub use histogram::Histogram;
