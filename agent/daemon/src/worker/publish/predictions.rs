//! Sends an output with `predictions:` to its deployment's captured dataset.

use std::time::Duration;

use runyard_checks::{list_data_files, read_json_rows};
use runyard_proto::PredictionMessages;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::v1::{AddPredictionsRequest, Output};
use runyard_transport::retry::{self, Backoff};
use runyard_transport::task::blocking;
use tonic::Code;

use crate::fault::WorkerFailure;
use crate::worker::{WorkerContext, WorkerHandle};
use crate::worker_blobs::{fetch_failure, parse_root_digest};

const RPC_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Outlasts an election, and the conversion of the tables that other tasks have sent.
const RETRY_BACKOFF: Backoff =
    Backoff { base: Duration::from_secs(1), max: Duration::from_secs(30), budget: RPC_TIMEOUT };
/// The folder in a worker's directory for a copy of the output, which the stage cannot change.
const COPY_DIR: &str = "predictions";

/// Sends an uploaded output, and returns warnings.
pub(super) async fn send(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    output: &Output,
    deployment: &str,
) -> Result<Vec<String>, WorkerFailure> {
    let label = format!("output `{}`", output.name);
    let label = label.as_str();
    let describe = |cause: &str| format!("cannot add {label} to the rows of {deployment}: {cause}");

    let folder = worker.folder(&ctx.paths).join(COPY_DIR);
    // It exists after an earlier output, or an interrupted try.
    let _ = tokio::fs::remove_dir_all(&folder).await;
    let root = parse_root_digest(label, &output.root)?;
    let fetched = ctx.blobs(worker).downloader(label).fetch(root, &folder).await;
    fetched.map_err(|error| fetch_failure(label, &error))?;

    let read = blocking(move || {
        let mut files = list_data_files(&folder).map_err(|error| error.to_string())?;
        // A link would repeat the rows of another file.
        files.retain(|file| !file.path.is_symlink());
        read_json_rows(&files)
    });
    let (table, mut notes) =
        read.await?.map_err(|cause| WorkerFailure::user_failure(describe(&cause)))?;

    let first = AddPredictionsRequest {
        project: worker.key.attempt.task.project.to_string(),
        deployment: deployment.to_owned(),
        worker: worker.key.to_string(),
        output: output.name.clone(),
        code_columns: Vec::from_iter(table.code_columns),
        is_day_first: table.date_order.is_day_first(),
        ..Default::default()
    };
    let messages =
        PredictionMessages::new(first, table.parts.into_iter().map(|it| (it.columns, it.lines)));
    let response = retry::retry(RETRY_BACKOFF, || {
        let mut client = AgentClient::new(ctx.client.channels.bulk());
        let stream = futures::stream::iter(messages.copies());
        async move { client.add_predictions(retry::request_with_timeout(stream, RPC_TIMEOUT)).await }
    });
    let response = response.await.map_err(|status| match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::ResourceExhausted => {
            WorkerFailure::user_failure(describe(status.message()))
        }
        _ => WorkerFailure::system_error(describe(status.message())),
    })?;

    let response = response.into_inner();
    if response.is_duplicate && response.replaced.is_none() {
        notes
            .push(format!("{deployment} has this table already; a column `time` tells days apart"));
    } else if response.duplicates > 0 {
        notes.push(format!("rows that were sent before were left out ({})", response.duplicates));
    }
    notes.extend(response.describe_changed());
    notes.extend(response.describe_remaining("`prune: true` on the output"));
    // The first table for a later hour corrects nothing, although it leaves the earlier hours.
    if response.replaced > Some(0) {
        notes.extend(response.describe_uncovered(deployment));
    }
    notes.extend(response.warnings);
    if response.expired > 0 {
        notes.push(format!("rows older than `keep` were left out ({})", response.expired));
    }
    Ok(notes.iter().map(|note| format!("{label}: {note}")).collect())
}
