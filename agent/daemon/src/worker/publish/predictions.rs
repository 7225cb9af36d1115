//! Sends an output with `predictions:` to its deployment's captured dataset.

use std::time::Duration;

use futures::SinkExt as _;
use runyard_checks::{list_data_files, read_json_rows};
use runyard_proto::PredictionMessages;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::v1::{AddPredictionsRequest, AddPredictionsResponse, Output};
use runyard_transport::retry::{self, Backoff};
use runyard_transport::task::blocking;
use tonic::{Code, Response, Status};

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
    let first = AddPredictionsRequest {
        project: worker.key.attempt.task.project.to_string(),
        deployment: deployment.to_owned(),
        worker: worker.key.to_string(),
        output: output.name.clone(),
        ..Default::default()
    };
    let mut sender = TableSender { ctx, worker, label: &label, first };
    let (messages, mut notes) = Box::pin(sender.read(&output.root)).await?;
    let mut response = Box::pin(sender.send(messages)).await?;

    if response.awaits_other_tasks {
        let query = AddPredictionsRequest { lists_task_outputs: true, ..sender.first.clone() };
        let query = PredictionMessages::new(query, std::iter::empty());
        let mut roots = Box::pin(sender.send(query)).await?.task_outputs;
        if !roots.is_empty() {
            roots.push(output.root.clone());
            sender.first.prune = true;
            let pruned = Box::pin(sender.send_all(&roots)).await?;
            (response.removed, response.uncovered) = (pruned.removed, pruned.uncovered);
        }
    }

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

/// Sends tables in the name of one output of a worker.
struct TableSender<'a> {
    ctx: &'a WorkerContext,
    worker: &'a WorkerHandle,
    label: &'a str,
    /// The first message of each table, without what depends on its rows.
    first: AddPredictionsRequest,
}

impl TableSender<'_> {
    /// Returns the messages of a stored table, and notes about its files.
    async fn read(&self, root: &str) -> Result<(PredictionMessages, Vec<String>), WorkerFailure> {
        let Self { ctx, worker, label, .. } = *self;
        let folder = worker.folder(&ctx.paths).join(COPY_DIR);
        // It exists after an earlier table, or an interrupted try.
        let _ = tokio::fs::remove_dir_all(&folder).await;
        let root = parse_root_digest(label, root)?;
        let fetched = ctx.blobs(worker).downloader(label).fetch(root, &folder).await;
        fetched.map_err(|error| fetch_failure(label, &error))?;

        let read = blocking(move || {
            let mut files = list_data_files(&folder).map_err(|error| error.to_string())?;
            // A link would repeat the rows of another file.
            files.retain(|file| !file.path.is_symlink());
            read_json_rows(&files)
        });
        let (table, notes) =
            read.await?.map_err(|cause| WorkerFailure::user_failure(self.describe(&cause)))?;

        let first = AddPredictionsRequest {
            code_columns: Vec::from_iter(table.code_columns),
            is_day_first: table.date_order.is_day_first(),
            ..self.first.clone()
        };
        let parts = table.parts.into_iter().map(|it| (it.columns, it.lines));
        Ok((PredictionMessages::new(first, parts), notes))
    }

    async fn send(
        &self,
        messages: PredictionMessages,
    ) -> Result<AddPredictionsResponse, WorkerFailure> {
        let response = retry::retry(RETRY_BACKOFF, || {
            let mut client = AgentClient::new(self.ctx.client.channels.bulk());
            let stream = futures::stream::iter(messages.copies());
            async move { client.add_predictions(retry::request_with_timeout(stream, RPC_TIMEOUT)).await }
        });
        response.await.map(Response::into_inner).map_err(|status| self.failure(&status))
    }

    /// Sends several stored tables in one request, with one of them in memory at a time.
    async fn send_all(&self, roots: &[String]) -> Result<AddPredictionsResponse, WorkerFailure> {
        let response = retry::retry(RETRY_BACKOFF, || {
            let mut client = AgentClient::new(self.ctx.client.channels.bulk());
            let (mut queue, stream) = futures::channel::mpsc::channel(0);
            let feed = async move {
                for root in roots {
                    let read = Box::pin(self.read(root)).await;
                    let (messages, _) = read.map_err(|it| Status::aborted(it.reason))?;
                    for message in messages.copies() {
                        // If the call has ended, its status has the reason.
                        if queue.send(message).await.is_err() {
                            return Ok(());
                        }
                    }
                }
                Ok::<(), Status>(())
            };
            let request = retry::request_with_timeout(stream, RPC_TIMEOUT);
            futures::future::try_join(feed, async move { client.add_predictions(request).await })
        });
        response.await.map(|((), it)| it.into_inner()).map_err(|status| self.failure(&status))
    }

    fn failure(&self, status: &Status) -> WorkerFailure {
        let reason = self.describe(status.message());
        match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition | Code::ResourceExhausted => {
                WorkerFailure::user_failure(reason)
            }
            _ => WorkerFailure::system_error(reason),
        }
    }

    fn describe(&self, cause: &str) -> String {
        let (label, deployment) = (self.label, &self.first.deployment);
        if self.first.prune {
            format!(
                "cannot prune the rows of {deployment} with {label} of all tasks as one table: {cause}"
            )
        } else {
            format!("cannot add {label} to the rows of {deployment}: {cause}")
        }
    }
}
