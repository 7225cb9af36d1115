//! Proposes commands idempotently, so that a client can repeat a request whose response was lost.

use runyard_replication::ReplicatedState;
use runyard_state::{Command, CommandReply, IdempotentCommand};
use runyard_transport::RequestKey;
use tonic::Status;

use crate::grpc_status::{refused, status};

/// Makes the one change that a call is for. Where the call has a `key`, that is made once, however often it comes: who asks
/// again gets the first answer.
pub(crate) async fn propose_idempotent(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
    command: Command,
) -> Result<CommandReply, Status> {
    replicated.propose(with_key(replicated, key, command)?).await.map_err(status)
}

/// The same as what is proposed for it. What an older program could not read is refused while one has to follow.
pub(crate) fn with_key(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
    command: Command,
) -> Result<Command, Status> {
    let view = replicated.local_view();
    view.state.admits(&command).map_err(|refusal| refused(&refusal))?;
    Ok(match key.filter(|_| view.state.remembers_answers()) {
        Some(key) => Command::Once(Box::new(IdempotentCommand { key: key.digest(), command })),
        None => command,
    })
}

/// Whether the change was made when the call came before: what it names may be gone since.
pub(crate) async fn already_applied(
    replicated: &ReplicatedState,
    key: Option<RequestKey>,
) -> Result<bool, Status> {
    let Some(key) = key else { return Ok(false) };
    let view = replicated.linearizable_view().await.map_err(status)?;
    Ok(view.state.has_answered(&key.digest()))
}
