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
    log::{AppendError, WalWriter},
    machine::StateMachine,
    members::Members,
};

/// Initializes the data directory of the first peer of a cluster that starts from `state`, a
/// serialized state machine snapshot. `config.generation` must exceed every generation, term and
/// index that the cluster has ever had.
///
/// # Errors
///
/// See [`init`](crate::init).
pub fn init_from_snapshot(
    dir: &Path,
    disk: &dyn Disk,
    config: &BootstrapConfig,
    state: &[u8],
) -> Result<(), StartError> {
    if config.voters != [config.peer] {
        let reason =
            "a cluster restored from a snapshot must start with this peer as its only voter"
                .to_owned();
        return Err(StartError::Config { name: "voters", reason });
    }
    bootstrap::create_data_dir(dir, disk, config, Some(state))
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
    pub is_sole_voter: bool,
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
    let LoadedPeer { identity, log, initial_state, snapshot, lock, .. } =
        bootstrap::load_peer(&config, &disk)?;
    if let Some((meta, bytes)) = snapshot {
        machine.restore(&bytes).map_err(|source| StartError::Restore {
            file: config.dir.join(meta.file_name()),
            source,
        })?;
    }

    let members = committed_members(&config, &identity, initial_state.clone())?;
    let is_membership_change = |entry: &Entry| entry.entry_type != EntryType::EntryNormal;
    // Learners are ignored, because they do not vote.
    let is_sole_voter = members.voters == [identity.peer.0]
        && members.voters_outgoing.is_empty()
        && !initial_state
            .entries
            .iter()
            .any(|entry| entry.index > initial_state.commit && is_membership_change(entry));

    let mut last_index = initial_state.applied;
    for entry in initial_state.entries {
        last_index = entry.index;
        if entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty() {
            let index = entry.index;
            let dir = config.dir.clone();
            let cannot_apply = |reason| FatalError::CannotApply { index, dir, reason };
            machine.admit(index, &entry.data).map_err(cannot_apply)?;
            machine.apply(index, &entry.data);
        }
    }

    Ok(RecoveredPeer {
        identity,
        term: initial_state.term,
        commit: initial_state.commit,
        last_index,
        members,
        is_sole_voter,
        machine,
        config,
        disk,
        log,
        _lock: lock,
    })
}

/// Returns the membership that this peer would start with. Uses a throwaway core, with no side
/// effects.
fn committed_members(
    config: &RaftConfig,
    identity: &PeerIdentity,
    initial_state: InitialState,
) -> Result<Members, FatalError> {
    let mut core = RaftCore::new(config.core_config(identity.incarnation), initial_state)?;
    // A step without inputs applies the membership changes among the committed entries.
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
        let highest_known = self.identity.generation.max(self.term).max(self.last_index);
        if generation <= highest_known {
            let reason = format!(
                "{generation} must exceed {highest_known}, the cluster's highest known generation, term or index"
            );
            return Err(StartError::Config { name: "generation", reason });
        }

        let members = Members::with_only_voters(vec![self.identity.peer.0]);
        // `snapshot` returns a closure that serializes the state.
        let state = (self.machine.snapshot())();
        let items = bootstrap::begin_generation(
            self.disk.as_ref(),
            &self.config.dir,
            generation,
            members,
            &state,
        )?;
        self.log.append(&items).map_err(|error| match error {
            AppendError::Fatal(fatal) => StartError::Fatal(fatal),
            AppendError::NoSpace { .. } => StartError::Io {
                operation: "writing the WAL in",
                path: self.config.dir.clone(),
                source: std::io::ErrorKind::StorageFull.into(),
            },
        })
    }
}
