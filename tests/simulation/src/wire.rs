//! What goes over the simulated network.

use runyard_consensus::PeerId;
use runyard_proto::agent::{DesiredSet, Hello, Report, SealRequest};
use runyard_state::{Command, IdempotentCommand, SetPeer, SubmitRun};
use runyard_types::{NodeName, RunName, WorkerKey};

use crate::secrets::SetSecretCall;

/// To a coordinator.
#[derive(Debug, Clone)]
pub(crate) enum ToPeer {
    /// From another one.
    Raft(Vec<u8>),
    Agent(NodeName, ToServer),
    User(UserRequest),
    /// Another coordinator tells where it is.
    Announcement(SetPeer),
}

/// From an agent, in its session of that number.
#[derive(Debug, Clone)]
pub(crate) enum ToServer {
    Hello(Box<Hello>),
    Report(u64, Report),
    /// A heartbeat, sent at that time by the host's clock.
    Beat {
        session: u64,
        sent: u64,
    },
    /// The connection broke, for its process has ended.
    Closed(u64),
    /// A call of the agent's life of that number, which alone can get the answer.
    Seal {
        life: u64,
        worker: WorkerKey,
        request: SealRequest,
    },
    /// It asks for those of a worker. No simulated stage waits for the answer.
    Secrets(WorkerKey),
}

/// To an agent.
#[derive(Debug, Clone)]
pub(crate) enum ToAgent {
    /// This coordinator does not lead; that one does, as far as it knows.
    Elsewhere(Option<PeerId>),
    /// This coordinator knows nothing of that session.
    Reconnect,
    /// In the session of that number.
    Desired(u64, DesiredSet),
    /// This coordinator still led when it had the heartbeat that was sent then.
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

/// A user's question, by a number that its answer repeats.
#[derive(Debug, Clone)]
pub(crate) struct UserRequest {
    pub(crate) user: usize,
    pub(crate) number: u64,
    pub(crate) asked: UserOperation,
}

#[derive(Debug, Clone)]
pub(crate) enum UserOperation {
    Submit(Box<SubmitRun>),
    /// Something that may as well come to nothing.
    Change(Box<Command>),
    /// The same with a key, by which it may come again.
    Once(Box<IdempotentCommand>),
    SetSecret(SetSecretCall),
    /// The newest state. `known`: the newest index that was applied anywhere when this was asked.
    Read {
        known: u64,
    },
}

/// To a user.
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
