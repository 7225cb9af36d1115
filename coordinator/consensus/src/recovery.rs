//! Disaster recovery: bootstraps a cluster again from a backup, or from one peer's data when all
//! other peers are lost.
//!
//! Invariant: the new generation, its first term and the index of its initial snapshot are the same
//! number, higher than any such number known to this directory or backup. Callers use the current
//! time in microseconds. No cluster has that many elections or entries, so it also exceeds anything
//! that the lost peers may have seen.

use std::{path::Path, sync::Arc};

use raft::eraftpb::{Entry, EntryType};

use crate::{
    bootstrap::{self, BootstrapConfig, LoadedPeer},
    config::RaftConfig,
    core::{InitialState, RaftCore},
    disk::{DirLock, Disk},
    error::{FatalError, StartError},
    ids::PeerIdentity,
    log::{AppendError, WalItem, WalWriter},
    machine::StateMachine,
    members::Members,
    snapshot::{self, SnapshotMeta},
};

/// Initializes the data directory of the first peer of a cluster that starts from `state`, a
/// serialized state machine snapshot. `founding.generation` must exceed every generation, term and
/// index that the cluster has ever had.
///
/// # Errors
///
/// See [`init`](crate::init).
pub fn init_from_snapshot(
    dir: &Path,
    disk: &dyn Disk,
    founding: &BootstrapConfig,
    state: &[u8],
) -> Result<(), StartError> {
    if founding.voters != [founding.peer] {
        let why = "a cluster restored from a snapshot must start with this peer as its only voter"
            .to_owned();
        return Err(StartError::Config { name: "voters", why });
    }
    bootstrap::make(dir, disk, founding, Some(state))
}

/// Saves `state` as a snapshot and returns the WAL items that start generation `life`. The caller
/// writes them in one record, so that the switch is atomic.
pub(crate) fn begin(
    disk: &dyn Disk,
    dir: &Path,
    life: u64,
    members: Members,
    state: &[u8],
) -> Result<[WalItem; 4], StartError> {
    // Mark the snapshot as received, so that the log restarts after it.
    let mark = SnapshotMeta { received: true, ..SnapshotMeta::of(life, life, members, state) };
    snapshot::save(disk, dir, &mark, state).map_err(|source| StartError::Io {
        what: "saving",
        path: dir.join(mark.file_name()),
        source,
    })?;
    Ok([
        WalItem::Generation(life),
        WalItem::Vote { term: life, vote: 0 },
        WalItem::Commit(life),
        WalItem::Snapshot(mark),
    ])
}

/// The state of a stopped peer, replayed to the end of its log. The data directory stays locked
/// until this is dropped.
#[derive(Debug)]
pub struct RecoveredPeer<S> {
    /// The owner of the data directory.
    pub identity: PeerIdentity,
    /// The peer's Raft term.
    pub term: u64,
    /// The highest index that this peer knew to be committed.
    pub commit: u64,
    /// The last log index. All entries up to it are applied to `machine`.
    pub last_index: u64,
    /// The latest Raft membership that this peer knew to be committed.
    pub members: Members,
    /// Whether the peer would become leader on its own if started. The state machine may show it as
    /// the only member before Raft does.
    pub is_alone: bool,
    /// The state machine, including entries that were locally durable but not known to be
    /// committed. Their proposers either received an acknowledgement or do not know the outcome.
    pub machine: S,
    config: RaftConfig,
    disk: Arc<dyn Disk>,
    log: WalWriter,
    _lock: Box<dyn DirLock>,
}

/// Loads a stopped peer's state and replays its whole log. `machine` must be in its initial state.
///
/// # Errors
///
/// See [`start`](crate::start).
pub fn salvage<S: StateMachine>(
    config: RaftConfig,
    disk: Arc<dyn Disk>,
    mut machine: S,
) -> Result<RecoveredPeer<S>, StartError> {
    let LoadedPeer { identity, log, boot, snapshot, lock, .. } = bootstrap::find(&config, &disk)?;
    if let Some((mark, bytes)) = snapshot {
        machine.restore(&bytes).map_err(|source| StartError::Restore {
            file: config.dir.join(mark.file_name()),
            source,
        })?;
    }
    let members = members(&config, &identity, boot.clone())?;
    let is_change = |entry: &Entry| entry.entry_type != EntryType::EntryNormal;
    // Learners are ignored, because they do not vote.
    let is_alone = members.voters == [identity.peer.0]
        && members.voters_outgoing.is_empty()
        && !boot.entries.iter().any(|entry| entry.index > boot.commit && is_change(entry));
    let mut last_index = boot.applied;
    for entry in boot.entries {
        last_index = entry.index;
        if entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty() {
            let (index, dir) = (entry.index, config.dir.clone());
            let stop = |why| FatalError::CannotApply { index, dir, why };
            machine.admit(index, &entry.data).map_err(stop)?;
            machine.apply(index, &entry.data);
        }
    }
    let (term, commit) = (boot.term, boot.commit);
    Ok(RecoveredPeer {
        identity,
        term,
        commit,
        last_index,
        members,
        is_alone,
        machine,
        config,
        disk,
        log,
        _lock: lock,
    })
}

/// Returns the membership that this peer would start with. Uses a throwaway core, with no side
/// effects.
fn members(
    config: &RaftConfig,
    identity: &PeerIdentity,
    boot: InitialState,
) -> Result<Members, FatalError> {
    let mut core = RaftCore::new(config.core(identity.incarnation), boot)?;
    core.step([]);
    Ok(Members::clone(&core.status().members))
}

impl<S: StateMachine> RecoveredPeer<S> {
    /// Makes this peer the only member of its cluster, starting from the current state of
    /// `machine`. `generation` must exceed every generation, term and index that the cluster has
    /// ever had.
    ///
    /// # Errors
    ///
    /// Fails if `generation` does not exceed the locally known values, or on an I/O error. The
    /// peer's state is then unchanged.
    pub fn rebootstrap(mut self, generation: u64) -> Result<(), StartError> {
        let known = self.identity.generation.max(self.term).max(self.last_index);
        if generation <= known {
            let why = format!(
                "{generation} must exceed {known}, the cluster's highest known generation, term or index"
            );
            return Err(StartError::Config { name: "generation", why });
        }
        let (disk, dir) = (self.disk.as_ref(), &self.config.dir);
        let members = Members::with_only_voters(vec![self.identity.peer.0]);
        let state = (self.machine.snapshot())();
        let items = begin(disk, dir, generation, members, &state)?;
        self.log.append(&items).map_err(|error| match error {
            AppendError::Fatal(fatal) => StartError::Fatal(fatal),
            AppendError::NoRoom { .. } => StartError::Io {
                what: "writing the WAL in",
                path: self.config.dir.clone(),
                source: std::io::ErrorKind::StorageFull.into(),
            },
        })
    }
}
