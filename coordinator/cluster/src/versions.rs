//! Coordinator upgrades: backs up the state before a different version of the binary uses it, and
//! manages the state version.

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::entity::{ClusterSettings, ReleaseVersion};
use runyard_state::{Command, STATE_VERSION, SetSettings, SetVersion, State};
use runyard_support::{VERSION, write_atomically};
use tonic::Status;

/// File in the coordinator's directory that holds the version of the binary that last ran there.
const VERSION_FILE: &str = "version";
/// Subdirectory of the coordinator's directory for pre-upgrade backups.
const BACKUP_DIR: &str = "kept";
/// Number of pre-upgrade backups to retain.
const BACKUPS_MAX: usize = 3;
/// Minimum interval between checks for a new state version.
const VERSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pre-upgrade backup failed, so this version cannot start.
#[derive(Debug, thiserror::Error)]
#[error(
    "failed to back up the state before the first start of version {VERSION}; nothing was changed, and the \
     previous version can still be run"
)]
pub struct PreUpgradeBackupError(#[source] std::io::Error);

/// Backs up the state if a different version of the binary last ran in `dir`. Must be called before
/// this version changes anything. The first start needs no backup.
pub fn pre_upgrade_backup(
    replicated: &ReplicatedState,
    store: &BlobStore,
    cluster: &ClusterIdentity,
    dir: &Path,
) -> Result<(), PreUpgradeBackupError> {
    let version_path = dir.join(VERSION_FILE);
    let previous_version = match fs_err::read_to_string(&version_path) {
        Ok(text) => Some(text.trim().to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(PreUpgradeBackupError(error)),
    };
    if previous_version.as_deref() == Some(VERSION) {
        return Ok(());
    }

    if let Some(previous_version) = previous_version {
        let backup_path = save_backup(replicated, store, cluster, &dir.join(BACKUP_DIR))
            .map_err(PreUpgradeBackupError)?;
        tracing::info!(
            before = %previous_version, now = VERSION, kept = %backup_path.display(),
            "runyard version changed; saved a backup of the previous state"
        );
    }

    write_atomically(&version_path, &version_path.with_extension("new"), 0o600, |file| {
        std::io::Write::write_all(file, VERSION.as_bytes())
    })
    .map_err(PreUpgradeBackupError)
}

fn save_backup(
    replicated: &ReplicatedState,
    store: &BlobStore,
    cluster: &ClusterIdentity,
    folder: &Path,
) -> std::io::Result<PathBuf> {
    fs_err::create_dir_all(folder)?;
    let path = folder.join(format!("before-{VERSION}.backup"));
    let view = replicated.local_view();
    write_atomically(&path, &path.with_extension("new"), 0o600, |file| {
        let writer = std::io::BufWriter::new(file);
        runyard_backup::write(store, cluster, &view, replicated.staleness_ms(), writer)
    })?;

    let backups = fs_err::read_dir(folder)?.filter_map(|entry| {
        let entry = entry.ok()?;
        Some((entry.metadata().ok()?.modified().ok()?, entry.path()))
    });
    let mut backups: Vec<_> = backups.collect();
    backups.sort();
    for (_, old_backup) in backups.iter().take(backups.len().saturating_sub(BACKUPS_MAX)) {
        fs_err::remove_file(old_backup)?;
    }
    Ok(path)
}

/// Writes a snapshot whenever the state version differs from `version`, so that later binaries need
/// not replay the entries of the earlier one.
pub async fn snapshot_after_raises(replicated: ReplicatedState, mut version: u32) {
    let mut changes = replicated.watch();
    loop {
        let current = replicated.local_view().state.version;
        // This binary does not know how to raise the state to a version that it does not support.
        if current != version && current <= STATE_VERSION {
            replicated.consensus().snapshot_now();
            version = current;
        }

        tokio::time::sleep(VERSION_CHECK_INTERVAL).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the highest state version that all coordinators support, and the highest that any of
/// them supports.
pub fn supported_state_versions(state: &State) -> (u32, u32) {
    // A peer without an address has never started.
    let peers = state.peers.values().filter(|peer| !peer.removed && !peer.address.is_empty());
    peers.fold((STATE_VERSION, STATE_VERSION), |(lowest, highest), peer| {
        (lowest.min(peer.max_state_version()), highest.max(peer.max_state_version()))
    })
}

/// Raises the state version to the highest that any coordinator supports. Fails, naming the
/// coordinator, if one does not support it. Also turns collection on.
///
/// If `oldest_agent` is given, older agents get no new work from then on.
pub async fn finalize(
    replicated: &ReplicatedState,
    cluster: &ClusterIdentity,
    principal: String,
    oldest_agent: Option<&str>,
) -> Result<(), Status> {
    let oldest_agent = oldest_agent.map(parse_oldest_agent).transpose()?;
    let view = replicated.linearizable_view().await.map_err(proposal_status)?;
    let (_, version) = supported_state_versions(&view.state);
    // This leader would halt at the first entry after the version change.
    if version > STATE_VERSION {
        return Err(Status::failed_precondition(format!(
            "the leader, {:016x}, runs runyard {VERSION}, which supports state version {STATE_VERSION} but \
             not {version}; upgrade it first",
            cluster.peer_id
        )));
    }

    let command = SetVersion { version, principal: principal.clone() };
    replicated.propose(Command::SetVersion(command)).await.map_err(proposal_status)?;

    if !replicated.local_view().state.is_collection_on() {
        let command = Command::turn_collection_on(principal.clone());
        replicated.propose(command).await.map_err(proposal_status)?;
    }
    if oldest_agent.is_some() {
        let ClusterSettings { revision: expected_revision, backups, allows_two_voters, .. } =
            replicated.local_view().state.settings;
        let command =
            SetSettings { backups, oldest_agent, allows_two_voters, expected_revision, principal };
        replicated.propose(Command::SetSettings(command)).await.map_err(proposal_status)?;
    }
    Ok(())
}

/// Parses the minimum agent version, which may not be newer than the coordinators' version.
fn parse_oldest_agent(text: &str) -> Result<ReleaseVersion, Status> {
    let coordinator_version = ReleaseVersion::parse(VERSION);
    match ReleaseVersion::parse(text) {
        None => Err(Status::invalid_argument(format!(
            "invalid runyard version `{text}`; expected a version such as {VERSION}"
        ))),
        version if version > coordinator_version => Err(Status::invalid_argument(format!(
            "cannot require agent version {text}: it is newer than the coordinators' version {VERSION}"
        ))),
        Some(version) => Ok(version),
    }
}
