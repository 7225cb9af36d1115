//! Upgrades: what is kept aside before another version of the program works here, and the state's own version.

use std::path::{Path, PathBuf};

use runyard_blobs::LocalStore;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_state::entity::{ClusterSettings, ReleaseVersion};
use runyard_state::{Command, STATE_VERSION, SetSettings, SetVersion, State};
use runyard_support::{VERSION, replace};
use tonic::Status;

use crate::grpc_status::status;

/// In the coordinator's directory: the version of the program that last worked here.
const RAN: &str = "version";
/// In the same: backups of the state, as it was before another version began.
const KEPT: &str = "kept";
/// Of these the newest stay.
const KEPT_MAX: usize = 3;

/// What stands in the way of another version's first start.
#[derive(Debug, thiserror::Error)]
#[error(
    "version {VERSION} starts here for the first time, and the state can't be kept as it is before that; nothing was changed, and the version of before goes on as ever"
)]
pub struct PreUpgradeBackupError(#[source] std::io::Error);

/// Before a version of the program does anything with a state on which another one worked, a backup of it is kept.
/// Where none worked before, there is nothing to go back to.
pub(crate) fn pre_upgrade_backup(
    replicated: &ReplicatedState,
    store: &LocalStore,
    group: &ClusterIdentity,
    dir: &Path,
) -> Result<(), PreUpgradeBackupError> {
    let ran = dir.join(RAN);
    let before = match fs_err::read_to_string(&ran) {
        Ok(text) => Some(text.trim().to_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(PreUpgradeBackupError(error)),
    };
    if before.as_deref() == Some(VERSION) {
        return Ok(());
    }
    if let Some(before) = before {
        let kept =
            save(replicated, store, group, &dir.join(KEPT)).map_err(PreUpgradeBackupError)?;
        tracing::info!(
            %before, now = VERSION, kept = %kept.display(),
            "another version of runyard works here from now on; the state of before is kept aside"
        );
    }
    replace(&ran, &ran.with_extension("new"), |file| {
        std::io::Write::write_all(file, VERSION.as_bytes())
    })
    .map_err(PreUpgradeBackupError)
}

fn save(
    replicated: &ReplicatedState,
    store: &LocalStore,
    group: &ClusterIdentity,
    folder: &Path,
) -> std::io::Result<PathBuf> {
    fs_err::create_dir_all(folder)?;
    let path = folder.join(format!("before-{VERSION}.backup"));
    let view = replicated.local_view();
    replace(&path, &path.with_extension("new"), |file| {
        let out = std::io::BufWriter::new(file);
        runyard_backup::write(store, group, &view, replicated.age_ms(), out)
    })?;
    let kept = fs_err::read_dir(folder)?.filter_map(|entry| {
        let entry = entry.ok()?;
        Some((entry.metadata().ok()?.modified().ok()?, entry.path()))
    });
    let mut kept: Vec<_> = kept.collect();
    kept.sort();
    for (_, old) in kept.iter().take(kept.len().saturating_sub(KEPT_MAX)) {
        fs_err::remove_file(old)?;
    }
    Ok(path)
}

/// A group that has done nothing yet has no way back to lose: it begins with the version of who founds it.
pub(crate) async fn begin(replicated: &ReplicatedState) {
    let view = replicated.local_view();
    let is_new = view.state.events.is_empty() && view.state.tokens.is_empty();
    if !is_new || view.state.version >= STATE_VERSION {
        return;
    }
    let command = SetVersion { version: STATE_VERSION, principal: "server init".to_owned() };
    if let Err(error) = replicated.propose(Command::SetVersion(command)).await {
        tracing::warn!(%error, "the group begins with an older state version; `runyard cluster finalize` raises it");
    }
}

/// The newest state version that all coordinators know, and the newest that one of them does.
pub(crate) fn known(state: &State) -> (u32, u32) {
    let peers = state.peers.values().filter(|peer| !peer.removed && !peer.address.is_empty());
    peers.fold((STATE_VERSION, STATE_VERSION), |(all, one), peer| {
        (all.min(peer.known_version()), one.max(peer.known_version()))
    })
}

/// Raises the state's version to the newest that a coordinator knows; refused with the name of one that does not. From then on
/// agents older than `oldest_agent` get no new work, if one is named.
pub(crate) async fn finalize(
    replicated: &ReplicatedState,
    group: &ClusterIdentity,
    principal: String,
    oldest_agent: Option<&str>,
) -> Result<(), Status> {
    let oldest_agent = oldest_agent.map(oldest).transpose()?;
    let view = replicated.linearizable_view().await.map_err(status)?;
    let (_, version) = known(&view.state);
    // It would stop before the first entry that comes after.
    if version > STATE_VERSION {
        return Err(Status::failed_precondition(format!(
            "the coordinator that leads, {:016x}, runs version {VERSION} of runyard, which knows state version {STATE_VERSION} and not {version}; upgrade it first",
            group.peer
        )));
    }
    let command = SetVersion { version, principal: principal.clone() };
    replicated.propose(Command::SetVersion(command)).await.map_err(status)?;
    if oldest_agent.is_some() {
        let ClusterSettings { revision: expected_revision, backups, allows_two, .. } =
            replicated.local_view().state.settings;
        let command =
            SetSettings { backups, oldest_agent, allows_two, expected_revision, principal };
        replicated.propose(Command::SetSettings(command)).await.map_err(status)?;
    }
    Ok(())
}

/// The version that agents must have at least. None can have a newer one than the coordinators do.
fn oldest(text: &str) -> Result<ReleaseVersion, Status> {
    let own = ReleaseVersion::parse(VERSION);
    match ReleaseVersion::parse(text) {
        None => Err(Status::invalid_argument(format!(
            "`{text}` is no version of runyard; say one like {VERSION}"
        ))),
        version if version > own => Err(Status::invalid_argument(format!(
            "the coordinators are of version {VERSION}; agents can't have to be of {text}"
        ))),
        Some(version) => Ok(version),
    }
}
