//! Keeps the blob store's record of valid credentials up to date, for a later restore.

use std::sync::Arc;
use std::time::Duration;

use runyard_backup::CredentialRecord;
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use tokio_util::sync::CancellationToken;

use crate::RETRY_INTERVAL;
use crate::context::ControllerContext;

/// The pause after each comparison, because the state changes constantly under load.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

/// Saves the record at the start of a term, after each change of the credentials, and before it returns.
pub(crate) async fn run(ctx: ControllerContext, stop: CancellationToken) {
    let mut changes = ctx.replicated.watch();
    let mut saved: Option<Arc<CredentialRecord>> = None;
    loop {
        let is_last_pass = stop.is_cancelled();
        changes.mark_unchanged();
        let record = {
            let view = ctx.replicated.local_view();
            Arc::new(CredentialRecord::new(&view.state, ctx.identity.generation, view.index))
        };

        let is_current = saved.as_ref().is_some_and(|saved| saved.has_same_credentials(&record))
            || save(&ctx, Arc::clone(&record)).await;
        saved = is_current.then_some(record);
        if is_last_pass {
            return;
        }

        let wait = async {
            tokio::time::sleep(if is_current { MIN_INTERVAL } else { RETRY_INTERVAL }).await;
            !is_current || changes.changed().await.is_ok()
        };
        if stop.run_until_cancelled(wait).await == Some(false) {
            return;
        }
    }
}

/// Returns whether the record was saved.
async fn save(ctx: &ControllerContext, record: Arc<CredentialRecord>) -> bool {
    if !ctx.store.is_writer() {
        return false;
    }

    let store = Arc::clone(&ctx.store);
    // An unmounted directory would accept the file.
    let save = move || store.check_reachable().and_then(|()| record.save(store.raw_files()));
    let Ok(result) = blocking(save).await else { return false };
    if let Err(error) = &result {
        let error = error_chain(error);
        tracing::warn!(error, "failed to record the valid credentials; will retry");
    }
    result.is_ok()
}
