//! Extracts what a worker's series needs from MLflow requests that the coordinator has accepted.

use std::str::FromStr;

use runyard_support::wall_ms;
use serde_json::Value;

use crate::metrics::{MlflowPoint, MlflowRecord};

/// Returns the points of a `log-metric` or `log-batch` request that arrived at `at_ms`.
pub(super) fn from_request(body: &[u8], at_ms: u64) -> Option<MlflowRecord> {
    let request: Value = serde_json::from_slice(body).ok()?;
    let run = run_id(&request)?;
    let metrics = match request["metrics"].as_array() {
        Some(batch) => batch.as_slice(),
        None if request["key"].is_null() => &[],
        None => std::slice::from_ref(&request),
    };

    let point = |metric: &Value| {
        let value = metric["value"].as_f64().or_else(|| from_text(&metric["value"]))?;
        let time = integer(&metric["timestamp"]).and_then(|ms| u64::try_from(ms).ok());
        Some(MlflowPoint {
            name: metric["key"].as_str()?.to_owned(),
            step: integer(&metric["step"]).unwrap_or(0),
            at_ms: time.filter(|ms| *ms > 0).unwrap_or(at_ms),
            bits: value.to_bits(),
        })
    };
    let points = metrics.iter().map(point).collect::<Option<_>>()?;
    Some(MlflowRecord { run, at_ms, points, accepted_ms: wall_ms(), ..MlflowRecord::default() })
}

/// Returns the record of the run in the response to a `runs/create` that arrived at `at_ms`.
pub(super) fn from_created_run(request: &[u8], body: &[u8], at_ms: u64) -> Option<MlflowRecord> {
    let response: Value = serde_json::from_slice(body).ok()?;
    let run = response["run"]["info"]["run_id"].as_str()?.to_owned();

    // The response has a random name if the request has none.
    let request: Value = serde_json::from_slice(request).unwrap_or_default();
    let tags = request["tags"].as_array().into_iter().flatten();
    let tagged = tags.filter(|tag| tag["key"] == "mlflow.runName").map(|tag| &tag["value"]);
    let title = tagged.chain([&request["run_name"]]).find_map(Value::as_str);
    let title = title.unwrap_or_default().to_owned();
    Some(MlflowRecord { run, title, at_ms, ..MlflowRecord::default() })
}

/// Returns the record of a `runs/update` request that arrived at `at_ms`, if it ends its run as
/// successful.
pub(super) fn from_run_update(body: &[u8], at_ms: u64) -> Option<MlflowRecord> {
    let request: Value = serde_json::from_slice(body).ok()?;
    let run = run_id(&request).filter(|_| request["status"] == "FINISHED")?;
    Some(MlflowRecord { run, at_ms, finishes_run: true, ..MlflowRecord::default() })
}

fn run_id(request: &Value) -> Option<String> {
    let keys = ["run_id", "run_uuid", "runId", "runUuid"];
    let id = keys.iter().find_map(|key| request[key].as_str().filter(|id| !id.is_empty()));
    id.map(str::to_owned)
}

fn integer(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| from_text(value)).or_else(|| Some(value.as_f64()? as i64))
}

/// The JSON form of protobuf allows numbers as strings, and needs that for NaN and the infinities.
fn from_text<T: FromStr>(value: &Value) -> Option<T> {
    value.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(body: &str) -> Option<Vec<String>> {
        let shown = |point: &MlflowPoint| {
            format!("{} {} {} {}", point.name, point.step, point.at_ms, f64::from_bits(point.bits))
        };
        Some(from_request(body.as_bytes(), 9)?.points.iter().map(shown).collect())
    }

    #[test]
    fn single_and_batched_points_are_read_with_numbers_in_either_form() {
        let single = r#"{"run_uuid": "r", "key": "loss", "value": 0.5, "timestamp": 7, "step": 3}"#;
        assert_eq!(points(single).expect("valid"), ["loss 3 7 0.5"]);
        let batch = r#"{"run_id": "r", "metrics": [
            {"key": "a", "value": "NaN", "timestamp": "7", "step": "-2"},
            {"key": "b", "value": "-Infinity"}]}"#;
        assert_eq!(points(batch).expect("valid"), ["a -2 7 NaN", "b 0 9 -inf"]);
        assert_eq!(points(r#"{"run_id": "r", "params": []}"#), Some(Vec::new()));
        assert_eq!(points(r#"{"run_id": "r", "key": "a", "value": "x"}"#), None);
        assert_eq!(points("[]"), None);
    }
}
