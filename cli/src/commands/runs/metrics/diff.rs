//! `runyard metrics diff A B`: compares the last value of each metric in two runs.

use std::collections::BTreeMap;

use runyard_client::{Client, CommandContext, RunTarget};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, number};
use runyard_proto::v1;
use serde_json::{Value, json};

use super::{POINTS_MIN, fetch_metrics, task_name};

/// Arguments of `runyard metrics diff`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Run, stage or task
    #[arg(value_name = "A")]
    a: String,
    /// Run, stage or task to compare with
    #[arg(value_name = "B")]
    b: String,
    /// Compare only these metrics
    #[arg(value_name = "METRIC")]
    names: Vec<String>,
}

pub(super) async fn run(args: &Args, client: &Client, env: &CommandContext) -> Result<ExitOutcome> {
    let (a, b) = (client.resolve_target(&args.a).await?, client.resolve_target(&args.b).await?);
    let (key_a, key_b) = (a.key(), b.key());
    let (metrics_a, metrics_b) = tokio::try_join!(
        fetch_metrics(client, &key_a, &args.names, POINTS_MIN),
        fetch_metrics(client, &key_b, &args.names, POINTS_MIN)
    )?;

    let diff = MetricsDiff {
        rows: rows(last_values(&metrics_a.series, &a), last_values(&metrics_b.series, &b)),
        a: key_a,
        b: key_b,
    };
    if diff.rows.is_empty() {
        return Err(CliError::not_found(format!(
            "{} and {} have no matching metrics",
            diff.a, diff.b
        ))
        .help(format!("`runyard metrics {}` lists the available metrics", diff.a)));
    }

    env.printer.show(&diff)?;
    Ok(ExitOutcome::OK)
}

/// Identifies a series by its task, without the run's name, and its metric name.
type SeriesKey = (String, String);

fn last_values(series: &[v1::Series], target: &RunTarget) -> BTreeMap<SeriesKey, f64> {
    // Strip the target's key, so that stages or tasks with different names can be compared.
    let target_key = target.key();
    let relative_task = |task: &str| match task.strip_prefix(&target_key) {
        Some(rest) => rest.trim_start_matches('/').to_owned(),
        // The target is one task, which it names by position.
        None if target.subpath.contains('[') => String::new(),
        None => task.to_owned(),
    };
    let values = series.iter().filter_map(|series| {
        Some(((relative_task(task_name(series)), series.name.clone()), series.points.last()?.value))
    });
    values.collect()
}

#[derive(Debug, PartialEq)]
struct DiffRow {
    key: SeriesKey,
    a: Option<f64>,
    b: Option<f64>,
}

impl DiffRow {
    /// Returns B minus A, if both have a value.
    fn change(&self) -> Option<f64> {
        Some(self.b? - self.a?)
    }
}

fn rows(a: BTreeMap<SeriesKey, f64>, mut b: BTreeMap<SeriesKey, f64>) -> Vec<DiffRow> {
    let mut rows: Vec<DiffRow> =
        a.into_iter().map(|(key, a)| DiffRow { b: b.remove(&key), a: Some(a), key }).collect();
    rows.extend(b.into_iter().map(|(key, b)| DiffRow { key, a: None, b: Some(b) }));
    rows.sort_by(|a, b| a.key.cmp(&b.key));
    rows
}

/// Encodes a float as the API's JSON does, with strings for infinities and NaN.
fn json_number(value: f64) -> Value {
    match value {
        f64::INFINITY => json!("Infinity"),
        f64::NEG_INFINITY => json!("-Infinity"),
        _ if value.is_nan() => json!("NaN"),
        _ => json!(value),
    }
}

struct MetricsDiff {
    a: String,
    b: String,
    rows: Vec<DiffRow>,
}

impl Printable for MetricsDiff {
    fn json(&self) -> Result<Value> {
        let items = self.rows.iter().map(|row| {
            let (task, metric) = &row.key;
            let [a, b, change] = [row.a, row.b, row.change()].map(|value| value.map(json_number));
            json!({ "task": task, "metric": metric, "a": a, "b": b, "change": change })
        });
        let items: Vec<Value> = items.collect();
        // `index` is a list's Raft log index, or 0 if it has none.
        Ok(
            json!({ "api_version": "runyard.v1", "index": 0, "a": self.a, "b": self.b, "items": items }),
        )
    }

    fn names(&self) -> Vec<String> {
        self.rows.iter().map(|DiffRow { key: (_, metric), .. }| metric.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("TASK"),
            Column::new("METRIC"),
            Column::new("A"),
            Column::new("B"),
            Column::new("CHANGE"),
        ];

        let mut table = Table::new(columns, "No metrics.");
        let value_cell = |value: Option<f64>| {
            Cell::with_csv(
                value.map(number).unwrap_or_default(),
                value.map(|value| value.to_string()).unwrap_or_default(),
            )
        };
        for row in &self.rows {
            let (task, metric) = &row.key;
            let sign = if row.change().is_some_and(|change| change > 0.0) { "+" } else { "" };
            let change = row.change().map(|change| format!("{sign}{}", number(change)));
            let raw = row.change().map(|change| change.to_string());
            table.row([
                Cell::new(task),
                Cell::new(metric),
                value_cell(row.a),
                value_cell(row.b),
                Cell::with_csv(change.unwrap_or_default(), raw.unwrap_or_default()),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(task: &str, name: &str, values: &[f64]) -> v1::Series {
        let points = values.iter().map(|value| v1::Point { value: *value, ..Default::default() });
        let (task, name) = (task.into(), name.into());
        v1::Series { task, name, points: points.collect(), ..Default::default() }
    }

    #[test]
    fn metrics_diff_joins_series_by_stage_and_name() {
        let target = |run: &str, rest: &str| RunTarget { run: run.into(), subpath: rest.into() };
        let a = [series("d-1/train", "loss", &[2.0, 0.5]), series("d-1/train", "old", &[1.0])];
        let b = [series("d-2/train", "loss", &[0.25]), series("d-2/eval", "acc", &[0.9])];
        let run_rows =
            rows(last_values(&a, &target("d-1", "")), last_values(&b, &target("d-2", "")));
        let found: Vec<_> = run_rows
            .iter()
            .map(|row| (row.key.0.as_str(), row.key.1.as_str(), row.change()))
            .collect();
        assert_eq!(
            found,
            [("eval", "acc", None), ("train", "loss", Some(-0.25)), ("train", "old", None)]
        );
        let b = [series("d-2/tune", "loss", &[1.0])];
        let parts = rows(
            last_values(&a[..1], &target("d-1", "train")),
            last_values(&b, &target("d-2", "tune")),
        );
        assert_eq!(
            parts[0].change(),
            Some(0.5),
            "two stages are compared whatever they are called"
        );
        let diff = MetricsDiff { a: "d-1".into(), b: "d-2".into(), rows: run_rows };
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        assert_eq!(
            diff.table(&options).csv(),
            "task,metric,a,b,change\neval,acc,,0.9,\ntrain,loss,0.5,0.25,-0.25\ntrain,old,1,,\n"
        );
        let row = DiffRow { key: ("train".into(), "loss".into()), a: Some(f64::NAN), b: None };
        let json = MetricsDiff { rows: vec![row], ..diff }.json().expect("JSON");
        assert_eq!((&json["items"][0]["a"], &json["items"][0]["b"]), (&json!("NaN"), &Value::Null));
    }
}
