//! Proposes commands idempotently, so that a client can repeat a request whose response was lost.

use std::sync::Arc;

use runyard_replication::ReplicatedState;
use runyard_state::{Command, CommandReply, IdempotentCommand, State};
use runyard_transport::RequestKey;
use runyard_transport::task::spawn;
use tokio::sync::Mutex;
use tonic::Status;

use crate::grpc_status::{internal, proposal_status, refusal_status};

/// Proposes a request's command. With an idempotency `key`, the command is applied at most once,
/// and retries get the first response.
pub async fn propose_idempotent(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
    command: Command,
) -> Result<CommandReply, Status> {
    replicated
        .propose(with_idempotency_key(replicated, key, command)?)
        .await
        .map_err(proposal_status)
}

/// Serializes the updates whose command replaces a whole value with one derived from the current one,
/// so that none overwrites another. One lock for each term is enough, because only the leader proposes.
#[derive(Debug, Clone, Default)]
pub struct SerialUpdates(Arc<Mutex<()>>);

impl SerialUpdates {
    /// Proposes the command that `build` derives from a state with all earlier updates. A handler that
    /// must wait for the network does so first, and checks in `build` that what it read still holds.
    pub async fn propose(
        &self,
        replicated: &ReplicatedState,
        key: Option<RequestKey>,
        build: impl FnOnce(&State) -> Result<Command, Status> + Send,
    ) -> Result<(), Status> {
        let turn = Arc::clone(&self.0).lock_owned().await;
        let view = replicated.linearizable_view().await.map_err(proposal_status)?;
        let command = build(&view.state)?;

        // A proposal is applied even if its client disconnects, so the lock must outlast the request.
        let replicated = replicated.clone();
        let proposal = spawn("serial update", async move {
            let _turn = turn;
            propose_idempotent(&replicated, key, command).await.map(drop)
        });
        proposal.await.map_err(|error| internal(&error))?
    }
}

/// Wraps `command` with the idempotency key, if there is one.
/// Rejects commands that an older binary in the cluster could not read.
pub fn with_idempotency_key(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
    command: Command,
) -> Result<Command, Status> {
    let view = replicated.local_view();
    view.state.check_version_allows(&command).map_err(|refusal| refusal_status(&refusal))?;

    Ok(match key {
        Some(key) => Command::Once(Box::new(IdempotentCommand { key: key.digest(), command })),
        None => command,
    })
}

/// Returns whether an earlier request with this key was applied. If so, the objects that it names
/// may no longer exist.
pub async fn already_applied(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
) -> Result<bool, Status> {
    let Some(key) = key else { return Ok(false) };
    let view = replicated.linearizable_view().await.map_err(proposal_status)?;
    Ok(view.state.has_cached_reply(&key.digest()))
}
