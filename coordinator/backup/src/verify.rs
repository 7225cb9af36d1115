//! Inspects and verifies backup files.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_blobs::segment::SegmentManifest;
use runyard_blobs::store::StoreFiles;
use runyard_blobs::tree::TreeLimits;
use runyard_blobs::{BlobStore, StoreError};
use runyard_consensus::StateMachine as _;
use runyard_datadir::blob_dir::parse_location;
use runyard_encryption::EncryptionKey;
use runyard_replication::{PublishedState, RaftStateMachine};
use runyard_state::{BlobShape, State, check_invariants};
use runyard_transport::ca::Ca;
use runyard_types::{Digest, ProjectName};
use serde::Serialize;

use crate::error::BackupError;
use crate::format::{BackupPart, BackupReader, BackupTrailer};
use crate::header::{BackupHeader, BackupSummary};
use crate::location::{BackupDir, open_backup};

/// Maximum number of missing blobs that a report names. All are counted.
const EXAMPLES_MAX: usize = 10;

/// Returns the summary from a backup's header, without verifying the rest of the file.
///
/// # Errors
/// Fails if the file is not a backup or its header is corrupt.
pub fn inspect(path: &Path) -> Result<BackupSummary, BackupError> {
    match BackupDir::split_url(path)? {
        Some((dir, name)) => dir.read_summary(&name),
        None => BackupReader::open(path).map(|(header, _)| header.summary),
    }
}

/// The result of verifying a backup.
#[derive(Debug, Serialize)]
pub struct VerifiedBackup {
    pub summary: BackupSummary,
    /// Size of the encoded state.
    pub state_bytes: u64,
    /// Whether the MAC was verified and the CA's private key decrypted. `false` if no key was
    /// given.
    #[serde(rename = "opened")]
    pub is_authenticated: bool,
    /// The result of the blob check, or `None` if no store was given.
    pub blobs: Option<BlobCheckReport>,
}

/// The result of checking that a blob store has the blobs that the state references.
#[derive(Debug, Default, Serialize)]
pub struct BlobCheckReport {
    /// Number of distinct trees, records and logs that the state references.
    pub needed: u64,
    pub missing: u64,
    /// The first few missing blobs, each with its owner.
    pub examples: Vec<String>,
}

/// Verifies a whole backup: its checksums, and that its state loads and satisfies the invariants.
///
/// If `key` names the encryption key file, also checks that the backup has not been tampered with
/// and that the CA's private key decrypts. If `blobs` names a blob store, which may be in use, also
/// checks that it has every blob that the state references. `path` and `blobs` may be `s3://` URLs.
///
/// # Errors
/// Fails if any check fails, except that missing blobs are reported in the result.
pub fn verify(
    path: &Path,
    key: Option<&Path>,
    blobs: Option<&Path>,
) -> Result<VerifiedBackup, BackupError> {
    let loaded = LoadedBackup::read(path)?;
    if let Some(key) = key {
        loaded.authenticate(&read_key(key)?, key)?;
    }

    let blobs = blobs.map(|dir| check_blobs(&loaded.state, dir)).transpose()?;
    let summary = loaded.header.summary;
    Ok(VerifiedBackup {
        summary,
        state_bytes: loaded.state_bytes,
        is_authenticated: key.is_some(),
        blobs,
    })
}

/// A backup loaded into memory that has passed every check that needs no key.
pub(crate) struct LoadedBackup {
    path: std::path::PathBuf,
    pub(crate) header: BackupHeader,
    pub(crate) state: State,
    state_bytes: u64,
    trailer: BackupTrailer,
}

impl LoadedBackup {
    pub(crate) fn read(path: &Path) -> Result<Self, BackupError> {
        let loaded = Self::decode(open_backup(path)?)?;
        match check_invariants(&loaded.state).into_iter().next() {
            Some(violation) => {
                Err(BackupError::State { path: path.to_owned(), reason: violation.0 })
            }
            None => Ok(loaded),
        }
    }

    /// Loads an opened backup, without checking its state's invariants.
    pub(crate) fn decode(
        (header, mut reader): (BackupHeader, BackupReader),
    ) -> Result<Self, BackupError> {
        let mut bytes = Vec::new();
        let trailer = loop {
            match reader.next_part()? {
                BackupPart::State(part) => bytes.extend_from_slice(&part),
                BackupPart::End(trailer) => break trailer,
            }
        };

        let unusable = |reason: String| BackupError::State { path: reader.path.clone(), reason };
        let mut machine = RaftStateMachine::new(PublishedState::new());
        machine.restore(&bytes).map_err(|error| unusable(error.to_string()))?;
        let state = machine.state_mut().clone();
        let state_bytes = bytes.len() as u64;
        Ok(Self { path: reader.path, header, state, state_bytes, trailer })
    }

    /// Authenticates the backup with `key` and decrypts the cluster's CA. `key_path` is the key's path,
    /// for error messages.
    pub(crate) fn authenticate(
        &self,
        key: &EncryptionKey,
        key_path: &Path,
    ) -> Result<Ca, BackupError> {
        let BackupSummary { cluster_id, sealing_key_id: required, .. } = &self.header.summary;
        let wrong_key = || BackupError::WrongKey {
            path: key_path.to_owned(),
            found: key.id(),
            required: required.clone(),
        };
        // A key file also holds the keys from before a rotation.
        let key = &key.find_by_id(required).ok_or_else(wrong_key)?;

        let tampered = || BackupError::Tampered { path: self.path.clone() };
        if !self.trailer.verify_backup_mac(key) {
            return Err(tampered());
        }

        let ciphertext = hex::decode(&self.header.ca_key).map_err(|_| tampered())?;
        let ca_key = key.decrypt(cluster_id, &ciphertext).ok_or_else(tampered)?;
        Ca::from_pem(&self.header.ca_pem, &ca_key).map_err(|_| tampered())
    }
}

fn check_blobs(state: &State, dir: &Path) -> Result<BlobCheckReport, BackupError> {
    let files = StoreFiles::from_environment(&parse_location(dir)?)?;
    if dir.is_file() || !files.has_blobs()? {
        return Err(BackupError::NoStore { dir: dir.to_owned() });
    }

    let store = BlobStore::open_read_only_at(files.clone())?;
    let mut seen: BTreeSet<(ProjectName, Digest)> = BTreeSet::new();
    let mut report = BlobCheckReport::default();
    let mut missing = Vec::new();
    let mut store_error = None;
    state.for_each_blob_ref(|reference| {
        if store_error.is_some() || !seen.insert((reference.project.clone(), reference.digest)) {
            return;
        }
        report.needed += 1;
        match is_stored(&store, reference.project, reference.digest, reference.shape) {
            Ok(true) => {}
            Ok(false) => {
                let name = format!("{} of {}", reference.digest.short(), reference.owner);
                missing.push((reference.project.clone(), reference.digest, reference.shape, name));
            }
            Err(error) => store_error = Some(error),
        }
    });
    if let Some(error) = store_error {
        return Err(error.into());
    }

    // Check again with a fresh view, because a concurrent writer may have moved the blobs.
    if missing.is_empty() {
        return Ok(report);
    }
    // Each view has its own index on disk.
    drop(store);
    let store = BlobStore::open_read_only_at(files)?;
    for (project, digest, kind, name) in missing {
        if !is_stored(&store, &project, digest, kind)? {
            report.missing += 1;
            if report.examples.len() < EXAMPLES_MAX {
                report.examples.push(name);
            }
        }
    }
    Ok(report)
}

/// Like [`BlobStore::has_tree`], without the limits on uploads, which a project's experiment
/// tracking data can outgrow.
fn has_tree_of_any_size(
    store: &BlobStore,
    project: &ProjectName,
    root: Digest,
) -> Result<bool, StoreError> {
    let unlimited = u64::MAX;
    let limits = TreeLimits {
        entries: unlimited,
        bytes: unlimited,
        path_bytes: unlimited,
        ..Default::default()
    };
    Ok(store.find_missing_in_tree(project, root, limits)?.is_none())
}

fn is_stored(
    store: &BlobStore,
    project: &ProjectName,
    digest: Digest,
    kind: BlobShape,
) -> Result<bool, StoreError> {
    match kind {
        BlobShape::Tree => has_tree_of_any_size(store, project, digest),
        BlobShape::Blob => Ok(store.try_find_missing(project, &[digest])?.is_empty()),
        BlobShape::Manifest => {
            // A log's manifests form a chain, in which `before` names the next older one.
            let mut next = Some(digest);
            while let Some(digest) = next {
                let bytes = match store.get_blob(project, &digest) {
                    Ok(bytes) => bytes,
                    Err(StoreError::NotFound(_) | StoreError::Corrupt(_)) => return Ok(false),
                    Err(error) => return Err(error),
                };

                let Ok(manifest) = SegmentManifest::decode(&bytes) else { return Ok(false) };
                let segments: Vec<Digest> =
                    manifest.segments.iter().map(|segment| segment.digest).collect();
                if !store.try_find_missing(project, &segments)?.is_empty() {
                    return Ok(false);
                }
                next = manifest.before;
            }
            Ok(true)
        }
    }
}

/// Reads an encryption key from a file that must be readable only by its owner.
pub(crate) fn read_key(path: &Path) -> Result<EncryptionKey, BackupError> {
    let text = runyard_transport::read_secret(path)
        .map_err(|source| BackupError::Key { path: path.to_owned(), source })?;
    EncryptionKey::parse(&text).ok_or_else(|| BackupError::NoKey { path: path.to_owned() })
}

#[cfg(test)]
mod tests {
    use runyard_blobs::segment::SegmentRef;
    use runyard_types::encode;

    use super::*;

    #[test]
    fn archive_verification_requires_oldest_segments() {
        #[derive(Serialize)]
        struct SegmentList {
            segments: Vec<SegmentRef>,
            before: Option<Digest>,
        }
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let project = ProjectName::default_project();
        let put = |list: &SegmentList| store.put_blob(&project, encode(list)).expect("written");
        let stored_digest = store.put_blob(&project, "a segment").expect("written");
        for (digest, is_whole) in [(stored_digest, true), (Digest::of(b"lost"), false)] {
            let segment = SegmentRef { from: 0, to: 9, digest, lines: 0, last_at_ms: 7 };
            let before = Some(put(&SegmentList { segments: vec![segment], before: None }));
            let newest = put(&SegmentList { segments: Vec::new(), before });
            let found = is_stored(&store, &project, newest, BlobShape::Manifest).expect("it reads");
            assert_eq!(found, is_whole);
        }
    }
}
