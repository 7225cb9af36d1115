//! This crate's context on a test peer.

use std::sync::Arc;

use runyard_blobs::chunk::Chunk;
use runyard_blobs::tree::TreeBuilder;
use runyard_blobs::{BlobStore, RelPath};
use runyard_history::read_model::store::ReadModel;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_mlflow::tracking;
use runyard_requests::audit::AuditLog;
use runyard_test_peer::PeerHandles;
use runyard_types::{Digest, ProjectName};

use crate::context::ControllerContext;

pub(crate) type TestPeer = runyard_test_peer::TestPeer<ControllerContext>;

impl From<PeerHandles> for ControllerContext {
    fn from(PeerHandles { replicated, store, identity, dir }: PeerHandles) -> Self {
        Self {
            tracking: tracking::open(&replicated, &store),
            replicated,
            soft_state: Arc::new(LeaderSoftState::new()),
            store,
            identity,
            audit: Arc::new(AuditLog::open(dir.join("audit")).expect("a thread")),
            check_reports: Arc::default(),
            fingerprint_lookups: Arc::default(),
            connectivity: Arc::default(),
            capture_writer: Arc::default(),
            tentative_twins: Arc::default(),
            counters: Arc::default(),
            read_model: Arc::new(ReadModel::open(&dir.join("read-model"))),
        }
    }
}

/// Stores a tree of small files, each with its path and text, in the default project. Returns its root.
pub(crate) fn put_files(store: &BlobStore, files: &[(&str, &str)]) -> Digest {
    let (mut builder, mut chunks) = (TreeBuilder::new(), Vec::new());
    for (path, text) in files {
        let chunk = Chunk::new(text.as_bytes().to_vec().into());
        let path = RelPath::parse(path).expect("a path");
        builder.add_file(&path, false, &[chunk.reference()]).expect("a new path");
        chunks.push(chunk);
    }
    let tree = builder.finish().expect("a tree");
    chunks.extend(tree.chunks);
    store.put_chunks(&ProjectName::default_project(), chunks).expect("stored");
    tree.root
}
