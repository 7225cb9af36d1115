//! Groups that begin anew: from a backup, or from what the last coordinator has.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::unistd::{Uid, User};
use runyard_consensus::{
    ClusterId, OsDisk, PeerId, RaftConfig, RecoveredPeer, StartError, salvage,
};
use runyard_datadir::address_book::PeerAddressBook;
use runyard_datadir::blob_dir::remember;
use runyard_datadir::directory;
use runyard_datadir::error::InitError;
use runyard_datadir::init::{self, ExternalCa, InitReport, clear_unfinished};
use runyard_encryption::{EncryptionKey, sealed_with};
use runyard_replication::{PublishedState, RaftStateMachine, encode_state};

use crate::error::BackupError;
use crate::header::BackupSummary;
use crate::verify::{LoadedBackup, read_key};

/// The generation of a group that begins now: above `known`, and above all that others, which are lost, may have had,
/// for terms and entries take their numbers from it.
fn next_generation(known: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    u64::try_from(now).unwrap_or(u64::MAX).max(known.saturating_add(1))
}

/// Files are made for the coordinator, which runs as the owner of what is there. Root could make them all the same.
fn check_owner(dir: &Path) -> Result<(), BackupError> {
    let identity = directory::identity_path(dir);
    let owner = match fs_err::metadata(if identity.exists() { &identity } else { dir }) {
        Ok(metadata) => Uid::from_raw(metadata.uid()),
        // It will be ours.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(BackupError::io(dir)(error)),
    };
    let own = Uid::effective();
    if owner == own {
        return Ok(());
    }
    // As `sudo -u` takes them.
    let name = |id: Uid| {
        let known = User::from_uid(id).ok().flatten();
        known.map_or_else(|| format!("#{id}"), |user| user.name)
    };
    Err(BackupError::OtherUser { dir: dir.to_owned(), owner: name(owner), user: name(own) })
}

/// Whose signature agents, users and coordinators are to trust.
#[derive(Debug, Clone, Copy)]
pub enum RestoreCa<'a> {
    /// The group's own, opened by the sealing key in this file.
    Sealed(&'a Path),
    /// Another one: all who trust the old one have to join and log in anew, unless it has the same key and name.
    New {
        /// The file with the sealing key. Without it nothing tells whether somebody changed the backup, and nobody can open
        /// the projects' secrets any more.
        key: Option<&'a Path>,
        /// The one that is given, or else a new one.
        given: Option<&'a ExternalCa>,
    },
}

/// What was made of a backup.
#[derive(Debug)]
pub struct RestoreReport {
    /// The directory's, with a new first token.
    pub made: InitReport,
    pub generation: u64,
    /// The backup that it was.
    pub summary: BackupSummary,
}

/// Makes `dir` the directory of the first coordinator of the group in the backup at `path`, with a new generation.
/// Nothing is written unless the backup is sound.
///
/// # Errors
///
/// If `dir` has a group, or the backup can't be used.
pub fn restore(
    path: &Path,
    dir: &Path,
    authority: RestoreCa<'_>,
) -> Result<RestoreReport, BackupError> {
    init::check_free(dir)?;
    check_owner(dir)?;
    let loaded = LoadedBackup::read(path)?;
    let summary = loaded.header.summary.clone();
    let is_other = matches!(authority, RestoreCa::New { .. });
    let (ca, key) = match authority {
        RestoreCa::Sealed(from) => {
            let key = read_key(from)?;
            (loaded.open(&key, from)?, key)
        }
        RestoreCa::New { key, given } => {
            let key = match key {
                None => EncryptionKey::generate().map_err(|_| InitError::Random)?,
                Some(from) => {
                    let key = read_key(from)?;
                    loaded.open(&key, from)?;
                    key
                }
            };
            (init::authority(&summary.group, given)?, key)
        }
    };
    let mut state = sealed_with(&key, &summary.group, loaded.state);
    state.rebootstrap(None);
    if is_other {
        state.authorities = None;
    }
    let generation = next_generation(summary.generation.max(summary.index));
    init::prepare(dir)?;
    clear_unfinished(dir)?;
    if summary.store.shared {
        remember(dir, Path::new(&summary.store.dir))?;
    }
    let state = encode_state(state);
    let made = init::found_alone(dir, &summary.group, &ca, &key, generation, Some(&state))?;
    Ok(RestoreReport { made, generation, summary })
}

/// What the last coordinator of a group has. Nobody else can use its directory as long as this is there.
#[derive(Debug)]
pub struct ClusterRecovery {
    remains: RecoveredPeer<RaftStateMachine>,
    dir: PathBuf,
    /// What is known of it.
    pub found: RecoveryReport,
}

/// A group that goes on, or could, with one coordinator.
#[derive(Debug, Clone)]
pub struct RecoveryReport {
    pub group: String,
    pub peer: String,
    pub generation: u64,
    /// What this coordinator knew to be acknowledged by a majority.
    pub committed: u64,
    /// The end of its log, all of which is kept.
    pub last_index: u64,
    /// When that entry was made; whatever others acknowledged since is lost.
    pub newest_ms: u64,
    /// The others, with where they were reached, if that is known: they are given up.
    pub others: Vec<(String, String)>,
}

/// Reads what the coordinator in `dir`, which must be stopped, has of its group. Nothing is changed yet.
///
/// # Errors
///
/// If there is no group, it needs no other coordinator, or the directory is in use, damaged or another user's.
pub fn recover(dir: &Path) -> Result<ClusterRecovery, BackupError> {
    let (identity, _) = directory::load(dir)?;
    check_owner(dir)?;
    directory::check_writable(dir)?;
    let group = ClusterId(directory::group_number(&identity.group));
    let settings = RaftConfig::new(directory::raft_dir(dir), group, PeerId(identity.peer));
    let machine = RaftStateMachine::new(PublishedState::new());
    let mut remains =
        salvage(settings, Arc::new(OsDisk), machine).map_err(|source| unusable(dir, source))?;
    // The state alone can't tell: of one that it calls removed, raft may need the vote still.
    if remains.is_alone {
        return Err(BackupError::Alone { dir: dir.to_owned() });
    }
    let peers = remains.machine.state_mut().peers.clone();
    let known = peers.iter().filter(|(_, peer)| !peer.removed && !peer.address.is_empty());
    let mut others: BTreeMap<u64, String> =
        known.map(|(id, peer)| (*id, peer.address.clone())).collect();
    let book = PeerAddressBook::open(dir);
    for id in remains.members.voters.iter().chain(&remains.members.learners) {
        others.entry(*id).or_insert_with(|| book.address(*id).unwrap_or_default());
    }
    others.remove(&identity.peer);
    let found = RecoveryReport {
        group: identity.group,
        peer: format!("{:016x}", identity.peer),
        generation: remains.identity.generation,
        committed: remains.commit,
        last_index: remains.last_index,
        newest_ms: remains.machine.state_mut().clock.newest.0,
        others: others.into_iter().map(|(id, at)| (format!("{id:016x}"), at)).collect(),
    };
    Ok(ClusterRecovery { remains, dir: dir.to_owned(), found })
}

impl ClusterRecovery {
    /// Gives the others up for ever: this coordinator is the group from now on, with a new generation.
    ///
    /// # Errors
    ///
    /// If the disk refuses; then all is as it was.
    pub fn carry_out(mut self) -> Result<RecoveryReport, BackupError> {
        let own = self.remains.identity.peer.0;
        self.remains.machine.state_mut().rebootstrap(Some(own));
        let known = self.found.generation.max(self.remains.term).max(self.found.last_index);
        let generation = next_generation(known);
        self.remains.rebootstrap(generation).map_err(|source| unusable(&self.dir, source))?;
        Ok(RecoveryReport { generation, ..self.found })
    }
}

fn unusable(dir: &Path, source: StartError) -> BackupError {
    BackupError::Directory { dir: dir.to_owned(), source: Box::new(source) }
}
