//! A point from TensorBoard, MLflow or W&B, and its line in a worker's series.

use runyard_evaluation::metrics::{AT_MS_KEY, GPU_PREFIX, SOURCE_KEY};
use serde_json::Value;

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
    /// The name of its TensorBoard directory or its run.
    pub(super) source: String,
}

impl MetricPoint {
    /// Appends the point's line to `out`, with `step` in place of its own; `None` writes no step.
    /// `is_extra` means that it is only for its source's curve, and not for the last values and rungs.
    /// Readers of the series ignore `_writer` and `_extra`.
    pub(super) fn write_line(&self, step: Option<i64>, is_extra: bool, out: &mut Vec<u8>) {
        let mut extra_fields = curve_fields(step, &self.source);
        extra_fields += &format!(r#","_writer":{}"#, self.writer.id);
        extra_fields += if is_extra { r#","_extra":true"# } else { "" };
        write_line(&self.name, self.value, self.at_ms, &extra_fields, out);
    }

    /// Parses a line that [`Self::write_line`] wrote into its point and `is_extra`. Returns `None`
    /// for a GPU sample.
    pub(super) fn from_line(line: &[u8]) -> Option<(Self, bool)> {
        let line: Value = serde_json::from_slice(line).ok()?;
        let id = u32::try_from(line["_writer"].as_u64()?).ok()?;
        let point = Self {
            name: line["name"].as_str()?.to_owned(),
            step: line["step"].as_i64().unwrap_or(0),
            at_ms: line[AT_MS_KEY].as_u64()?,
            value: line["value"].as_f64().or_else(|| line["value"].as_str()?.parse().ok())?,
            writer: PointWriter { id, ..PointWriter::default() },
            source: line[SOURCE_KEY].as_str().unwrap_or_default().to_owned(),
        };
        Some((point, line["_extra"] == true))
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

/// Returns the fields of a line that place its point in a curve, each after a comma.
pub(super) fn curve_fields(step: Option<i64>, source: &str) -> String {
    let step = step.map(|step| format!(r#","step":{step}"#)).unwrap_or_default();
    if source.is_empty() {
        step
    } else {
        format!(r#"{step},"{SOURCE_KEY}":{}"#, Value::from(source))
    }
}

pub(super) fn write_line(
    name: &str,
    value: f64,
    at_ms: u64,
    extra_fields: &str,
    out: &mut Vec<u8>,
) {
    let name = Value::from(name);
    // JSON has no number for NaN and the infinities.
    let value = if value.is_finite() { Value::from(value) } else { value.to_string().into() };
    let line = format!(r#"{{"name":{name},"value":{value},"{AT_MS_KEY}":{at_ms}{extra_fields}}}"#);
    out.extend_from_slice(line.as_bytes());
    out.push(b'\n');
}
