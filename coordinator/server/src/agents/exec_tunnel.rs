//! The stream that an agent opens for a command or a port forward into a worker.

use runyard_proto::agent::EnterOutput;
use runyard_proto::v1::WorkerInput;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

/// An agent that came for a ticket, and the ways to it.
#[derive(Debug)]
pub(crate) struct AgentStream {
    /// Its first word.
    pub(crate) first: EnterOutput,
    pub(crate) output: Streaming<EnterOutput>,
    pub(crate) input: mpsc::Sender<Result<WorkerInput, Status>>,
}
