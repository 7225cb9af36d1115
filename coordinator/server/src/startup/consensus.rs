//! Configures and starts Raft, and stops the coordinator when its log cannot be used.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use runyard_cluster::raft_transport::PeerTransport;
use runyard_cluster::router::LeaderInfo;
use runyard_consensus::{
    ClusterId, FatalError, FatalHook, LeaderHook, OsDisk, PeerId, RaftConfig, RaftRole,
};
use runyard_datadir::directory::{self, ServerIdentity};
use runyard_replication::{ConsensusHandle, PublishedState, RaftStateMachine};
use runyard_requests::metrics::counters::EventCounters;
use runyard_transport::task::blocking;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::error::{REPLAY_TIMEOUT, ServerError};

/// Returns the Raft settings that a coordinator has with or without peers.
pub(super) fn raft_config(
    dir: &Path,
    identity: &ServerIdentity,
    counters: Arc<EventCounters>,
    stop_reason: &Arc<OnceLock<String>>,
    stop: &CancellationToken,
) -> RaftConfig {
    let mut settings = RaftConfig::new(
        directory::raft_dir(dir),
        ClusterId(directory::cluster_id_number(&identity.cluster_id)),
        PeerId(identity.peer),
    );
    settings.on_fatal = fatal_hook(settings.on_fatal, stop_reason, stop);
    settings.on_write = Some(Arc::new(move |duration| counters.latency.record_wal_write(duration)));
    settings
}

/// Builds the hook that publishes each change of leader.
pub(super) fn leader_hook(
    published: Arc<PublishedState>,
    leader_sender: watch::Sender<LeaderInfo>,
) -> LeaderHook {
    Arc::new(move |status| {
        if status.role == RaftRole::Leader {
            published.begin_term();
        }
        published.record_leader_known(status.leader.is_some());
        leader_sender.send_replace(LeaderInfo::from(status));
    })
}

/// Starts consensus from the latest snapshot. Later log entries are still being applied when this
/// returns.
pub(super) async fn start_consensus(
    settings: RaftConfig,
    published: Arc<PublishedState>,
) -> Result<ConsensusHandle, ServerError> {
    let dir = settings.dir.clone();
    let machine = RaftStateMachine::for_peer(settings.peer.0, published);
    let started = blocking(move || {
        runyard_consensus::start(settings, Arc::new(OsDisk), machine)
            .map_err(|source| ServerError::Consensus { dir, source: Box::new(source) })
    });
    started.await.map_err(ServerError::task_failed("starting consensus"))?
}

/// Waits until the WAL has been replayed.
pub(super) async fn wait_for_replay(
    consensus: ConsensusHandle,
    dir: &Path,
    stop_reason: &Arc<OnceLock<String>>,
) -> Result<ConsensusHandle, ServerError> {
    let (is_ready, consensus) = blocking(move || (consensus.wait_ready(REPLAY_TIMEOUT), consensus))
        .await
        .map_err(ServerError::task_failed("replaying the WAL"))?;
    if is_ready {
        return Ok(consensus);
    }

    Err(match stop_reason.get() {
        Some(reason) => ServerError::Stopped(reason.clone()),
        None => ServerError::Replay { dir: directory::raft_dir(dir) },
    })
}

/// Builds the hook for fatal consensus errors. If nothing may be written any more, it calls
/// `abort`. If an entry cannot be applied, as when the binary is too old for its log, it shuts down
/// cleanly and records why.
fn fatal_hook(
    abort: FatalHook,
    stop_reason: &Arc<OnceLock<String>>,
    stop: &CancellationToken,
) -> FatalHook {
    let (stop_reason, stop) = (Arc::clone(stop_reason), stop.clone());
    Arc::new(move |fatal| match fatal {
        FatalError::CannotApply { .. } => {
            tracing::error!(error = %fatal, "fatal consensus error; stopping the coordinator");
            let _ = stop_reason.set(fatal.to_string());
            stop.cancel();
        }
        FatalError::Disk { .. } | FatalError::Internal(_) => abort(fatal),
    })
}

/// Shuts down cleanly if another coordinator reports that this one's disk was rolled back.
pub(super) async fn stop_on_disk_rollback(
    transport: PeerTransport,
    stop_reason: Arc<OnceLock<String>>,
    stop: CancellationToken,
) {
    if stop.run_until_cancelled(transport.wait_for_rollback_report()).await.is_some()
        && let Some(reason) = transport.disk_rollback_message()
    {
        tracing::error!(why = %reason, "a peer reported a disk rollback; stopping the coordinator");
        let _ = stop_reason.set(reason);
        stop.cancel();
    }
}
