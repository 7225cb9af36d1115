//! Groups that begin anew from a state: one that a backup has, or what one peer has when all others are lost.
//!
//! Invariant: nothing of the new life is as low as anything of an old one. Its generation, its first term and the
//! index of its first state are one number, above all that this directory or backup knows. Callers take the time in
//! microseconds for it: no group has that many elections or entries, so it is also above what others, which are
//! lost, may have known.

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

/// Makes the directory of the first peer of a group that begins with `state`, as the state machine wrote it.
/// `founding.generation` must be above all that the group ever had.
///
/// # Errors
///
/// As for [`init`](crate::init).
pub fn init_from_snapshot(
    dir: &Path,
    disk: &dyn Disk,
    founding: &BootstrapConfig,
    state: &[u8],
) -> Result<(), StartError> {
    if founding.voters != [founding.peer] {
        let why = "a group that begins anew has one peer".to_owned();
        return Err(StartError::Config { name: "voters", why });
    }
    bootstrap::make(dir, disk, founding, Some(state))
}

/// Saves the state; what the log is to say, in one record, so that the new life has begun or has not.
pub(crate) fn begin(
    disk: &dyn Disk,
    dir: &Path,
    life: u64,
    members: Members,
    state: &[u8],
) -> Result<[WalItem; 4], StartError> {
    // As if another peer had sent it: the log begins behind it.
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

/// What a stopped peer has, read to the end of its log. Its directory is locked as long as this is there.
#[derive(Debug)]
pub struct RecoveredPeer<S> {
    /// Whose directory it is.
    pub identity: PeerIdentity,
    /// Raft's term there.
    pub term: u64,
    /// The highest index that this peer knew to be committed.
    pub commit: u64,
    /// The end of the log: all up to here is in `machine`.
    pub last_index: u64,
    /// Raft's members, as far as this peer knew them to be agreed upon.
    pub members: Members,
    /// Whether the peer needs nobody: started, it leads. The state may say so earlier than raft does.
    pub is_alone: bool,
    /// The state, with what was durable here and not known to be committed. Whoever proposed that has an
    /// acknowledgement, or does not know what became of it.
    pub machine: S,
    config: RaftConfig,
    disk: Arc<dyn Disk>,
    log: WalWriter,
    _lock: Box<dyn DirLock>,
}

/// Reads what a stopped peer has; `machine` is in its initial state.
///
/// # Errors
///
/// As for [`start`](crate::start).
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
    // Learners have no vote.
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

/// With whom this peer would begin if it was started. Nothing of that start leaves this function.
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
    /// Makes this peer the only one of its group, with the state that `machine` has by now. `generation` must be above
    /// all that the group ever had.
    ///
    /// # Errors
    ///
    /// If it is not above what is known here, or the disk refuses; then all is as it was.
    pub fn rebootstrap(mut self, generation: u64) -> Result<(), StartError> {
        let known = self.identity.generation.max(self.term).max(self.last_index);
        if generation <= known {
            let why = format!("{generation} is not above {known}, which the group has had");
            return Err(StartError::Config { name: "generation", why });
        }
        let (disk, dir) = (self.disk.as_ref(), &self.config.dir);
        let members = Members::of_voters(vec![self.identity.peer.0]);
        let state = (self.machine.snapshot())();
        let items = begin(disk, dir, generation, members, &state)?;
        self.log.append(&items).map_err(|error| match error {
            AppendError::Fatal(fatal) => StartError::Fatal(fatal),
            AppendError::NoRoom { .. } => StartError::Io {
                what: "writing the log in",
                path: self.config.dir.clone(),
                source: std::io::ErrorKind::StorageFull.into(),
            },
        })
    }
}
