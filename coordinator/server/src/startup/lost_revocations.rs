//! Repeats, at a restored coordinator's first start, the revocations that came after its backup.
//!
//! `backup restore` cannot do that, because the blobs may be put in place after it.

use std::sync::Arc;
use std::time::Duration;

use runyard_backup::{CredentialRecord, lost_revocations};
use runyard_datadir::restored::{RestoreMode, RestoreRecord};
use runyard_state::Command;
use runyard_support::error_chain;

use super::ServerError;
use super::base_context::BaseContext;
use super::leader_tasks::store_initial_admin_token;

const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(20);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Must finish before the coordinator serves. Until then it is the only member, and so leads.
pub(super) async fn repeat(base: &BaseContext) -> Result<(), ServerError> {
    let Some(restore) = RestoreRecord::load(&base.data_dir)? else { return Ok(()) };
    let (Some(backup_index), Some(admin_token)) =
        (restore.revocations_pending_after, &base.server_identity.first_token)
    else {
        return Ok(());
    };

    let record = base.run_on_store(|store| CredentialRecord::load(store.raw_files())).await?;
    if record.is_none() {
        tracing::warn!(
            "the blob store has no record of valid credentials, so tokens, API keys and users that were \
             revoked after the backup may be valid again"
        );
    }

    let restored = Arc::clone(&base.replicated.local_view().state);
    let commands = lost_revocations(&restored, backup_index, record.as_ref(), &admin_token.0);
    // Storing the admin token enables its user, whose other tokens must be revoked by then.
    let (users, others): (Vec<_>, Vec<_>) =
        commands.into_iter().partition(|command| matches!(command, Command::SetUser(_)));
    propose(base, others).await?;
    if !users.is_empty() {
        wait_until_leading(base).await?;
        store_initial_admin_token(&base.ctx(), admin_token).await;
        propose(base, users).await?;
    }

    if let Some(record) = record.filter(|_| restore.mode != RestoreMode::Rehearse) {
        let generation = restore.generation;
        let saving = base.run_on_store(move |store| {
            record.save_forgotten(store.raw_files(), &restored, generation)
        });
        // A full store must not prevent the start.
        if let Err(error) = saving.await {
            tracing::warn!(
                error = error_chain(&error),
                "failed to record the forgotten credentials"
            );
        }
    }
    Ok(RestoreRecord { revocations_pending_after: None, ..restore }.save(&base.data_dir)?)
}

async fn propose(base: &BaseContext, commands: Vec<Command>) -> Result<(), ServerError> {
    if commands.is_empty() {
        return Ok(());
    }

    wait_until_leading(base).await?;
    tracing::info!(count = commands.len(), "repeating revocations that the backup lacks");
    let results = base.replicated.propose_all(commands).await.map_err(ServerError::Revocations)?;
    for error in results.into_iter().filter_map(|result| result.outcome.err()) {
        tracing::warn!(%error, "failed to repeat a revocation");
    }
    Ok(())
}

async fn wait_until_leading(base: &BaseContext) -> Result<(), ServerError> {
    let elected = async {
        while base.replicated.linearizable_view().await.is_err() {
            tokio::time::sleep(ELECTION_POLL_INTERVAL).await;
        }
    };
    let waited = tokio::time::timeout(ELECTION_TIMEOUT, elected).await;
    waited.map_err(|error| ServerError::NotLeading(error.to_string()))
}
