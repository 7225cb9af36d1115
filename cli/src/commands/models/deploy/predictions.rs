//! `runyard deploy predictions`: adds a table of predictions to a deployment's captured rows.

use std::path::PathBuf;

use runyard_checks::{list_data_files, read_json_rows};
use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{count, escape_controls, json_of};
use runyard_proto::{PredictionMessages, v1};
use runyard_transport::task::blocking;

/// Arguments of `runyard deploy predictions`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Deployment name
    name: String,
    /// A CSV, TSV, JSON, Parquet or Arrow table, or a directory of them
    file: PathBuf,
    /// The version of the model that made the rows without a `model_version` (default: the live one)
    #[arg(long, value_name = "N")]
    model_version: Option<u64>,
    /// Replace earlier tables' rows with the same key and `time`, of any model; they keep their labels
    #[arg(long)]
    replace: bool,
    /// Also remove earlier tables' other rows, from this table's first to its last `time` of each date
    #[arg(long, requires = "replace")]
    prune: bool,
    /// Prune all of each date in UTC, also before the table's first and after its last `time`
    #[arg(long, requires = "prune")]
    whole_dates: bool,
}

pub(super) async fn run(env: &CommandContext, client: &Client, args: Args) -> Result<()> {
    let Args { name, file, model_version, replace, prune, whole_dates } = args;
    if super::get(client, &name).await?.capture.is_none() {
        let message = format!("{name} has no dataset for predictions");
        return Err(CliError::new(CliErrorKind::Conflict, message)
            .help("add `capture: { to: DATASET }` to its `deploy:`, and run the pipeline"));
    }

    let read = move || {
        let files = list_data_files(&file).map_err(|error| error.to_string());
        files.and_then(|files| read_json_rows(&files)).map_err(|problem| {
            CliError::usage(format!("cannot read predictions from {}: {problem}", file.display()))
        })
    };
    let (table, notes) = blocking(read).propagate_panic().await?;
    for note in &notes {
        env.printer.warn(&format!("note: {}", escape_controls(note)));
    }

    let first = v1::AddPredictionsRequest {
        project: client.project.clone(),
        deployment: name.clone(),
        model_version,
        replace,
        prune,
        whole_dates,
        code_columns: Vec::from_iter(table.code_columns),
        is_day_first: table.date_order.is_day_first(),
        ..Default::default()
    };
    let messages =
        PredictionMessages::new(first, table.parts.into_iter().map(|it| (it.columns, it.lines)));
    let response = client
        .write_slow(|client| {
            let (mut models, stream) = (client.models(), futures::stream::iter(messages.copies()));
            async move { models.add_predictions(stream).await }
        })
        .await?;

    env.printer.note(&escape_controls(&describe(&response)));
    if let Some(text) = response.describe_remaining("`--replace --prune`") {
        let prefix = if prune { "" } else { "warning: " };
        env.printer.warn(&format!("{prefix}{}", escape_controls(&text)));
    }
    if let Some(text) = response.describe_uncovered(&name) {
        env.printer.warn(&format!("note: {}", escape_controls(&text)));
    }
    for warning in response.describe_changed().iter().chain(&response.warnings) {
        env.printer.warn(&format!("warning: {}", escape_controls(warning)));
    }
    if response.expired > 0 {
        let rows = count(response.expired, "row");
        env.printer.warn(&format!("warning: left out {rows} older than the capture's `keep`"));
    }
    // The table is already stored, so a failed lookup is not an error.
    let capture = super::get(client, &name).await.ok().and_then(|deployment| deployment.capture);
    if response.added + response.replaced.unwrap_or(0) > 0
        && let Some(capture) = capture.filter(|it| !it.problem.is_empty())
    {
        let problem = escape_controls(&capture.problem);
        env.printer.warn(&format!("warning: the rows are stored, but have to wait: {problem}"));
    }
    env.printer.show_if_structured(&json_of("AddPredictionsResponse", &response)?)?;
    env.printer.suggest_command(&format!("runyard deploy get {name}"));
    Ok(())
}

fn describe(response: &v1::AddPredictionsResponse) -> String {
    let (dataset, models) = (&response.dataset, response.models.join(", "));
    let added = match response.added {
        _ if response.is_duplicate => {
            return format!("added nothing: this table was sent to {dataset} before");
        }
        added if response.replaced.is_some() && !models.is_empty() => {
            let replaced = count(response.replaced.unwrap_or(0), "prediction");
            format!("replaced {replaced} in {dataset} with those of {models}, and added {added}")
        }
        0 if response.duplicates == 0 && response.changed == 0 => {
            "the table has no rows".to_owned()
        }
        0 => format!("added nothing to {dataset}"),
        added => format!("added {} of {models} to {dataset}", count(added, "prediction")),
    };
    match response.duplicates {
        0 => added,
        rows => format!("{added}; left out {} that it has already", count(rows, "row")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_not_reported_as_added() {
        let response = v1::AddPredictionsResponse {
            dataset: "scores".into(),
            duplicates: 2,
            ..Default::default()
        };
        assert_eq!(
            describe(&response),
            "added nothing to scores; left out 2 rows that it has already"
        );
    }
}
