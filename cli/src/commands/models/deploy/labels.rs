//! `runyard deploy labels`: sends a table of labels for the rows that a deployment has captured.

mod columns;
mod report;
mod table;
mod values;

use std::path::PathBuf;
use std::sync::Arc;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::escape_controls;
use runyard_proto::{label_bytes, v1};
use runyard_transport::task::blocking;

use columns::{ColumnChooser, ColumnFlags};
use report::LabelsReport;
use table::JoinKind;

/// The size of the labels from which a message of the stream is full.
const MESSAGE_BYTES: u64 = 256 << 10;

/// Arguments of `runyard deploy labels`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Deployment name
    name: String,
    /// A CSV, TSV, JSON, Parquet or Arrow table, or a directory of them
    file: PathBuf,
    #[command(flatten)]
    columns: ColumnFlags,
}

/// Reads and sends the labels, and prints how many matched.
pub(super) async fn run(env: &CommandContext, client: &Client, args: Args) -> Result<()> {
    let deployment = super::get(client, &args.name).await?;
    let capture = deployment.capture.ok_or_else(|| {
        let message = format!("{} captures no requests, so it has no rows to label", args.name);
        CliError::new(CliErrorKind::Conflict, message)
            .help("add `capture: { to: DATASET }` to its `deploy:`, and run the pipeline")
    })?;
    let key = Some(capture.key.clone()).filter(|key| !key.is_empty());
    if key.is_none() && args.columns.key_column.is_some() {
        let message = format!("cannot join by key: the `capture:` of {} has no `key`", args.name);
        return Err(CliError::new(CliErrorKind::Conflict, message)
            .help("set `key` to the field of the requests that the column holds"));
    }

    let replace = args.columns.replace;
    let chooser = ColumnChooser { flags: args.columns, key };
    let mut table = blocking(move || table::read(&args.file, &chooser)).propagate_panic().await?;
    for note in table.notes.iter().map(String::as_str).chain(table.midnight_note(&capture)) {
        env.printer.warn(&format!("note: {}", escape_controls(note)));
    }

    let first = v1::AddLabelsRequest {
        project: client.project.clone(),
        deployment: deployment.name.clone(),
        key: if table.join == JoinKind::Request { String::new() } else { capture.key.clone() },
        total: table.labels.len() as u64,
        labels: Vec::new(),
        replace,
    };
    let response = send(client, messages(first, std::mem::take(&mut table.labels))).await?;

    let report = LabelsReport {
        deployment: deployment.name,
        is_published: deployment.published,
        capture,
        table,
        response,
    };
    report.check_any_matched()?;
    env.printer.show(&report)?;
    if !report.response.warning.is_empty() {
        env.printer.warn(&format!("warning: {}", escape_controls(&report.response.warning)));
    }
    env.printer.suggest_command(&format!("runyard deploy get {}", report.deployment));
    Ok(())
}

/// Returns the messages of the stream. The first has no labels, so a refusal comes at once.
fn messages(first: v1::AddLabelsRequest, labels: Vec<v1::RowLabel>) -> Vec<v1::AddLabelsRequest> {
    let mut messages = vec![first];
    let mut labels = labels.into_iter().peekable();
    while labels.peek().is_some() {
        let (mut message, mut bytes) = (v1::AddLabelsRequest::default(), 0);
        while let Some(label) = labels.next_if(|_| bytes < MESSAGE_BYTES) {
            bytes += label_bytes(&label);
            message.labels.push(label);
        }
        messages.push(message);
    }
    messages
}

/// Sends the stream. A retry sends all of it again, which changes nothing if it had arrived.
async fn send(
    client: &Client,
    messages: Vec<v1::AddLabelsRequest>,
) -> Result<v1::AddLabelsResponse> {
    let messages = Arc::new(messages);
    client
        .write_slow(|client| {
            let (mut models, messages) = (client.models(), Arc::clone(&messages));
            let copies = (0..messages.len()).map(move |index| messages[index].clone());
            async move { models.add_labels(futures::stream::iter(copies)).await }
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_sent_in_order_in_bounded_messages() {
        let label = |number: u32| v1::RowLabel {
            id: number.to_string(),
            label_json: "1".repeat(10_000),
            ..Default::default()
        };
        let labels: Vec<_> = (0..100).map(label).collect();

        let messages = messages(v1::AddLabelsRequest::default(), labels.clone());

        assert!(messages[0].labels.is_empty());
        assert!(messages.iter().all(|message| message.labels.len() <= 27));
        let sent: Vec<_> = messages.into_iter().flat_map(|message| message.labels).collect();
        assert_eq!(sent, labels);
    }
}
