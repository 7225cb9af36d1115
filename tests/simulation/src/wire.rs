//! Messages on the simulated network.

use runyard_consensus::PeerId;
use runyard_proto::agent::{DesiredSet, Hello, Report, SealRequest};
use runyard_state::{Command, IdempotentCommand, SetPeer, SubmitRun};
use runyard_types::{NodeName, RunName, WorkerKey};

use crate::secrets::SetSecretCall;

/// A message to a coordinator.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "messages from agents are frequent and short-lived")]
pub(crate) enum ToPeer {
    /// A Raft message from another coordinator.
    Raft(Vec<u8>),
    Agent(NodeName, ToServer),
    User(UserRequest),
    /// Another coordinator announces its address.
    Announcement(SetPeer),
}

/// A message from an agent to a coordinator, tagged with its session number.
#[derive(Debug, Clone)]
pub(crate) enum ToServer {
    Hello(Box<Hello>),
    Report(u64, Report),
    /// A heartbeat; `sent` is on the host's clock.
    Beat {
        session: u64,
        sent: u64,
    },
    /// The connection closed because the agent's process exited.
    Closed(u64),
    /// A request to seal a log segment. Only the agent incarnation `life` can receive the response.
    Seal {
        life: u64,
        worker: WorkerKey,
        request: SealRequest,
    },
    /// A request for a worker's secrets. No simulated stage waits for the response.
    Secrets(WorkerKey),
}

/// A message to an agent.
#[derive(Debug, Clone)]
pub(crate) enum ToAgent {
    /// This coordinator is not the leader. Names the leader, if known.
    Elsewhere(Option<PeerId>),
    /// This coordinator does not know the session.
    Reconnect,
    /// The desired set, for the session with this number.
    Desired(u64, DesiredSet),
    /// This coordinator was still the leader when it received the heartbeat sent at `sent`.
    Confirmed {
        session: u64,
        sent: u64,
    },
    Sealed {
        life: u64,
        worker: WorkerKey,
        to: u64,
        complete: bool,
    },
}

/// A user's request. The response echoes its `number`.
#[derive(Debug, Clone)]
pub(crate) struct UserRequest {
    pub(crate) user: usize,
    pub(crate) number: u64,
    pub(crate) asked: UserOperation,
}

#[derive(Debug, Clone)]
pub(crate) enum UserOperation {
    Submit(Box<SubmitRun>),
    /// A change that is not retried and may be lost.
    Change(Box<Command>),
    /// A change with an idempotency key, which may be retried.
    Once(Box<IdempotentCommand>),
    SetSecret(SetSecretCall),
    /// A linearizable read. `known` is the highest index applied anywhere when the request was
    /// made.
    Read {
        known: u64,
    },
}

/// A response to a user.
#[derive(Debug, Clone)]
pub(crate) struct UserResponse {
    pub(crate) user: usize,
    pub(crate) number: u64,
    pub(crate) said: UserResult,
}

#[derive(Debug, Clone)]
pub(crate) enum UserResult {
    Run(RunName),
    Done,
    Refused,
    Elsewhere(Option<PeerId>),
}
