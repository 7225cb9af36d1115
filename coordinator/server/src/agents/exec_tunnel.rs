//! The stream that an agent opens for a command or a port forward into a worker.

use runyard_proto::agent::EnterOutput;
use runyard_proto::v1::WorkerInput;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

/// Both directions of the `Enter` stream, which an agent opens when a client asks for a tunnel.
#[derive(Debug)]
pub(crate) struct AgentStream {
    /// The agent's first message.
    pub(crate) first: EnterOutput,
    pub(crate) output: Streaming<EnterOutput>,
    pub(crate) input: mpsc::Sender<Result<WorkerInput, Status>>,
}
