//! Writes a backup of one view of the replicated state.

use std::io::{self, Write as _};

use runyard_blobs::BlobStore;
use runyard_encryption::reencrypt_state;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::{StateView, write_state};
use runyard_support::{VERSION, error_chain, wall_ms};

use crate::format::BackupWriter;
use crate::header::{BackupHeader, BackupSummary, StoreSummary};

/// Writes a backup of `view` to `out`. `staleness_ms` bounds how far `view` may lag behind the
/// acknowledged changes.
pub fn write(
    store: &BlobStore,
    identity: &ClusterIdentity,
    view: &StateView,
    staleness_ms: u64,
    out: impl io::Write,
) -> io::Result<()> {
    let authorities = identity.authorities();
    let ca = &authorities.current;
    let key = identity
        .encryption_key_for_state(&view.state)
        .map_err(|error| io::Error::other(error_chain(&error)))?;
    let encrypted_ca_key =
        key.encrypt(&identity.cluster_id, ca.key_der()).map_err(io::Error::other)?;

    let header = BackupHeader {
        summary: summary(store, identity, view, staleness_ms, key.id()),
        ca_pem: ca.to_pem(),
        ca_key: hex::encode(encrypted_ca_key),
    };

    let mut writer = BackupWriter::begin(out, &header)?;
    // With the wrapped keys, the holder of an old sealing key could recover the current one.
    let state = reencrypt_state(&key, &identity.cluster_id, view.state.without_wrapped_keys());
    write_state(&state, &mut writer)?;
    writer.flush()?;
    writer.finish(&key)
}

fn summary(
    store: &BlobStore,
    identity: &ClusterIdentity,
    view: &StateView,
    staleness_ms: u64,
    key_id: String,
) -> BackupSummary {
    let state = &view.state;
    let mut references = 0;
    state.for_each_blob_ref(|_| references += 1);

    let count = |size: usize| size as u64;
    BackupSummary {
        cluster_id: identity.cluster_id.clone(),
        generation: identity.generation,
        peer: format!("{:016x}", identity.peer_id),
        log_index: view.index,
        saved_ms: wall_ms(),
        staleness_ms,
        state_version: state.version,
        version: VERSION.to_owned(),
        runs: count(state.runs.size()),
        tasks: count(state.tasks.size()),
        nodes: count(state.nodes.size()),
        models: count(state.models.size()),
        deployments: count(state.deployments.size()),
        store: StoreSummary {
            dir: store.location().to_string(),
            shared: store.is_shared(),
            blob_references: references,
        },
        sealing_key_id: key_id,
    }
}
