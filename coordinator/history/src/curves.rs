//! The metric curves of tasks: read from sealed series, joined across resumed attempts and runs, and
//! downsampled so that spikes survive.
//!
//! Invariant: a cached summary can be deleted at any time, and never changes an answer.

mod cache;
mod sample;
mod sources;
mod stream;
mod summary;
mod task_curves;
#[cfg(test)]
mod tests;

pub use cache::SummaryCache;
pub use sample::{CurvePoint, CurveSample};
pub use stream::{CurveError, metric_name};
pub use task_curves::{AttemptSelection, Curve, CurveReader, TaskCurves};
