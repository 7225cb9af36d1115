//! Paths in the data directory, and the identity and key files stored there.

use std::path::{Path, PathBuf};

use runyard_encryption::EncryptionKey;
use runyard_state::entity::CaBundle;
use runyard_transport::ca::{Ca, CaError};
use runyard_types::{Digest, decode, encode};
use serde::{Deserialize, Serialize};

use crate::error::InitError;

/// The identity of a data directory, stored in `group.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ServerIdentity {
    pub(crate) format: u32,
    /// The cluster's ID.
    #[serde(rename = "group")]
    pub cluster_id: String,
    /// This coordinator's ID.
    pub peer: u64,
    /// The cluster's initial Raft voters. Empty in a single-coordinator cluster that predates this
    /// field.
    #[serde(default, rename = "founders")]
    pub initial_voters: Vec<u64>,
    pub ca_pem: String,
    /// ID and hash of the initial token, which the first start adds to the state. Only the
    /// cluster's first coordinator has one.
    pub first_token: Option<(String, Digest)>,
}

impl ServerIdentity {
    /// Returns the cluster's initial Raft voters.
    pub fn initial_voters(&self) -> Vec<u64> {
        if self.initial_voters.is_empty() { vec![self.peer] } else { self.initial_voters.clone() }
    }
}

pub(crate) const IDENTITY_FORMAT: u32 = 1;

pub fn raft_dir(dir: &Path) -> PathBuf {
    dir.join("raft")
}

pub fn local_blob_dir(dir: &Path) -> PathBuf {
    dir.join("blobs")
}

pub fn read_model_dir(dir: &Path) -> PathBuf {
    dir.join("read-model")
}

pub fn identity_path(dir: &Path) -> PathBuf {
    dir.join("group.json")
}

pub(crate) fn ca_key_path(dir: &Path) -> PathBuf {
    dir.join("ca.key")
}

pub(crate) fn encryption_key_path(dir: &Path) -> PathBuf {
    dir.join("sealing.key")
}

pub(crate) fn ca_bundle_path(dir: &Path) -> PathBuf {
    dir.join("authorities")
}

/// Loads the CA bundle, in encrypted form, that this coordinator currently uses. `None` means that
/// it still uses its initial CA.
pub fn load_ca_bundle(dir: &Path) -> Result<Option<CaBundle>, InitError> {
    let path = ca_bundle_path(dir);
    if !path.try_exists().map_err(InitError::io(&path))? {
        return Ok(None);
    }

    let text = runyard_transport::read_secret(&path)
        .map_err(|source| InitError::Secret { path: path.clone(), source })?;
    let damaged = |reason: String| InitError::Damaged { path: path.clone(), reason };
    let bytes = hex::decode(text.trim()).map_err(|error| damaged(error.to_string()))?;
    decode("the cluster's CA bundle", &bytes).map(Some).map_err(|error| damaged(error.to_string()))
}

/// Persists the encryption key for the next start, replacing the previous key file.
pub fn save_encryption_key(dir: &Path, key: &EncryptionKey) -> Result<(), InitError> {
    write_secret_file(&encryption_key_path(dir), &format!("{}\n", key.expose()))
}

/// Persists the CA bundle for the next start.
pub fn save_ca_bundle(dir: &Path, bundle: &CaBundle) -> Result<(), InitError> {
    write_secret_file(&ca_bundle_path(dir), &hex::encode(encode(bundle)))
}

/// Removes a file, if present, that an interrupted operation may have left.
pub(crate) fn remove_if_present(path: &Path) -> Result<(), InitError> {
    match fs_err::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(InitError::io(path)(error))
        }
        _ => Ok(()),
    }
}

/// Converts a cluster ID to a number.
pub fn cluster_id_number(cluster_id: &str) -> u128 {
    ulid::Ulid::from_string(cluster_id).map_or(0, |cluster_id| cluster_id.0)
}

pub(crate) fn write_secret_file(path: &Path, text: &str) -> Result<(), InitError> {
    runyard_transport::write_secret(path, text)
        .map_err(|source| InitError::Secret { path: path.to_owned(), source })
}

/// Checks that this process can write to the data directory and its subdirectories, so that the
/// caller fails early with an error that names the directory.
pub fn check_writable(dir: &Path) -> Result<(), InitError> {
    let subdirs = [raft_dir(dir), local_blob_dir(dir), read_model_dir(dir)];
    for folder in
        std::iter::once(dir.to_owned()).chain(subdirs.into_iter().filter(|subdir| subdir.exists()))
    {
        let probe = folder.join(format!(".probe.{:016x}", ulid::Ulid::generate().0 as u64));
        fs_err::write(&probe, b"")
            .and_then(|()| fs_err::remove_file(&probe))
            .map_err(InitError::io(&folder))?;
    }
    Ok(())
}

/// Loads the data directory's identity and the CA with its private key.
pub fn load_identity_and_ca(dir: &Path) -> Result<(ServerIdentity, Ca), InitError> {
    let path = identity_path(dir);
    // An inaccessible directory must not be mistaken for an empty one.
    if !path.try_exists().map_err(InitError::io(&path))? {
        return Err(InitError::Missing { dir: dir.to_owned() });
    }

    let read = |path: &Path| {
        runyard_transport::read_secret(path)
            .map_err(|source| InitError::Secret { path: path.to_owned(), source })
    };
    let damaged =
        |path: &Path, reason: String| InitError::Damaged { path: path.to_owned(), reason };

    let identity: ServerIdentity =
        serde_json::from_str(&read(&path)?).map_err(|error| damaged(&path, error.to_string()))?;
    if identity.format > IDENTITY_FORMAT {
        return Err(damaged(
            &path,
            format!("format {} is newer than this binary supports", identity.format),
        ));
    }

    let key_file = ca_key_path(dir);
    let key = hex::decode(read(&key_file)?.trim())
        .map_err(|error| damaged(&key_file, error.to_string()))?;
    let ca = Ca::from_pem(&identity.ca_pem, &key).map_err(|error| match error {
        CaError::Pem(error) => damaged(&path, error.to_string()),
        error => error.into(),
    })?;
    Ok((identity, ca))
}

/// Loads the key that encrypts backups. A data directory that predates the key file gets a key
/// derived from the CA's key, so that all coordinators of the cluster get the same one.
pub fn load_encryption_key(dir: &Path, ca: &Ca) -> Result<EncryptionKey, InitError> {
    let path = encryption_key_path(dir);
    if !path.try_exists().map_err(InitError::io(&path))? {
        let key = EncryptionKey::derive_legacy_key(ca.key_der());
        save_encryption_key(dir, &key)?;
        return Ok(key);
    }

    let text = runyard_transport::read_secret(&path)
        .map_err(|source| InitError::Secret { path: path.clone(), source })?;
    EncryptionKey::parse(&text)
        .ok_or_else(|| InitError::Damaged { path, reason: "not a valid sealing key".to_owned() })
}
