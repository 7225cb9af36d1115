//! The controller that re-encrypts secrets after a key rotation.

use runyard_encryption::{decrypt_secret, encrypt_secret, reencrypted_client_secret};
use runyard_leader::requeue::Requeue;
use runyard_requests::grpc_status::{internal, proposal_status};
use runyard_state::{ChangeSso, Command, ReencryptSecret, SsoChange};
use tonic::Status;

use crate::context::ControllerContext;

/// Number of secrets re-encrypted per batch. Each is at most 64 KiB.
pub const BATCH_SIZE: usize = 64;

/// Re-encrypts one batch of the secrets that were encrypted with an earlier key. Returns whether
/// there were any.
pub async fn reencrypt_next_batch(ctx: &ControllerContext) -> Result<bool, Status> {
    let view = ctx.replicated.local_view();
    let state = &view.state;
    let client_secret = state.sso.as_ref().and_then(|sso| sso.settings.client_secret.as_ref());
    let has_old_client_secret =
        client_secret.is_some_and(|secret| secret.key_number < state.encryption_key_number());
    if !has_old_client_secret && state.secrets_with_old_key().next().is_none() {
        return Ok(false);
    }

    let encryption_key =
        ctx.identity.encryption_key_for_state(state).map_err(|error| internal(&error))?;
    let commands = state.secrets_with_old_key().filter_map(|((project, name), secret)| {
        // A secret whose key was lost stays as it is until it is set again.
        let value = decrypt_secret(&encryption_key, project, name, &secret.ciphertext)?;
        let sealed = encrypt_secret(&encryption_key, project, name, &value).ok()?;
        Some(Command::SealAnew(ReencryptSecret {
            project: project.clone(),
            name: name.clone(),
            ciphertext: sealed,
            key_number: state.encryption_key_number(),
        }))
    });
    let mut commands: Vec<Command> = commands.take(BATCH_SIZE).collect();
    if let Some(secret) = reencrypted_client_secret(&encryption_key, state) {
        let (change, principal) = (SsoChange::Reencrypt(secret), String::new());
        commands.push(Command::ChangeSso(ChangeSso { change, principal }));
    }
    if commands.is_empty() {
        return Ok(false);
    }

    // The command is rejected, harmlessly, for a secret that was set or removed in the meantime.
    ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    Ok(true)
}

/// Re-encrypts all remaining secrets, resuming any rotation that a previous leader left unfinished.
pub async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    if ctx.replicated.local_view().state.encryption_keys.is_some() {
        while reencrypt_next_batch(&ctx).await? {}
    }
    Ok(Requeue::OnChange)
}
