//! Starts Raft and opens a blob store in a directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use runyard_blobs::BlobStore;
use runyard_consensus::{BootstrapConfig, ClusterId, OsDisk, PeerId, RaftConfig};
use runyard_encryption::EncryptionKey;
use runyard_pki::authority::CaSet;
use runyard_pki::identity::ClusterIdentity;
use runyard_pki::keyring::EncryptionKeyStore;
use runyard_replication::{PublishedState, RaftStateMachine, ReplicatedState, encode_state};
use runyard_state::State;
use runyard_testkit::scaled_timeout;
use runyard_transport::ca::Ca;

/// The address that the test cluster advertises.
pub const HOST: &str = "gpu.example:7443";

/// The handles from which a crate's tests build its context.
#[derive(Debug, Clone)]
pub struct PeerHandles {
    pub replicated: ReplicatedState,
    pub store: Arc<BlobStore>,
    pub identity: Arc<ClusterIdentity>,
    /// The coordinator's data directory.
    pub dir: PathBuf,
}

/// Starts coordinator 1 of `voters`.
pub(crate) async fn start(dir: &Path, voters: Vec<PeerId>, state: Option<State>) -> PeerHandles {
    let raft: PathBuf = dir.join("raft");
    let (group, peer) = (ClusterId(7), PeerId(1));
    let founding =
        BootstrapConfig { cluster_id: group, peer, generation: 1, voters, segment_bytes: 1 << 20 };
    let initialized = match state.map(encode_state) {
        None => runyard_consensus::init(&raft, &OsDisk, &founding),
        Some(state) => runyard_consensus::init_from_snapshot(&raft, &OsDisk, &founding, &state),
    };
    initialized.expect("a group");

    let published = PublishedState::new();
    let machine = RaftStateMachine::new(Arc::clone(&published));
    let handle = tokio::task::spawn_blocking(move || {
        let handle =
            runyard_consensus::start(RaftConfig::new(raft, group, peer), Arc::new(OsDisk), machine)
                .expect("it starts");
        assert!(handle.wait_ready(scaled_timeout(Duration::from_secs(30))), "it is ready");
        handle
    });
    let replicated = ReplicatedState::new(handle.await.expect("no panic"), published);

    let identity = Arc::new(ClusterIdentity {
        authorities: ArcSwap::from_pointee(CaSet::single(
            Ca::create("test", SystemTime::now()).expect("a CA"),
        )),
        key_store: EncryptionKeyStore::new(
            EncryptionKey::generate().expect("random bytes"),
            dir.to_owned(),
        ),
        cluster_id: "test".to_owned(),
        peer_id: 1,
        generation: 1,
        addresses: vec![HOST.to_owned()],
        web_url: format!("https://{HOST}/"),
        executable: PathBuf::from("/bin/false"),
        started_ms: 1,
        certificates: Default::default(),
    });
    let store = Arc::new(BlobStore::open(dir.join("blobs")).expect("a store"));
    PeerHandles { replicated, store, identity, dir: dir.to_owned() }
}
