//! Loads what a coordinator has on disk: its identity and keys, the replicated state and the stores.

use std::sync::{Arc, OnceLock};

use runyard_blobs::BlobStore;
use runyard_blobs::store::BlobLocation;
use runyard_cluster::router::LeaderInfo;
use runyard_consensus::{PeerId, RaftStatus};
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_datadir::restored::is_rehearsal;
use runyard_history::read_model::store::ReadModel;
use runyard_pki::authority::CaSet;
use runyard_pki::keyring::EncryptionKeyStore;
use runyard_replication::{ConsensusHandle, PublishedState, unsupported_version_message};
use runyard_requests::metrics::counters::EventCounters;
use runyard_transport::task::{self, BlockingTask, blocking};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::consensus::{
    leader_hook, raft_config, start_consensus, stop_on_disk_rollback, wait_for_replay,
};
use super::peer_listener::PeerListener;
use super::{ServerError, blob_store};
use crate::config::ServerConfig;

/// A coordinator that has replayed its WAL and opened its blob store, but serves nothing yet.
pub(super) struct RecoveredServer {
    pub(super) store: BlobStore,
    /// The sequence number of the blob migration that filled `store`.
    pub(super) blob_migration_number: u64,
    pub(super) consensus: ConsensusHandle,
    /// The status of `consensus` after the replay.
    pub(super) status: RaftStatus,
    /// The read model, which may still be opening.
    pub(super) read_model: BlockingTask<ReadModel>,
    /// `None` for a standalone coordinator.
    pub(super) peer_listener: Option<PeerListener>,
    /// Announces each change of leader.
    pub(super) leaders: watch::Receiver<LeaderInfo>,
    /// Where the state machine publishes each new view of the replicated state.
    pub(super) published: Arc<PublishedState>,
    pub(super) identity: Arc<ServerIdentity>,
    pub(super) authorities: CaSet,
    pub(super) key_store: EncryptionKeyStore,
}

/// Recovers the coordinator in `config.dir`. If its log later becomes unusable, `stop_reason` is set
/// and `stop` is cancelled.
pub(super) async fn recover(
    config: &ServerConfig,
    shared_blob_location: Option<BlobLocation>,
    counters: Arc<EventCounters>,
    stop_reason: &Arc<OnceLock<String>>,
    stop: &CancellationToken,
) -> Result<RecoveredServer, ServerError> {
    let (identity, ca) = directory::load_identity_and_ca(&config.dir)?;
    directory::check_writable(&config.dir)?;
    let sealing_key = directory::load_encryption_key(&config.dir, &ca)?;
    let mut authorities = CaSet::load(&config.dir, ca, &identity.cluster_id, &sealing_key)?;
    let key_store = EncryptionKeyStore::new(sealing_key, config.dir.clone());

    let published = PublishedState::new();
    let (leader_sender, leaders) = watch::channel(LeaderInfo::default());
    let mut peer_listener = match &shared_blob_location {
        // A rehearsal is standalone, so that no coordinator can join it.
        Some(_) if !is_rehearsal(&config.dir)? => {
            Some(PeerListener::open(config, &identity, &authorities).await?)
        }
        _ => None,
    };
    let mut settings = raft_config(&config.dir, &identity, counters, stop_reason, stop);
    if let Some(PeerListener { transport, .. }) = &peer_listener {
        // A disk rollback means that this coordinator's directory was put back to an older copy.
        if let Some(reason) = transport.disk_rollback_message() {
            return Err(ServerError::Stopped(reason));
        }
        let watcher =
            stop_on_disk_rollback(transport.clone(), Arc::clone(stop_reason), stop.clone());
        drop(task::spawn("put-back", watcher));
        settings.transport = Some(Arc::new(transport.clone()));
        settings.on_leader = Some(leader_hook(Arc::clone(&published), leader_sender));
    }

    let consensus = start_consensus(settings, Arc::clone(&published)).await?;
    // The directory is now locked, so open the read model while the WAL replays.
    let read_model_dir = directory::read_model_dir(&config.dir);
    let read_model = blocking(move || ReadModel::open(&read_model_dir));
    let consensus = wait_for_replay(consensus, &config.dir, stop_reason).await?;
    // Check explicitly: if the entry that raised the version is the last one, no later entry
    // triggers the error.
    if let Some(reason) = unsupported_version_message(published.view().state.version) {
        return Err(ServerError::Stopped(reason));
    }

    let state = Arc::clone(&published.view().state);
    let sealing_key = key_store.key_for_state(&identity.cluster_id, &state)?;
    if let Some(newer) =
        authorities.adopt_newer(&state, &config.dir, &identity.cluster_id, &sealing_key)?
    {
        authorities = newer;
        if let Some(peer_listener) = &mut peer_listener {
            peer_listener.reissue_peer_certificate(&authorities)?;
        }
    }

    let status = consensus.status();
    for note in &status.repair_notes {
        tracing::warn!(%note, "issue found at startup");
    }
    let is_sole_member = status.members.is_sole_member(PeerId(identity.peer));
    if shared_blob_location.is_none() && !is_sole_member {
        return Err(ServerError::MissingSharedStore { dir: config.dir.clone() });
    }

    let identity = Arc::new(identity);
    let opening = {
        let (dir, identity) = (config.dir.clone(), Arc::clone(&identity));
        blocking(move || {
            blob_store::open(&dir, &identity, shared_blob_location, &state, is_sole_member)
        })
    };
    match opening.await.map_err(ServerError::task_failed("opening the blob store"))? {
        Ok((store, store_number)) => Ok(RecoveredServer {
            store,
            blob_migration_number: store_number,
            consensus,
            status,
            read_model,
            peer_listener,
            leaders,
            published,
            identity,
            authorities,
            key_store,
        }),
        Err(error) => {
            // Release the directory before returning, because the caller may retry with other
            // settings.
            stop.cancel();
            drop(read_model.await);
            drop(blocking(move || consensus.shutdown()).await);
            Err(error)
        }
    }
}
