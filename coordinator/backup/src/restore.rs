//! Disaster recovery: restores a cluster from a backup, or recovers it from the data of its last
//! surviving coordinator.
//!
//! Both *rebootstrap* the cluster: they drop the other coordinators and start a new *generation*, a
//! number that tells the cluster apart from its earlier self.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::unistd::{Uid, User};
use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_consensus::{
    ClusterId, OsDisk, PeerId, RaftConfig, RecoveredPeer, StartError, salvage,
};
use runyard_datadir::address_book::PeerAddressBook;
use runyard_datadir::blob_dir::{parse_location, record_location};
use runyard_datadir::directory;
use runyard_datadir::error::InitError;
use runyard_datadir::init::{self, ExternalCa, InitReport, clear_unfinished_init};
use runyard_datadir::restored::{RestoreMode, RestoreRecord};
use runyard_datadir::store_marker::is_owned_by;
use runyard_encryption::{EncryptionKey, reencrypt_state};
use runyard_replication::{PublishedState, RaftStateMachine, encode_state};
use runyard_state::entity::RepositoryRef;
use runyard_support::wall_ms;
use runyard_types::TimestampMs;

use crate::error::BackupError;
use crate::header::BackupSummary;
use crate::verify::{LoadedBackup, read_key};

/// Returns the generation for a cluster that is restored or recovered now. It exceeds `highest_used` and
/// any value that the lost coordinators may have reached, because Raft terms and log indexes are
/// numbered from it.
fn next_generation(highest_used: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    u64::try_from(now).unwrap_or(u64::MAX).max(highest_used.saturating_add(1))
}

/// Checks that this process runs as the owner of `dir`. The coordinator runs as that owner and must
/// be able to read the new files, whereas root could create them regardless.
pub(crate) fn check_owner(dir: &Path) -> Result<(), BackupError> {
    let identity = directory::identity_path(dir);
    let owner = match fs_err::metadata(if identity.exists() { &identity } else { dir }) {
        Ok(metadata) => Uid::from_raw(metadata.uid()),
        // This process will create the directory and so own it.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(BackupError::io(dir)(error)),
    };

    let effective_user = Uid::effective();
    if owner == effective_user {
        return Ok(());
    }

    // Format users as `sudo -u` accepts them.
    let name = |id: Uid| {
        let account = User::from_uid(id).ok().flatten();
        account.map_or_else(|| format!("#{id}"), |user| user.name)
    };
    Err(BackupError::WrongUser {
        dir: dir.to_owned(),
        owner: name(owner),
        user: name(effective_user),
    })
}

/// Selects the CA that agents, users and coordinators trust after a restore.
#[derive(Debug, Clone, Copy)]
pub enum RestoreCa<'a> {
    /// Keep the cluster's CA, decrypting its private key with the encryption key in this file.
    Original(&'a Path),
    /// Use a different CA. Everything that trusts the old CA must join or log in again, unless the
    /// new one has the same key and name.
    New {
        /// The file with the encryption key. Without it, tampering with the backup cannot be
        /// detected, and project secrets can no longer be decrypted.
        key: Option<&'a Path>,
        /// The CA to use, or `None` to generate one.
        external: Option<&'a ExternalCa>,
    },
}

/// The result of a restore.
#[derive(Debug)]
pub struct RestoreReport {
    /// Details of the new data directory, including a new initial admin token.
    pub init: InitReport,
    pub generation: u64,
    /// Summary of the restored backup.
    pub summary: BackupSummary,
    /// The shared blob store that the coordinator will use; `None` if it keeps its own blobs.
    pub shared_blob_store: Option<String>,
    /// Whether triggers' releases wait for an operator. An older state version cannot record that.
    pub is_pinned: bool,
    /// The repositories that were paused instead.
    pub paused_repositories: Vec<RepositoryRef>,
}

/// Restores the backup at `path` into `dir`, which becomes the data directory of the cluster's
/// first coordinator, with a new generation. Writes nothing unless the backup is valid.
///
/// # Errors
/// Fails if `dir` already contains a cluster or the backup is unusable.
pub fn restore(
    path: &Path,
    dir: &Path,
    ca_choice: RestoreCa<'_>,
) -> Result<RestoreReport, BackupError> {
    restore_as(path, dir, ca_choice, RestoreMode::Replace)
}

/// Like [`restore`], with a choice of what the restored cluster does about the blob store.
pub fn restore_as(
    path: &Path,
    dir: &Path,
    ca_choice: RestoreCa<'_>,
    mode: RestoreMode,
) -> Result<RestoreReport, BackupError> {
    init::check_no_existing_cluster(dir)?;
    check_owner(dir)?;
    let loaded = LoadedBackup::read(path)?;
    let summary = loaded.header.summary.clone();

    let has_new_ca = matches!(ca_choice, RestoreCa::New { .. });
    let (ca, key) = match ca_choice {
        RestoreCa::Original(key_path) => {
            let key = read_key(key_path)?;
            (loaded.authenticate(&key, key_path)?, key)
        }
        RestoreCa::New { key, external: external_ca } => {
            let key = match key {
                None => EncryptionKey::generate().map_err(|_| InitError::Random)?,
                Some(key_path) => {
                    let key = read_key(key_path)?;
                    loaded.authenticate(&key, key_path)?;
                    key
                }
            };
            (init::load_or_create_ca(&summary.cluster_id, external_ca)?, key)
        }
    };

    let mut state = reencrypt_state(&key, &summary.cluster_id, loaded.state);
    let surviving_peer = None;
    state.rebootstrap(surviving_peer);
    state.pin_after_restore();
    let is_pinned = state.version_has_pins();
    let must_pause = !is_pinned && mode != RestoreMode::Rehearse;
    let paused_repositories = if must_pause { state.pause_repositories() } else { Vec::new() };
    state.skip_versions_by_age(TimestampMs(wall_ms()));
    // Forget the last blob store migration: the operator chooses the store, and the migration's
    // target may be what was lost. Keep it only if the backup's coordinator still used the old store,
    // and so has yet to switch.
    if summary.store.dir != state.blob_move.from {
        state.blob_move = Default::default();
    }
    if has_new_ca {
        state.authorities = None;
    }

    let generation = next_generation(summary.generation.max(summary.log_index));
    let blobs = shared_store(path, &summary)?;
    init::create_data_dir(dir)?;
    clear_unfinished_init(dir)?;
    if let Some(blobs) = &blobs {
        record_location(dir, blobs)?;
    }

    let revocations_pending_after = Some(summary.log_index);
    RestoreRecord { mode, generation, refused_store: None, revocations_pending_after }.save(dir)?;

    let state = encode_state(state);
    let init_report = init::bootstrap_first_coordinator(
        dir,
        &summary.cluster_id,
        &ca,
        &key,
        generation,
        Some(&state),
    )?;
    Ok(RestoreReport {
        init: init_report,
        generation,
        summary,
        shared_blob_store: blobs.as_ref().map(ToString::to_string),
        is_pinned,
        paused_repositories,
    })
}

/// Returns the shared store of the cluster that is restored from the backup at `path`.
fn shared_store(path: &Path, summary: &BackupSummary) -> Result<Option<BlobLocation>, BackupError> {
    // A backup that was moved to a bucket along with the blobs still names their old place. Its own
    // path, `STORE/backups/FILE`, gives the new one.
    let store = path.ancestors().nth(2).and_then(|store| parse_location(store).ok());
    if let Some(bucket) = store.filter(|store| store.folder().is_none())
        && is_owned_by(&StoreFiles::from_environment(&bucket)?, &summary.cluster_id)?
    {
        return Ok(Some(bucket));
    }

    let recorded = summary.store.shared.then(|| parse_location(Path::new(&summary.store.dir)));
    Ok(recorded.transpose()?)
}

/// A prepared recovery from a cluster's last surviving coordinator. Its data directory stays locked
/// while this value exists.
#[derive(Debug)]
pub struct ClusterRecovery {
    survivor: RecoveredPeer<RaftStateMachine>,
    dir: PathBuf,
    /// What was found in the data directory.
    pub report: RecoveryReport,
}

/// Describes a planned or completed recovery of a cluster to a single coordinator.
#[derive(Debug, Clone)]
pub struct RecoveryReport {
    pub cluster_id: String,
    pub peer: String,
    pub generation: u64,
    /// The highest log index that this coordinator knew to be committed by a majority.
    pub commit_index: u64,
    /// Index of the last entry in this coordinator's log. Recovery keeps the whole log.
    pub last_index: u64,
    /// Timestamp of the last entry. Anything that other coordinators acknowledged after it is lost.
    pub last_entry_ms: u64,
    /// The coordinators that recovery removes, each with its address if known.
    pub removed_peers: Vec<(String, String)>,
}

/// Prepares a recovery by reading the cluster state of the coordinator in `dir`, which must be
/// stopped. Changes nothing yet.
///
/// # Errors
/// Fails if `dir` has no cluster, the coordinator depends on no other, or the directory is in use,
/// corrupt or owned by another user.
pub fn prepare_recovery(dir: &Path) -> Result<ClusterRecovery, BackupError> {
    let (identity, _) = directory::load_identity_and_ca(dir)?;
    check_owner(dir)?;
    directory::check_writable(dir)?;

    let cluster_id = ClusterId(directory::cluster_id_number(&identity.cluster_id));
    let settings = RaftConfig::new(directory::raft_dir(dir), cluster_id, PeerId(identity.peer));
    let machine = RaftStateMachine::new(PublishedState::new());
    let mut survivor = salvage(settings, Arc::new(OsDisk), machine)
        .map_err(|source| directory_error(dir, source))?;
    // The replicated state is not enough to decide this: Raft may still need the vote of a peer
    // that the state marks as removed.
    if survivor.is_sole_voter {
        return Err(BackupError::SoleMember { dir: dir.to_owned() });
    }

    let peers = survivor.machine.state_mut().peers.clone();
    let current_peers = peers.iter().filter(|(_, peer)| !peer.removed && !peer.address.is_empty());
    let mut other_peers: BTreeMap<u64, String> =
        current_peers.map(|(id, peer)| (*id, peer.address.clone())).collect();
    let book = PeerAddressBook::open(dir);
    for id in survivor.members.voters.iter().chain(&survivor.members.learners) {
        other_peers.entry(*id).or_insert_with(|| book.address(*id).unwrap_or_default());
    }
    other_peers.remove(&identity.peer);

    let report = RecoveryReport {
        cluster_id: identity.cluster_id,
        peer: format!("{:016x}", identity.peer),
        generation: survivor.identity.generation,
        commit_index: survivor.commit,
        last_index: survivor.last_index,
        last_entry_ms: survivor.machine.state_mut().clock.unadjusted_wall.0,
        removed_peers: other_peers
            .into_iter()
            .map(|(id, address)| (format!("{id:016x}"), address))
            .collect(),
    };
    Ok(ClusterRecovery { survivor, dir: dir.to_owned(), report })
}

impl ClusterRecovery {
    /// Permanently removes the other coordinators, making this one a single-member cluster with a
    /// new generation.
    ///
    /// # Errors
    /// Fails on a disk error, in which case nothing has changed.
    pub fn commit(mut self) -> Result<RecoveryReport, BackupError> {
        let peer_id = self.survivor.identity.peer.0;
        let state = self.survivor.machine.state_mut();
        state.rebootstrap(Some(peer_id));
        state.skip_versions_by_age(TimestampMs(wall_ms()));

        let highest_used =
            self.report.generation.max(self.survivor.term).max(self.report.last_index);
        let generation = next_generation(highest_used);
        self.survivor
            .rebootstrap(generation)
            .map_err(|source| directory_error(&self.dir, source))?;
        Ok(RecoveryReport { generation, ..self.report })
    }
}

fn directory_error(dir: &Path, source: StartError) -> BackupError {
    BackupError::Directory { dir: dir.to_owned(), source: Box::new(source) }
}
