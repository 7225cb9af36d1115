//! The stream that an agent opens for a command or a port forward into a worker.

use runyard_proto::agent::EnterOutput;
use runyard_proto::v1::WorkerInput;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

/// Both directions of the `Enter` stream, which an agent opens when a client asks for a tunnel.
#[derive(Debug)]
pub struct AgentStream {
    /// The agent's first message.
    pub first: EnterOutput,
    pub output: Streaming<EnterOutput>,
    pub input: mpsc::Sender<Result<WorkerInput, Status>>,
}
