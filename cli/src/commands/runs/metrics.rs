//! `runyard metrics`: shows the metrics that stages report, and the telemetry of their GPUs.

mod diff;
mod sparkline;
mod utilization;

use std::collections::BTreeMap;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, OutputFormat, Printable, RenderOptions, Table, escape_controls, json_of, number,
};
use runyard_proto::v1;
use serde_json::Value;

use super::series_parts::{fetch_in_parts, is_too_large};

/// Arguments of `runyard metrics`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<MetricsCommand>,
    /// Run, stage, task or attempt
    #[arg(value_name = "NAME", required = true)]
    target: Option<String>,
    /// Show only these metrics
    #[arg(value_name = "METRIC")]
    names: Vec<String>,
    /// Show GPUs instead of metrics: the last minute of those in use, or overall GPU utilization
    /// once the work has finished
    #[arg(long)]
    gpu: bool,
    /// Maximum number of points per series; downsampling keeps spikes [default: 400 in a table, otherwise all]
    #[arg(long, value_name = "N")]
    points: Option<u32>,
    /// Refresh every two seconds
    #[arg(short, long)]
    watch: bool,
}

#[derive(Debug, clap::Subcommand)]
enum MetricsCommand {
    /// Compare the last value of each metric between two runs, stages or tasks
    Diff(diff::Args),
}

/// Number of points requested for a sparkline.
const POINTS_TABLE: u32 = 400;
/// Asks for whole series, or an error.
const POINTS_ALL: u32 = u32::MAX;
/// The fewest points to request. Downsampling always keeps the last one.
const POINTS_MIN: u32 = 2;

/// Runs `runyard metrics`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    if args.watch {
        env.printer.check_watch_format()?;
    }
    let client = if args.watch { env.client().await? } else { env.read_only_client().await? };
    let target = match (&args.verb, &args.target) {
        (Some(MetricsCommand::Diff(args)), _) => return diff::run(args, &client, env).await,
        (None, target) => client.resolve_target(target.as_deref().unwrap_or_default()).await?.key(),
    };
    let csv = env.printer.format == Some(OutputFormat::Csv);
    let prints_points = env.printer.is_structured_format() || (csv && !args.gpu);
    let points = args.points.unwrap_or(if prints_points { POINTS_ALL } else { POINTS_TABLE });

    loop {
        let response = match fetch_metrics(&client, &target, &args.names, points).await {
            Err(error) if points == POINTS_ALL && is_too_large(&error) => {
                Box::pin(fetch_large_metrics(&client, &target, &args.names)).await?
            }
            response => response?,
        };
        let missing: Vec<&str> = args
            .names
            .iter()
            .filter(|name| !response.series.iter().any(|series| series.name == **name))
            .map(String::as_str)
            .collect();
        if !missing.is_empty() && !args.watch {
            return Err(CliError::not_found(format!(
                "{target} has no metric {}",
                missing.join(", ")
            ))
            .help(format!("`runyard metrics {target}` lists the available metrics")));
        }

        if args.watch && env.printer.stdout_tty && !env.printer.is_machine_readable() {
            // Move the cursor to the top left and clear the screen.
            env.printer.write_stdout(b"\x1b[H\x1b[J")?;
        }
        if args.gpu {
            env.printer.show(&DeviceMetricsView { response, csv })?;
        } else {
            let view = MetricsView { response, csv };
            env.printer.show(&view)?;
            for note in &view.response.notes {
                env.printer.note(&format!("note: {}", escape_controls(note)));
            }
        }

        if !args.watch {
            return Ok(ExitOutcome::OK);
        }
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    }
}

async fn fetch_metrics(
    client: &Client,
    target: &str,
    names: &[String],
    points_max: u32,
) -> Result<v1::MetricsResponse> {
    client
        .read_slow(|client| {
            let mut runs = client.runs();
            let request = v1::MetricsRequest {
                project: client.project,
                target: target.to_owned(),
                names: names.to_vec(),
                points_max,
            };
            async move { runs.metrics(request).await }
        })
        .await
}

/// Fetches all points in several requests.
async fn fetch_large_metrics(
    client: &Client,
    target: &str,
    names: &[String],
) -> Result<v1::MetricsResponse> {
    let mut response = fetch_metrics(client, target, names, POINTS_MIN).await?;
    let wanted =
        Vec::from_iter(response.series.iter().map(|it| (it.task.clone(), it.name.clone())));
    let fetch = |part: String, names: Vec<String>| async move {
        fetch_metrics(client, &part, &names, POINTS_ALL).await.map(|response| response.series)
    };

    let whole = fetch_in_parts(target, wanted, fetch).await?.into_iter();
    let mut whole = BTreeMap::from_iter(whole.map(|it| ((it.task, it.name, it.source), it.points)));
    for series in &mut response.series {
        let key = (series.task.clone(), series.name.clone(), series.source.clone());
        if let Some(points) = whole.remove(&key) {
            series.points = points;
        }
    }
    Ok(response)
}

fn task_name(series: &v1::Series) -> &str {
    series.shard_task.as_ref().unwrap_or(&series.task)
}

struct MetricsView {
    response: v1::MetricsResponse,
    /// Print one row per point instead of one per series.
    csv: bool,
}

impl Printable for MetricsView {
    fn json(&self) -> Result<Value> {
        json_of("MetricsResponse", &self.response)
    }

    fn names(&self) -> Vec<String> {
        let mut names: Vec<String> =
            self.response.series.iter().map(|series| series.name.clone()).collect();
        names.sort();
        names.dedup();
        names
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let empty_message = "No metrics; stages log them to MLflow or TensorBoard, or write them to $RUNYARD_METRICS.";
        let has_sources = self.response.series.iter().any(|series| !series.source.is_empty());
        let source = has_sources.then_some(Column::untruncated("SOURCE"));
        if self.csv {
            let columns = [
                Column::new("TASK"),
                Column::new("METRIC"),
                Column::new("STEP"),
                Column::new("AT MS"),
                Column::new("VALUE"),
            ];
            // Only a matrix or a sweep adds a column, so that other runs keep their CSV format.
            let has_labels = self.response.series.iter().any(|series| !series.label.is_empty());
            let label = has_labels.then_some(Column::new("LABEL"));
            let columns: Vec<Column> = columns.into_iter().chain(label).chain(source).collect();
            let mut table = Table::new(columns, empty_message);
            for series in &self.response.series {
                for point in &series.points {
                    let mut cells = vec![
                        Cell::new(task_name(series)),
                        Cell::new(&series.name),
                        Cell::new(point.step),
                        Cell::new(point.at_ms),
                        Cell::new(point.value),
                    ];
                    cells.extend(has_labels.then(|| Cell::new(&series.label)));
                    cells.extend(has_sources.then(|| Cell::new(&series.source)));
                    table.row(cells);
                }
            }
            return table;
        }

        let columns = [
            Column::new("TASK"),
            Column::new("METRIC"),
            Column::new("LAST"),
            Column::new("STEP"),
            Column::new("TREND"),
            Column::new("MIN"),
            Column::new("MAX"),
            Column::wide_only("POINTS"),
        ];

        let mut table =
            Table::new(Vec::from_iter(columns.into_iter().chain(source)), empty_message);
        for series in &self.response.series {
            let values: Vec<f64> = series.points.iter().map(|point| point.value).collect();
            let finite = || values.iter().copied().filter(|value| value.is_finite());
            let last = series.points.last();
            let label = if series.shard_task.is_some() { "" } else { series.label.as_str() };
            let mut cells = vec![
                Cell::new(format!("{} {label}", task_name(series)).trim_end()),
                Cell::new(&series.name),
                Cell::new(last.map(|point| number(point.value)).unwrap_or_default()),
                Cell::new(last.map(|point| point.step.to_string()).unwrap_or_default()),
                Cell::new(sparkline::line(&values)),
                Cell::new(finite().reduce(f64::min).map(number).unwrap_or_default()),
                Cell::new(finite().reduce(f64::max).map(number).unwrap_or_default()),
                Cell::new(values.len()),
            ];
            cells.extend(has_sources.then(|| Cell::new(&series.source)));
            table.row(cells);
        }
        table
    }
}

/// GPU telemetry: recent samples of the response's `devices`, or else the past totals in its `used`.
struct DeviceMetricsView {
    response: v1::MetricsResponse,
    csv: bool,
}

impl Printable for DeviceMetricsView {
    fn json(&self) -> Result<Value> {
        json_of("MetricsResponse", &self.response)
    }

    fn names(&self) -> Vec<String> {
        let in_use = self.response.devices.iter().map(|series| series.device.clone());
        if self.response.devices.is_empty() {
            self.response.used.iter().map(|usage| usage.device.clone()).collect()
        } else {
            in_use.collect()
        }
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        if self.response.devices.is_empty() && !self.response.used.is_empty() {
            return utilization::table(&self.response.used);
        }

        let columns = [
            Column::new("NODE"),
            Column::new("GPU"),
            Column::wide_only("AT MS"),
            Column::new("BUSY"),
            Column::new("MEMORY"),
            Column::new("TEMP"),
            Column::new("POWER"),
        ];

        let mut table = Table::new(columns, "No current or past GPU usage.");
        for series in &self.response.devices {
            let samples = &series.samples;
            let shown = if self.csv {
                samples.as_slice()
            } else {
                &samples[samples.len().saturating_sub(1)..]
            };
            for sample in shown {
                let trend = |pick: fn(&v1::DeviceSample) -> Option<f64>, text: String| {
                    let values: Vec<f64> = samples.iter().filter_map(pick).collect();
                    let text = match values.len() {
                        0 => String::new(),
                        1 => text,
                        _ => format!("{} {text}", sparkline::line(&values)),
                    };
                    Cell::with_csv(
                        text,
                        pick(sample).map(|value| value.to_string()).unwrap_or_default(),
                    )
                };
                let with_unit = |value: Option<f64>, unit: &str| {
                    value.map(|value| format!("{value:.0}{unit}")).unwrap_or_default()
                };

                table.row([
                    Cell::new(&series.node),
                    Cell::new(&series.device),
                    Cell::new(sample.at_ms),
                    trend(
                        |sample| sample.utilization_ratio,
                        sample.utilization_ratio.map(runyard_output::percent).unwrap_or_default(),
                    ),
                    trend(
                        |sample| sample.memory_used_bytes.map(|bytes| bytes as f64),
                        sample.memory_used_bytes.map(runyard_output::bytes).unwrap_or_default(),
                    ),
                    trend(
                        |sample| sample.temperature_celsius,
                        with_unit(sample.temperature_celsius, " °C"),
                    ),
                    trend(|sample| sample.power_watts, with_unit(sample.power_watts, " W")),
                ]);
            }
        }
        table
    }
}

#[cfg(test)]
mod tests;
