//! Creates the data directory of a new cluster, or of a coordinator that joins one.
//!
//! The *encryption key* of the imported functions is the cluster's sealing key.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use runyard_consensus::{BootstrapConfig, ClusterId, OsDisk, PeerId, discard_unstarted};
use runyard_encryption::EncryptionKey;
use runyard_state::entity::CaBundle;
use runyard_transport::ca::Ca;
use runyard_transport::token::UserToken;
use runyard_types::Digest;

use crate::blob_dir;
use crate::directory::{
    self, IDENTITY_FORMAT, ServerIdentity, ca_bundle_path, ca_key_path, cluster_id_number,
    encryption_key_path, identity_path, raft_dir, remove_if_present, save_ca_bundle,
    save_encryption_key, write_secret_file,
};
use crate::error::InitError;
use crate::restored;

/// Removes what an interrupted initialization left in a directory that has no cluster yet.
pub fn clear_unfinished_init(dir: &Path) -> Result<(), InitError> {
    check_no_existing_cluster(dir)?;
    blob_dir::remove_setting(dir)?;
    restored::remove_record(dir)?;
    discard_unstarted(&directory::raft_dir(dir), &OsDisk)
        .map_err(|source| InitError::Log { dir: dir.to_owned(), source })
}

/// The user whose token `server init` generates.
pub const INITIAL_ADMIN: &str = "admin";
/// Size of a WAL segment. Two segments always exist.
const SEGMENT_BYTES: u64 = 8 << 20;

/// The result of `server init`.
#[derive(Debug)]
pub struct InitReport {
    pub cluster_id: String,
    /// The initial admin token. Its only plaintext copy on disk is `admin_token_file`.
    pub token: String,
    pub ca_pem: String,
    pub ca_pin: String,
    /// The file, with mode 0600, that holds the token.
    pub admin_token_file: PathBuf,
    /// The file, with mode 0600, that holds the key that decrypts backups.
    pub sealing_key_file: PathBuf,
}

/// The initial contents of a coordinator's data directory.
pub struct PeerBootstrap<'a> {
    pub cluster_id: &'a str,
    pub peer: u64,
    /// The cluster's generation: 1 at first, and higher after each restore or recovery.
    pub generation: u64,
    /// The cluster's initial Raft voters. They include this peer only if it is the sole member.
    pub initial_voters: &'a [u64],
    pub ca_pem: String,
    /// The CA's private key, as PKCS #8 DER.
    pub ca_key: &'a [u8],
    /// The ID and hash of the initial admin token.
    pub first_token: Option<(String, Digest)>,
    /// The key that encrypts backups. All coordinators have the same key.
    pub sealing_key: &'a EncryptionKey,
    /// The cluster's current CA bundle, if the log starts with a different one. The other
    /// coordinators would no longer recognize a peer that used the old CAs.
    pub ca_bundle: Option<&'a CaBundle>,
    /// The encoded state that the log starts from, or `None` for an empty state.
    pub state: Option<&'a [u8]>,
}

// Not derived: the output must not contain key material.
impl std::fmt::Debug for PeerBootstrap<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerBootstrap")
            .field("group", &self.cluster_id)
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}

/// Generates a random, non-zero peer ID.
pub fn generate_peer_id() -> u64 {
    (ulid::Ulid::generate().0 as u64).max(1)
}

/// Creates `dir` if it does not exist. Fails if it already contains a cluster.
pub fn create_data_dir(dir: &Path) -> Result<(), InitError> {
    fs_err::create_dir_all(dir).map_err(InitError::io(dir))?;
    set_private(dir)?;
    check_no_existing_cluster(dir)
}

/// Fails if `dir` already contains a cluster.
pub fn check_no_existing_cluster(dir: &Path) -> Result<(), InitError> {
    if identity_path(dir).exists() {
        return Err(InitError::Exists { dir: dir.to_owned() });
    }
    Ok(())
}

/// An operator-provided CA, which a cluster uses instead of generating its own.
#[derive(Debug, Clone)]
pub struct ExternalCa {
    /// A PEM file with the CA's certificate, followed by those of its issuers if they should be
    /// presented to clients.
    pub certificates: PathBuf,
    /// A PEM file with the PKCS #8 private key. It must be readable only by its owner.
    pub key: PathBuf,
}

impl ExternalCa {
    fn read(&self) -> Result<Ca, InitError> {
        let certificates = fs_err::read_to_string(&self.certificates)
            .map_err(InitError::io(&self.certificates))?;
        let key = runyard_transport::read_secret(&self.key)
            .map_err(|source| InitError::Secret { path: self.key.clone(), source })?;
        Ca::from_external_pem(&certificates, &key, SystemTime::now()).map_err(|source| {
            InitError::Authority { path: self.certificates.clone(), source: Box::new(source) }
        })
    }
}

/// Returns the CA for a new cluster: loads `external_ca`, or generates a CA if it is `None`.
pub fn load_or_create_ca(
    cluster_id: &str,
    external_ca: Option<&ExternalCa>,
) -> Result<Ca, InitError> {
    match external_ca {
        Some(external_ca) => external_ca.read(),
        None => Ok(Ca::create(cluster_id, SystemTime::now())?),
    }
}

/// Creates a single-coordinator cluster in `dir`.
pub fn init(dir: &Path) -> Result<InitReport, InitError> {
    init_cluster_with_ca(dir, None)
}

/// Creates a single-coordinator cluster in `dir`, using the CA `external_ca` if there is one.
///
/// # Errors
/// Fails if `dir` already contains a cluster or is not writable, or if the CA is unusable. Nothing
/// is created in that case.
pub fn init_cluster_with_ca(
    dir: &Path,
    external_ca: Option<&ExternalCa>,
) -> Result<InitReport, InitError> {
    check_no_existing_cluster(dir)?;
    let cluster_id = ulid::Ulid::generate().to_string();
    let ca = load_or_create_ca(&cluster_id, external_ca)?;

    create_data_dir(dir)?;
    clear_unfinished_init(dir)?;
    let sealing_key = EncryptionKey::generate().map_err(|_| InitError::Random)?;
    let (generation, state) = (1, None);
    bootstrap_first_coordinator(dir, &cluster_id, &ca, &sealing_key, generation, state)
}

/// Initializes `dir` as a cluster's first coordinator and generates the initial admin token.
/// `state` is the encoded state that the log starts from.
pub fn bootstrap_first_coordinator(
    dir: &Path,
    cluster_id: &str,
    ca: &Ca,
    sealing_key: &EncryptionKey,
    generation: u64,
    state: Option<&[u8]>,
) -> Result<InitReport, InitError> {
    let peer = generate_peer_id();
    let token = UserToken::generate();
    let admin_file = dir.join("admin.token");
    write_secret_file(&admin_file, &token.expose())?;

    let ca_pem = ca.to_pem();
    bootstrap_peer(
        dir,
        &PeerBootstrap {
            cluster_id,
            peer,
            generation,
            initial_voters: &[peer],
            ca_pem: ca_pem.clone(),
            ca_key: ca.key_der(),
            first_token: Some((token.id.as_str().to_owned(), token.hash())),
            sealing_key,
            ca_bundle: None,
            state,
        },
    )?;

    Ok(InitReport {
        cluster_id: cluster_id.to_owned(),
        token: token.expose(),
        ca_pem,
        ca_pin: ca.pin().to_string(),
        admin_token_file: admin_file,
        sealing_key_file: encryption_key_path(dir),
    })
}

/// Writes a coordinator's Raft log, keys and identity file. The identity file is written last,
/// because a directory without it counts as uninitialized.
pub fn bootstrap_peer(dir: &Path, bootstrap: &PeerBootstrap<'_>) -> Result<(), InitError> {
    let config = BootstrapConfig {
        cluster_id: ClusterId(cluster_id_number(bootstrap.cluster_id)),
        peer: PeerId(bootstrap.peer),
        generation: bootstrap.generation,
        voters: bootstrap.initial_voters.iter().copied().map(PeerId).collect(),
        segment_bytes: SEGMENT_BYTES,
    };
    let log_dir = raft_dir(dir);
    let is_initial_voter = bootstrap.initial_voters.contains(&bootstrap.peer);
    let result = match bootstrap.state {
        Some(state) => runyard_consensus::init_from_snapshot(&log_dir, &OsDisk, &config, state),
        None if is_initial_voter => runyard_consensus::init(&log_dir, &OsDisk, &config),
        None => runyard_consensus::init_joining(&log_dir, &OsDisk, &config),
    };
    result.map_err(|source| InitError::Log { dir: dir.to_owned(), source })?;

    write_secret_file(&ca_key_path(dir), &hex::encode(bootstrap.ca_key))?;
    save_encryption_key(dir, bootstrap.sealing_key)?;
    match bootstrap.ca_bundle {
        Some(bundle) => save_ca_bundle(dir, bundle)?,
        None => remove_if_present(&ca_bundle_path(dir))?,
    }

    let identity = ServerIdentity {
        format: IDENTITY_FORMAT,
        cluster_id: bootstrap.cluster_id.to_owned(),
        peer: bootstrap.peer,
        initial_voters: bootstrap.initial_voters.to_vec(),
        ca_pem: bootstrap.ca_pem.clone(),
        first_token: bootstrap.first_token.clone(),
    };
    let text = serde_json::to_string_pretty(&identity).map_err(|error| InitError::Damaged {
        path: identity_path(dir),
        reason: error.to_string(),
    })?;
    write_secret_file(&identity_path(dir), &text)
}

fn set_private(dir: &Path) -> Result<(), InitError> {
    use std::os::unix::fs::PermissionsExt;
    fs_err::set_permissions(dir, std::fs::Permissions::from_mode(0o700)).map_err(InitError::io(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a42_each_cluster_gets_unique_keys_and_token() {
        let init_cluster = || {
            let dir = tempfile::tempdir().expect("a folder");
            let cluster = init(dir.path()).expect("a group");
            let sealing = fs_err::read_to_string(cluster.sealing_key_file).expect("it is there");
            (cluster.token, cluster.ca_pin, sealing)
        };
        let (one, other) = (init_cluster(), init_cluster());
        assert!(one.0 != other.0 && one.1 != other.1 && one.2 != other.2);
        assert!(one.0.len() > 40, "nobody guesses it");
    }
}
