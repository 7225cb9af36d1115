//! Proposes commands idempotently, so that a client can repeat a request whose response was lost.

use runyard_replication::ReplicatedState;
use runyard_state::{Command, CommandReply, IdempotentCommand};
use runyard_transport::RequestKey;
use tonic::Status;

use crate::grpc_status::{proposal_status, refusal_status};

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

/// Wraps `command` with the idempotency key, if there is one and the state version supports it.
/// Rejects commands that an older binary in the cluster could not read.
pub fn with_idempotency_key(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
    command: Command,
) -> Result<Command, Status> {
    let view = replicated.local_view();
    view.state.check_version_allows(&command).map_err(|refusal| refusal_status(&refusal))?;

    Ok(match key {
        Some(key) if view.state.version_caches_command_replies() => {
            Command::Once(Box::new(IdempotentCommand { key: key.digest(), command }))
        }
        _ => command,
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
