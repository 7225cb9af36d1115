//! A coordinator's directory: who it is, its keys, and its first token.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use runyard_consensus::{Founding, GroupId, OsDisk, PeerId, StartError};
use runyard_state::entity::Authorities;
use runyard_transport::SecretFileError;
use runyard_transport::ca::{Ca, CaError, GivenError};
use runyard_transport::token::UserToken;
use runyard_types::{Digest, decode, encode};
use serde::{Deserialize, Serialize};

use crate::access::Audit;
use crate::backup::{SealingKey, clear_unfinished};
use crate::node_timeouts::NodeTimeouts;

/// The size of a log segment; two are always there.
const SEGMENT_BYTES: u64 = 8 << 20;

/// How a coordinator is started.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Its directory, made by [`init`].
    pub dir: PathBuf,
    /// The address for users and agents.
    pub listen: std::net::SocketAddr,
    /// Host names and addresses under which it is reached, for its certificate; `listen`'s is added.
    pub hosts: Vec<String>,
    /// The program that is started for a gate's statistics.
    pub program: PathBuf,
    /// The memory that it may have; `None`: what the system gives it.
    pub memory_bytes: Option<u64>,
    /// The folder of the group's blobs, which all coordinators share. `None`: the one that its directory remembers; where
    /// that knows of none, it has its blobs there to itself, and is alone.
    pub blobs: Option<PathBuf>,
    /// The address for other coordinators, of one that shares its blobs.
    pub peer_listen: std::net::SocketAddr,
    /// When a silent node becomes unreachable, and when lost, while this coordinator leads.
    pub node_timeouts: NodeTimeouts,
}

/// Why a directory was not made, or not read.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("cannot make the log in {}", dir.display())]
    Log {
        dir: PathBuf,
        #[source]
        source: StartError,
    },
    #[error("cannot make the group's certificate authority")]
    Ca(#[from] CaError),
    #[error("cannot use the certificate authority in {}", path.display())]
    Authority {
        path: PathBuf,
        #[source]
        source: Box<GivenError>,
    },
    #[error("cannot use the secret in {}", path.display())]
    Secret {
        path: PathBuf,
        #[source]
        source: SecretFileError,
    },
    #[error("cannot use {}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{} has a group already; start it with `runyard server`, or name another directory", dir.display())]
    Exists { dir: PathBuf },
    #[error("{} has no coordinator's data", dir.display())]
    Missing { dir: PathBuf },
    #[error("{} is damaged: {what}; restore it from a copy", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("the system gives no random bytes for a key")]
    Random,
}

impl InitError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| {
            let source = runyard_transport::explain_denied(&path, error);
            Self::Io { path, source }
        }
    }
}

/// What `server init` made.
#[derive(Debug)]
pub struct Initialised {
    pub group: String,
    /// The first admin's token; it is kept nowhere else in clear but in `admin_file`.
    pub token: String,
    pub ca_pem: String,
    pub pin: String,
    /// The 0600 file with the token.
    pub admin_file: PathBuf,
    /// The 0600 file with the key that opens backups.
    pub sealing_file: PathBuf,
}

/// The directory's own description.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) format: u32,
    pub(crate) group: String,
    pub(crate) peer: u64,
    /// Who the group's log begins with; empty in a group of one that is older than this field.
    #[serde(default)]
    pub(crate) founders: Vec<u64>,
    pub(crate) ca_pem: String,
    /// Id and hash of the first token, which the first start puts into the state. Only the group's first
    /// peer has one.
    pub(crate) first_token: Option<(String, Digest)>,
}

impl Identity {
    /// Who the group's log begins with.
    pub(crate) fn founders(&self) -> Vec<u64> {
        if self.founders.is_empty() { vec![self.peer] } else { self.founders.clone() }
    }
}

const FORMAT: u32 = 1;

pub(crate) fn raft_dir(dir: &Path) -> PathBuf {
    dir.join("raft")
}

pub(crate) fn store_dir(dir: &Path) -> PathBuf {
    dir.join("blobs")
}

pub(crate) fn read_model_dir(dir: &Path) -> PathBuf {
    dir.join("read-model")
}

/// What notes who asked this coordinator for what.
pub(crate) fn audit(dir: &Path) -> Result<Audit, InitError> {
    let dir = dir.join("audit");
    Audit::open(dir.clone()).map_err(InitError::io(&dir))
}

pub(crate) fn identity_path(dir: &Path) -> PathBuf {
    dir.join("group.json")
}

fn key_path(dir: &Path) -> PathBuf {
    dir.join("ca.key")
}

fn sealing_path(dir: &Path) -> PathBuf {
    dir.join("sealing.key")
}

fn authorities_path(dir: &Path) -> PathBuf {
    dir.join("authorities")
}

/// The group's authorities as this coordinator goes by them, sealed; `None`: as at its beginning.
pub(crate) fn kept_authorities(dir: &Path) -> Result<Option<Authorities>, InitError> {
    let path = authorities_path(dir);
    if !path.try_exists().map_err(InitError::io(&path))? {
        return Ok(None);
    }
    let text = runyard_transport::read_secret(&path)
        .map_err(|source| InitError::Secret { path: path.clone(), source })?;
    let damaged = |what: String| InitError::Damaged { path: path.clone(), what };
    let bytes = hex::decode(text.trim()).map_err(|error| damaged(error.to_string()))?;
    decode("the group's authorities", &bytes).map(Some).map_err(|error| damaged(error.to_string()))
}

/// Keeps a sealing key that took the place of the one before, for the next start.
pub(crate) fn keep_sealing_key(dir: &Path, key: &SealingKey) -> Result<(), InitError> {
    write(&sealing_path(dir), &format!("{}\n", key.expose()))
}

/// Keeps them for the next start.
pub(crate) fn keep_authorities(dir: &Path, known: &Authorities) -> Result<(), InitError> {
    write(&authorities_path(dir), &hex::encode(encode(known)))
}

/// Removes a file that one who broke off may have left.
pub(crate) fn forget(path: &Path) -> Result<(), InitError> {
    match fs_err::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(InitError::io(path)(error))
        }
        _ => Ok(()),
    }
}

/// A peer's beginning in its group.
pub(crate) struct Entry<'a> {
    pub(crate) group: &'a str,
    pub(crate) peer: u64,
    pub(crate) generation: u64,
    /// Who the group's log begins with; this peer is among them only if it is alone.
    pub(crate) founders: &'a [u64],
    pub(crate) ca_pem: String,
    /// PKCS #8, DER.
    pub(crate) ca_key: &'a [u8],
    pub(crate) first_token: Option<(String, Digest)>,
    /// What seals backups, the same in all peers.
    pub(crate) sealing_key: &'a SealingKey,
    /// The group's authorities of now, where the log begins with others: by those of the past nobody knows it any more.
    pub(crate) authorities: Option<&'a Authorities>,
    /// What the log begins with, if not with nothing.
    pub(crate) state: Option<&'a [u8]>,
}

/// A fresh id for a peer: random, and never 0.
pub(crate) fn new_peer() -> u64 {
    (ulid::Ulid::generate().0 as u64).max(1)
}

/// The group's id as a number.
pub(crate) fn group_number(group: &str) -> u128 {
    ulid::Ulid::from_string(group).map_or(0, |group| group.0)
}

/// Makes `dir` if it is not there; it must not have a group yet.
pub(crate) fn prepare(dir: &Path) -> Result<(), InitError> {
    fs_err::create_dir_all(dir).map_err(InitError::io(dir))?;
    set_private(dir)?;
    check_free(dir)
}

/// Fails if there is a group in `dir`.
pub(crate) fn check_free(dir: &Path) -> Result<(), InitError> {
    match identity_path(dir).exists() {
        true => Err(InitError::Exists { dir: dir.to_owned() }),
        false => Ok(()),
    }
}

/// A certificate authority that an operator has, for a group that is to make none of its own.
#[derive(Debug, Clone)]
pub struct GivenAuthority {
    /// PEM: its certificate, and those of the ones above it if clients are to be shown them.
    pub certificates: PathBuf,
    /// PEM, PKCS #8; a file that nobody else can read.
    pub key: PathBuf,
}

impl GivenAuthority {
    fn read(&self) -> Result<Ca, InitError> {
        let certificates = fs_err::read_to_string(&self.certificates)
            .map_err(InitError::io(&self.certificates))?;
        let key = runyard_transport::read_secret(&self.key)
            .map_err(|source| InitError::Secret { path: self.key.clone(), source })?;
        Ca::given(&certificates, &key, SystemTime::now()).map_err(|source| InitError::Authority {
            path: self.certificates.clone(),
            source: Box::new(source),
        })
    }
}

/// The authority of a group that begins: the one that is given, or else a new one.
pub(crate) fn authority(group: &str, given: Option<&GivenAuthority>) -> Result<Ca, InitError> {
    match given {
        Some(given) => given.read(),
        None => Ok(Ca::create(group, SystemTime::now())?),
    }
}

/// Makes a new group of one in `dir`.
pub fn init(dir: &Path) -> Result<Initialised, InitError> {
    init_under(dir, None)
}

/// The same under the authority that is given, if one is.
///
/// # Errors
///
/// If `dir` has a group or can't be written, or the authority won't do; then nothing is made.
pub fn init_under(dir: &Path, given: Option<&GivenAuthority>) -> Result<Initialised, InitError> {
    check_free(dir)?;
    let group = ulid::Ulid::generate().to_string();
    let ca = authority(&group, given)?;
    prepare(dir)?;
    clear_unfinished(dir)?;
    let sealing_key = SealingKey::generate().map_err(|_| InitError::Random)?;
    found_alone(dir, &group, &ca, &sealing_key, 1, None)
}

/// Makes the first peer of a group in `dir`, and a first token; `state` is what its log begins with.
pub(crate) fn found_alone(
    dir: &Path,
    group: &str,
    ca: &Ca,
    sealing_key: &SealingKey,
    generation: u64,
    state: Option<&[u8]>,
) -> Result<Initialised, InitError> {
    let peer = new_peer();
    let token = UserToken::generate();
    let admin_file = dir.join("admin.token");
    write(&admin_file, &token.expose())?;
    let ca_pem = ca.to_pem();
    found(
        dir,
        &Entry {
            group,
            peer,
            generation,
            founders: &[peer],
            ca_pem: ca_pem.clone(),
            ca_key: ca.key_der(),
            first_token: Some((token.id.as_str().to_owned(), token.hash())),
            sealing_key,
            authorities: None,
            state,
        },
    )?;
    let (group, token, pin) = (group.to_owned(), token.expose(), ca.pin().to_string());
    Ok(Initialised { group, token, ca_pem, pin, admin_file, sealing_file: sealing_path(dir) })
}

/// Writes a peer's log, keys and description. The description is written last: a directory without it is none.
pub(crate) fn found(dir: &Path, entry: &Entry<'_>) -> Result<(), InitError> {
    let founding = Founding {
        group: GroupId(group_number(entry.group)),
        peer: PeerId(entry.peer),
        generation: entry.generation,
        voters: entry.founders.iter().copied().map(PeerId).collect(),
        segment_bytes: SEGMENT_BYTES,
    };
    let (log, is_founder) = (raft_dir(dir), entry.founders.contains(&entry.peer));
    let made = match entry.state {
        Some(state) => runyard_consensus::begin_from(&log, &OsDisk, &founding, state),
        None if is_founder => runyard_consensus::init(&log, &OsDisk, &founding),
        None => runyard_consensus::enter(&log, &OsDisk, &founding),
    };
    made.map_err(|source| InitError::Log { dir: dir.to_owned(), source })?;
    write(&key_path(dir), &hex::encode(entry.ca_key))?;
    keep_sealing_key(dir, entry.sealing_key)?;
    match entry.authorities {
        Some(known) => keep_authorities(dir, known)?,
        None => forget(&authorities_path(dir))?,
    }
    let identity = Identity {
        format: FORMAT,
        group: entry.group.to_owned(),
        peer: entry.peer,
        founders: entry.founders.to_vec(),
        ca_pem: entry.ca_pem.clone(),
        first_token: entry.first_token.clone(),
    };
    let text = serde_json::to_string_pretty(&identity).map_err(|error| InitError::Damaged {
        path: identity_path(dir),
        what: error.to_string(),
    })?;
    write(&identity_path(dir), &text)
}

fn write(path: &Path, text: &str) -> Result<(), InitError> {
    runyard_transport::write_secret(path, text)
        .map_err(|source| InitError::Secret { path: path.to_owned(), source })
}

fn set_private(dir: &Path) -> Result<(), InitError> {
    use std::os::unix::fs::PermissionsExt;
    fs_err::set_permissions(dir, std::fs::Permissions::from_mode(0o700)).map_err(InitError::io(dir))
}

/// Fails where this process can't write: said before anything is begun, with the folder's name.
pub(crate) fn check_writable(dir: &Path) -> Result<(), InitError> {
    let inner = [raft_dir(dir), store_dir(dir), read_model_dir(dir)];
    for folder in
        std::iter::once(dir.to_owned()).chain(inner.into_iter().filter(|one| one.exists()))
    {
        let probe = folder.join(format!(".probe.{:016x}", ulid::Ulid::generate().0 as u64));
        fs_err::write(&probe, b"")
            .and_then(|()| fs_err::remove_file(&probe))
            .map_err(InitError::io(&folder))?;
    }
    Ok(())
}

/// Reads who the directory belongs to, with the authority's key.
pub(crate) fn load(dir: &Path) -> Result<(Identity, Ca), InitError> {
    let path = identity_path(dir);
    // A folder that can't be looked into is not an empty one.
    if !path.try_exists().map_err(InitError::io(&path))? {
        return Err(InitError::Missing { dir: dir.to_owned() });
    }
    let read = |path: &Path| {
        runyard_transport::read_secret(path)
            .map_err(|source| InitError::Secret { path: path.to_owned(), source })
    };
    let damaged = |path: &Path, what: String| InitError::Damaged { path: path.to_owned(), what };
    let identity: Identity =
        serde_json::from_str(&read(&path)?).map_err(|error| damaged(&path, error.to_string()))?;
    if identity.format > FORMAT {
        return Err(damaged(
            &path,
            format!("format {} is newer than this program", identity.format),
        ));
    }
    let key_file = key_path(dir);
    let key = hex::decode(read(&key_file)?.trim())
        .map_err(|error| damaged(&key_file, error.to_string()))?;
    let ca = Ca::from_pem(&identity.ca_pem, &key).map_err(|error| match error {
        CaError::Pem(error) => damaged(&path, error.to_string()),
        error => error.into(),
    })?;
    Ok((identity, ca))
}

/// The key that seals backups. A directory that is older than it gets the one that all peers of its group come to.
pub(crate) fn sealing_key(dir: &Path, ca: &Ca) -> Result<SealingKey, InitError> {
    let path = sealing_path(dir);
    if !path.try_exists().map_err(InitError::io(&path))? {
        let key = SealingKey::of_older_group(ca.key_der());
        keep_sealing_key(dir, &key)?;
        return Ok(key);
    }
    let text = runyard_transport::read_secret(&path)
        .map_err(|source| InitError::Secret { path: path.clone(), source })?;
    SealingKey::parse(&text)
        .ok_or_else(|| InitError::Damaged { path, what: "it is no sealing key".to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a42_each_group_has_keys_and_a_token_of_its_own() {
        let made = || {
            let dir = tempfile::tempdir().expect("a folder");
            let made = init(dir.path()).expect("a group");
            let sealing = fs_err::read_to_string(made.sealing_file).expect("it is there");
            (made.token, made.pin, sealing)
        };
        let (one, other) = (made(), made());
        assert!(one.0 != other.0 && one.1 != other.1 && one.2 != other.2);
        assert!(one.0.len() > 40, "nobody guesses it");
    }
}
