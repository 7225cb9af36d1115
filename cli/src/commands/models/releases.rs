//! `runyard releases`: shows the release history of a model or a deployment.

use runyard_client::{Client, CommandContext};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of};
use runyard_proto::v1;
use serde_json::Value;

use super::gate::describe_override;
use crate::commands::inspect::describe::{format_metrics, format_score};

/// Arguments of `runyard releases`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Model or deployment
    name: String,
    /// Which one to show if a model and a deployment share the name; by default both
    #[arg(long, value_parser = ["model", "deployment"])]
    kind: Option<String>,
    /// Show the newest N releases; 0 shows all [default: 50 in a table or Markdown, otherwise all]
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<u32>,
}

const RELEASES_SHOWN: u32 = 50;

/// Runs `runyard releases`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.read_only_client().await?;
    let limit = args.limit.or(env.printer.default_limit(RELEASES_SHOWN));
    let request = v1::ListReleasesRequest {
        project: client.project.clone(),
        name: args.name,
        kind: args.kind.unwrap_or_default(),
        limit: limit.filter(|limit| *limit > 0).unwrap_or(u32::MAX),
    };
    let history = list(&client, request).await?;

    let (shown, total) = (history.items.len() as u64, history.total);
    let differences = history.production_differences.clone();
    env.printer.show(&ReleaseHistory(history))?;
    differences.iter().for_each(|difference| env.printer.note(difference));
    if shown < total {
        env.printer.note(&format!("showing the newest {shown} of {total} releases; see --limit"));
    }
    Ok(ExitOutcome::OK)
}

/// Says how the production deployments of a model's aliases differ. Says nothing on an error.
pub(crate) async fn note_production_differences(env: &CommandContext, client: &Client, name: &str) {
    let (project, name, kind) = (client.project.clone(), name.to_owned(), "model".to_owned());
    let history = list(client, v1::ListReleasesRequest { project, name, kind, limit: 1 }).await;
    let differences = history.iter().flat_map(|history| &history.production_differences);
    differences.for_each(|difference| env.printer.note(difference));
}

async fn list(
    client: &Client,
    request: v1::ListReleasesRequest,
) -> Result<v1::ListReleasesResponse> {
    let listing = client.read(|client| {
        let (mut models, request) = (client.models(), request.clone());
        async move { models.list_releases(request).await }
    });
    listing.await
}

/// Printable releases, newest first.
struct ReleaseHistory(v1::ListReleasesResponse);

impl Printable for ReleaseHistory {
    fn json(&self) -> Result<Value> {
        json_of("ListReleasesResponse", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().filter(|release| release.model_version > 0).map(model_label).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let has_no_metrics = self.0.items.iter().all(|release| release.metrics.is_empty());
        let columns = [
            Column::untruncated("WHEN"),
            Column::new("MODEL"),
            Column::new("BY"),
            Column::new("COMMIT"),
            Column::new("DATA"),
            Column::new("VERDICT"),
            Column::new("APPROVER"),
            Column::untruncated("OUTCOME"),
            Column::new("REASON"),
            Column::wide_only("ALIAS"),
            Column::wide_only("REVISIONS"),
            Column::wide_only("ROOT"),
            // Last, because programs may read the CSV by position.
            Column::wide_only_if("METRICS", has_no_metrics),
        ];
        let empty =
            "No releases yet; a gate's `promote`, a deploy stage or a moved alias makes one.";

        let mut table = Table::new(columns, empty);
        for release in &self.0.items {
            table.row([
                Cell::age(options, release.created_ms),
                Cell::new(model_label(release)),
                Cell::new(if release.run.is_empty() { &release.principal } else { &release.run }),
                Cell::with_csv(format!("{:.8}", release.commit), &release.commit),
                Cell::new(release.datasets.join(",")),
                Cell::new(&release.verdict),
                Cell::new(release.approvers.join(",")),
                Cell::state(&release.state),
                reason_cell(release),
                Cell::new(&release.alias),
                Cell::new(release.revisions.join(",")),
                Cell::new(&release.model_root),
                metrics_cell(&release.metrics),
            ]);
        }
        table
    }
}

/// Lists each check with its value. A narrow terminal gets only the values.
fn metrics_cell(metrics: &[v1::ReleaseMetric]) -> Cell {
    let list = |describe: fn(&v1::ReleaseMetric) -> String| {
        Vec::from_iter(metrics.iter().map(describe)).join(", ")
    };

    let exact = list(|metric| format!("{} {}", metric.check, metric.value));
    Cell::with_csv(format_metrics(metrics), exact).with_short_form(Cell::new(list(format_score)))
}

fn reason_cell(release: &v1::Release) -> Cell {
    let mut lines = Vec::new();
    if !release.experiment.is_empty() {
        lines.push(format!("experiment: {}", release.experiment));
    }
    if !release.detail.is_empty() {
        lines.push(release.detail.clone());
    }
    lines.extend(release.decisions.iter().cloned());
    lines.extend(release.overridden.as_ref().map(describe_override));
    Cell::lines(&lines.join("\n"))
}

/// Returns `MODEL@VERSION`, or only the name for a candidate that got no version.
fn model_label(release: &v1::Release) -> String {
    match release.model_version {
        0 => release.model.clone(),
        version => format!("{}@{version}", release.model),
    }
}
