//! A point from TensorBoard, MLflow or W&B, and its line in a worker's series.

use runyard_evaluation::metrics::{AT_MS_KEY, GPU_PREFIX};
use serde_json::Value;

/// A way in which a stage logs points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PointSource {
    StageFile,
    TensorBoard,
    Wandb,
    Mlflow,
}

impl PointSource {
    /// Returns whether each writer is a run of its own. One training may open several event files.
    pub(super) fn has_runs(self) -> bool {
        matches!(self, Self::Wandb | Self::Mlflow)
    }
}

/// What one read of a source gives.
#[derive(Debug, Default)]
pub(super) struct PointBatch {
    pub(super) points: Vec<MetricPoint>,
    /// The writer IDs of the runs that the script has ended as successful.
    pub(super) finished_runs: Vec<u32>,
}

/// The file or MLflow run that a point comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PointWriter {
    pub(super) id: u32,
    /// Identifies the directory of an event file; 0 for any other writer.
    pub(super) directory_id: u32,
    /// When the file or run was created, in Unix milliseconds; 0 if unknown.
    pub(super) started_ms: u64,
}

/// One value of a metric.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct MetricPoint {
    pub(super) name: String,
    /// TensorBoard and MLflow record 0 if the caller gives no step.
    pub(super) step: i64,
    pub(super) at_ms: u64,
    pub(super) value: f64,
    pub(super) writer: PointWriter,
}

impl MetricPoint {
    /// Appends the point's line to `out`, with `step` in place of its own; `None` writes no step.
    /// Readers of the series ignore `_writer`.
    pub(super) fn write_line(&self, step: Option<i64>, out: &mut Vec<u8>) {
        let step = step.map(|step| format!(r#","step":{step}"#)).unwrap_or_default();
        let extra_fields = format!(r#"{step},"_writer":{}"#, self.writer.id);
        write_line(&self.name, self.value, self.at_ms, &extra_fields, out);
    }

    /// Parses a line that [`Self::write_line`] wrote. Returns `None` for a GPU sample.
    pub(super) fn from_line(line: &[u8]) -> Option<Self> {
        let line: Value = serde_json::from_slice(line).ok()?;
        let id = u32::try_from(line["_writer"].as_u64()?).ok()?;
        Some(Self {
            name: line["name"].as_str()?.to_owned(),
            step: line["step"].as_i64().unwrap_or(0),
            at_ms: line[AT_MS_KEY].as_u64()?,
            value: line["value"].as_f64().or_else(|| line["value"].as_str()?.parse().ok())?,
            writer: PointWriter { id, ..PointWriter::default() },
        })
    }
}

/// Appends the line of a sample of the worker's GPU number `index` to `out`.
pub(crate) fn write_gpu_line(
    index: usize,
    quantity: &str,
    value: f64,
    at_ms: u64,
    out: &mut Vec<u8>,
) {
    write_line(&format!("{GPU_PREFIX}{index}/{quantity}"), value, at_ms, "", out);
}

fn write_line(name: &str, value: f64, at_ms: u64, extra_fields: &str, out: &mut Vec<u8>) {
    let name = Value::from(name);
    // JSON has no number for NaN and the infinities.
    let value = if value.is_finite() { Value::from(value) } else { value.to_string().into() };
    let line = format!(r#"{{"name":{name},"value":{value},"{AT_MS_KEY}":{at_ms}{extra_fields}}}"#);
    out.extend_from_slice(line.as_bytes());
    out.push(b'\n');
}
