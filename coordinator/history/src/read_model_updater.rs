//! Keeping the read model at the state's events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runyard_support::error_chain;
use tokio_util::sync::CancellationToken;

use crate::context::HistoryContext;
use crate::read_model::archives::RETRY_INTERVAL;
use crate::read_model::error::ReadModelError;

/// Between two times that it catches up.
const INTERVAL: Duration = Duration::from_millis(100);
/// The first pause after a failure; each further one doubles it.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest pause.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The same while the disk is full: whoever makes room there looks whether that has helped.
const FULL_MAX: Duration = Duration::from_secs(5);
/// Between two times that a leader is looked for; each of them waits for one as well.
const LEADER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the read model at the state's events until the coordinator stops.
///
/// `source` is the id and the generation of the cluster whose events are indexed.
pub async fn follow(ctx: HistoryContext, source: (String, u64), stop: CancellationToken) {
    // What was committed last, a coordinator of a group learns only from the next leader that it hears after its start.
    let has_all = AtomicBool::new(false);
    tokio::join!(
        index_events(&ctx, source, &has_all, &stop),
        wait_for_leader(&ctx, &has_all, &stop)
    );
}

/// Notes when the state first has all that was acknowledged before this coordinator began.
async fn wait_for_leader(ctx: &HistoryContext, has_all: &AtomicBool, stop: &CancellationToken) {
    let heard = async {
        while ctx.replicated.linearizable_view().await.is_err() {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    };
    if stop.run_until_cancelled(heard).await.is_some() {
        has_all.store(true, Ordering::Relaxed);
    }
}

async fn index_events(
    ctx: &HistoryContext,
    source: (String, u64),
    has_all: &AtomicBool,
    stop: &CancellationToken,
) {
    let mut changes = ctx.replicated.watch();
    let mut pause = RETRY_MIN;
    while !stop.is_cancelled() {
        changes.mark_unchanged();
        // Before the view, which is then no older than that.
        let has_all = has_all.load(Ordering::Relaxed);
        let view = ctx.replicated.local_view();
        let (model, source) = (Arc::clone(&ctx.read_model), source.clone());
        let store = Arc::clone(&ctx.store);
        let done = tokio::task::spawn_blocking(move || {
            let done = model.catch_up(&source, (&view.state, has_all), &store);
            if let Err(error) = &done {
                model.mend(error);
            }
            done
        });
        if let Some(pause_max) = pause_max(done.await) {
            tokio::select! {
                // Cancel-safe: a clock and a token.
                () = tokio::time::sleep(pause) => {}
                () = stop.cancelled() => break,
            }
            pause = (pause * 2).min(pause_max);
            continue;
        }
        pause = RETRY_MIN;
        // A batch of rows wakes each thread of the database: rather one for many changes.
        tokio::select! {
            // Cancel-safe: a clock, a notice that stays, and a token.
            () = tokio::time::sleep(INTERVAL) => {}
            () = ctx.read_model.suspect.notified() => continue,
            () = stop.cancelled() => break,
        }
        tokio::select! {
            // Cancel-safe: it observes a value, a clock, a notice that stays, and a token.
            changed = changes.changed() => if changed.is_err() { break },
            // What is missing of the archives may be there again.
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            () = ctx.read_model.suspect.notified() => {}
            () = stop.cancelled() => break,
        }
    }
    let model = Arc::clone(&ctx.read_model);
    let flushed = tokio::task::spawn_blocking(move || model.flush()).await;
    if let Ok(Err(error)) = flushed {
        let error = error_chain(&error);
        tracing::warn!(error, "the read model was not flushed; it catches up at the next start");
    }
}

/// How long to wait at most before the next try; `None` where none is needed.
fn pause_max(done: Result<Result<(), ReadModelError>, tokio::task::JoinError>) -> Option<Duration> {
    match done {
        Ok(Ok(())) => None,
        Ok(Err(ReadModelError::Full)) => Some(FULL_MAX),
        Ok(Err(_)) | Err(_) => Some(RETRY_MAX),
    }
}
