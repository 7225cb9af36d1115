//! Sends the gateway's counts of requests and tokens to the leader.
//!
//! A batch is repeated until the leader has it, and its number keeps it from counting twice. Meanwhile
//! the gateway goes on adding up.

use std::sync::Arc;
use std::time::Duration;

use runyard_gateway::Gateway;
use runyard_proto::agent::RequestBatch;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::v1::RequestUsage;
use runyard_transport::retry;
use tokio::sync::Mutex;
use tonic::{Code, Status};

use crate::client::CoordinatorClient;

/// Each batch is an entry of the Raft log. An agent that is killed loses the counts of this time.
const INTERVAL: Duration = Duration::from_secs(5);
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
const CALLERS_MAX: usize = 1_000;

#[derive(Debug)]
pub(crate) struct UsageUploader {
    gateway: Arc<Gateway>,
    client: Arc<CoordinatorClient>,
    /// The last batch. It has rows until the leader has confirmed it.
    batch: Mutex<RequestBatch>,
}

impl UsageUploader {
    pub(crate) fn new(gateway: Arc<Gateway>, client: Arc<CoordinatorClient>) -> Self {
        let batch = RequestBatch { sender: rand::random(), sequence: 0, rows: Vec::new() };
        Self { gateway, client, batch: Mutex::new(batch) }
    }

    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            // The session reports a lost connection.
            if let Err(status) = self.send_all().await {
                tracing::debug!(%status, "failed to send request counts; retrying");
            }
        }
    }

    /// Sends all that the gateway has counted.
    ///
    /// # Cancel safety
    /// The next call repeats an unconfirmed batch.
    pub(crate) async fn send_all(&self) -> Result<(), Status> {
        let send = |batch| {
            let mut client = AgentClient::new(self.client.channels.bulk());
            let request = retry::request_with_timeout(batch, RPC_TIMEOUT);
            async move { client.record_requests(request).await.map(drop) }
        };
        send_batches(&mut *self.batch.lock().await, || self.take_rows(), send).await
    }

    fn take_rows(&self) -> Vec<RequestUsage> {
        let counts = self.gateway.take_usage(CALLERS_MAX).into_iter();
        let rows = counts.map(|(caller, counts)| RequestUsage {
            project: caller.project.to_string(),
            deployment: caller.deployment.to_string(),
            adapter: caller.adapter.as_deref().unwrap_or_default().to_owned(),
            key: caller.key.as_deref().unwrap_or_default().to_owned(),
            requests: counts.requests,
            prompt_tokens: counts.prompt_tokens,
            completion_tokens: counts.completion_tokens,
            uncounted_answers: counts.uncounted_answers,
        });
        rows.collect()
    }
}

/// Sends an unconfirmed `batch`, and then new ones until one is not full. Under steady traffic there is
/// always more to take, and that must wait for the next call.
async fn send_batches<F: Future<Output = Result<(), Status>>>(
    batch: &mut RequestBatch,
    take_rows: impl Fn() -> Vec<RequestUsage>,
    send: impl Fn(RequestBatch) -> F,
) -> Result<(), Status> {
    let mut has_more = true;
    while has_more {
        if batch.rows.is_empty() {
            (batch.sequence, batch.rows) = (batch.sequence + 1, take_rows());
            has_more = batch.rows.len() == CALLERS_MAX;
        }
        if batch.rows.is_empty() {
            break;
        }

        match send(batch.clone()).await {
            Err(status) if status.code() == Code::InvalidArgument => {
                tracing::warn!(%status, "the leader refused request counts; discarding them");
            }
            sent => sent?,
        }
        batch.rows.clear();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn steady_traffic_gives_one_new_batch_after_the_unconfirmed_one() {
        let rows = || vec![RequestUsage::default()];
        let mut batch = RequestBatch { sender: 1, sequence: 7, rows: rows() };
        let sent = RefCell::new(Vec::new());
        let send = |batch: RequestBatch| {
            sent.borrow_mut().push(batch.sequence);
            std::future::ready(if batch.sequence < 20 { Ok(()) } else { Err(Status::aborted("")) })
        };
        assert!(send_batches(&mut batch, rows, send).await.is_ok());
        assert_eq!(sent.into_inner(), [7, 8]);
    }
}
