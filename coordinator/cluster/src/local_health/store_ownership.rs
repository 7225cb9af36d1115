//! Shows other clusters that this one is using its shared blob store, and notices if one has taken
//! the store over nevertheless.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_blobs::BlobStore;
use runyard_blobs::store::{ROLL_CALL_INTERVAL, RollCallResponder, WriteBan};
use runyard_replication::ReplicatedState;
use runyard_transport::task::blocking;
use tokio::time::sleep;

/// How often the leader compares its term with the highest that it has seen in the store.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);
/// How often it lists the writers of a bucket, which charges for that. Each write lists them too.
const BUCKET_LISTING_INTERVAL: Duration = Duration::from_secs(10);

/// Answers roll calls until the future is dropped, or this cluster has lost the store.
pub async fn answer_roll_calls(store: Arc<BlobStore>) {
    let mut responder = RollCallResponder::new(store.raw_files().clone());
    while store.raw_files().write_ban().is_none() {
        let answering = blocking(move || (responder.answer(), responder));
        let Ok((result, returned_responder)) = answering.await else { return };
        responder = returned_responder;

        // The disk monitor reports a failing store.
        if let Err(error) = result {
            tracing::debug!(%error, "failed to answer the blob store's roll call");
        }
        sleep(ROLL_CALL_INTERVAL).await;
    }
}

/// Bans writes once another cluster has taken the store over. Runs while this coordinator leads in
/// `term`.
///
/// The ban lasts until a restart, because the other cluster may delete packs that this one has
/// indexed.
pub async fn watch_for_loss(store: Arc<BlobStore>, replicated: ReplicatedState, term: u64) {
    let files = store.raw_files();
    let is_bucket = files.location().folder().is_none();
    let mut listed_at = Instant::now();
    while files.write_ban().is_none() {
        if !is_bucket || listed_at.elapsed() >= BUCKET_LISTING_INTERVAL {
            let files = files.clone();
            drop(blocking(move || files.last_writer_term()).await);
            listed_at = Instant::now();
        }

        // A writer with a higher term is this cluster's next leader, unless a majority still
        // confirms this term afterwards. The pause lets a deposed leader learn the new term.
        let writer_term = files.highest_seen_term();
        let is_suspect = writer_term > term && replicated.linearizable_view().await.is_ok();
        sleep(COMPARE_INTERVAL).await;

        if is_suspect && replicated.raft_status().term == term {
            let why = WriteBan::TakenOver.explain(files.location());
            tracing::error!(term, writer_term, %why, "lost the blob store");
            files.ban_writes(WriteBan::TakenOver);
        }
    }
}
