//! Prometheus metrics: the text format encoder, and the GPU metrics that both coordinators and
//! agents export.
//!
//! Invariant: an unknown value has no sample. A placeholder number would end up in averages.

mod dcgm;
mod exposition;
mod gpus;
mod histogram;

pub use dcgm::dcgm;
pub use exposition::{CONTENT_TYPE, MetricFamily, PrometheusEncoder};
pub use gpus::{GpuMetrics, gpus};
pub use histogram::Histogram;
