//! `runyard compare`: shows runs side by side, with their parameters, code, inputs, metrics and
//! curves.

mod changes;
mod chart;
mod comparison;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{escape_controls, shorten};
use runyard_proto::v1;

use self::comparison::{RunComparison, curve_matches_name};
use super::series_parts::{fetch_in_parts, is_too_large};
use crate::commands::stdin;

const CHART_POINTS: u32 = 500;

/// Arguments of `runyard compare`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Up to 100 runs, stages, tasks, attempts or MLflow run IDs; `-` reads them from stdin
    #[arg(required = true, value_name = "RUN")]
    targets: Vec<String>,
    /// Show only this metric, such as `val/loss` or `train:loss`; may be repeated
    #[arg(short, long = "metric", value_name = "NAME")]
    metrics: Vec<String>,
    /// Maximum number of points per curve; downsampling keeps spikes [default: 500 in a chart, otherwise all]
    #[arg(long, value_name = "N")]
    points: Option<u32>,
    /// Leave out the charts, and in JSON and YAML the curves' points; each metric keeps its last,
    /// lowest and highest value
    #[arg(long, conflicts_with = "points")]
    no_curves: bool,
    /// Show a unified diff of the text files that differ from the first run's code
    #[arg(long)]
    diff: bool,
}

/// Runs `runyard compare`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let printer = &env.printer;
    let mut targets = Vec::new();
    for name in stdin::expand_dashes(&args.targets)? {
        let is_mlflow_id = name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        targets.push(if is_mlflow_id { name } else { client.resolve_target(&name).await?.key() });
    }

    let default_points = printer.default_limit(CHART_POINTS);
    let mut request = v1::CompareRunsRequest {
        project: client.project.clone(),
        targets,
        names: args.metrics.clone(),
        points_max: args.points.or(default_points).unwrap_or(0),
        whole: default_points.is_none(),
        summary_only: args.no_curves
            || ((printer.is_machine_readable() || default_points.is_none())
                && !printer.is_structured_format()),
        changes: true,
        diffs: args.diff,
        ..v1::CompareRunsRequest::default()
    };
    let wants_all_points = request.whole && request.points_max == 0 && !request.summary_only;
    let (mut response, lacks_points) = match fetch(&client, &request).await {
        Err(error) if wants_all_points && is_too_large(&error) => {
            request.points_max = CHART_POINTS;
            (fetch(&client, &request).await?, true)
        }
        response => (response?, false),
    };

    let notes: BTreeSet<&String> = response.items.iter().flat_map(|item| &item.notes).collect();
    notes.into_iter().for_each(|note| printer.warn(&format!("note: {}", escape_controls(note))));
    if args.diff && response.items.iter().all(|item| item.changes.is_none()) {
        printer.warn(
            "note: --diff needs two pipeline runs, and a coordinator of release 0.3 or later",
        );
    }
    keep_named_metrics(&mut response, &args.metrics)?;
    if lacks_points {
        for (target, item) in request.targets.iter().zip(&mut response.items) {
            Box::pin(complete_curves(&client, target, &mut item.curves)).await?;
        }
    }
    printer.show(&RunComparison { response, has_chosen_metrics: !args.metrics.is_empty() })?;
    Ok(ExitOutcome::OK)
}

async fn fetch(
    client: &Client,
    request: &v1::CompareRunsRequest,
) -> Result<v1::CompareRunsResponse> {
    let read = client.read_slow(|client| {
        let (mut experiments, request) = (client.experiments(), request.clone());
        async move { experiments.compare_runs(request).await }
    });
    read.await
}

/// Gives the downsampled `curves` of `target` all their points.
async fn complete_curves(
    client: &Client,
    target: &str,
    curves: &mut [v1::MetricCurve],
) -> Result<()> {
    let downsampled = curves.iter().filter(|curve| curve.count > curve.steps.len() as u64);
    let wanted = Vec::from_iter(downsampled.map(|curve| (curve.task.clone(), curve.name.clone())));
    let fetch_part = |part: String, names: Vec<String>| async move {
        let request = v1::CompareRunsRequest {
            project: client.project.clone(),
            targets: vec![part],
            names,
            whole: true,
            ..v1::CompareRunsRequest::default()
        };
        // The response also has the other metrics, without points.
        fetch(client, &request).await.map(|response| {
            let curves = response.items.into_iter().flat_map(|item| item.curves);
            Vec::from_iter(curves.filter(|curve| request.names.contains(&curve.name)))
        })
    };

    let id =
        |curve: &v1::MetricCurve| (curve.task.clone(), curve.name.clone(), curve.source.clone());
    let whole = fetch_in_parts(target, wanted, fetch_part).await?;
    let mut whole = BTreeMap::from_iter(whole.into_iter().map(|curve| (id(&curve), curve)));
    for curve in curves {
        if let Some(whole_curve) = whole.remove(&id(curve)) {
            // A curve's key depends on the other targets.
            *curve = v1::MetricCurve { key: std::mem::take(&mut curve.key), ..whole_curve };
        }
    }
    Ok(())
}

/// Removes the curves that `names` leaves out, if there are names.
///
/// # Errors
/// Fails if none of the runs has one of the names.
fn keep_named_metrics(response: &mut v1::CompareRunsResponse, names: &[String]) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }

    let curves = || response.items.iter().flat_map(|item| &item.curves);
    if let Some(name) =
        names.iter().find(|name| !curves().any(|curve| curve_matches_name(curve, name)))
    {
        let available: BTreeSet<&str> = curves().map(|curve| curve.name.as_str()).collect();
        let mut available = Vec::from_iter(available);
        // Names that contain the requested one sort first, and then by edit distance.
        let distance =
            |other: &str| (!other.contains(name.as_str()), strsim::osa_distance(name, other));
        available.sort_by_cached_key(|other| distance(other));
        available.truncate(5);
        let help = if available.is_empty() {
            "they have reported no metrics".to_owned()
        } else {
            format!("the nearest names are {}", escape_controls(&available.join(", ")))
        };
        let message =
            format!("none of these runs has the metric `{}`", shorten(&escape_controls(name), 200));
        return Err(CliError::not_found(message).help(help));
    }

    for item in &mut response.items {
        item.curves.retain(|curve| names.iter().any(|name| curve_matches_name(curve, name)));
    }
    Ok(())
}
