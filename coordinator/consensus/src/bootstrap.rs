//! Initializes a peer's data directory and loads the peer's state from it at startup.

use std::{io, path::Path, sync::Arc};

use runyard_planted::{Bug, planted};

use crate::{
    config::{self, RaftConfig},
    core::InitialState,
    disk::{DirLock, Disk, LockError},
    error::StartError,
    ids::{ClusterId, PeerId, PeerIdentity},
    log::{
        self, AppendError, OpenedLog, RecoveredWal, WalItem, WalMetadata, WalWriter,
        recovered::{GENESIS_INDEX, GENESIS_TERM},
        segment,
    },
    members::Members,
    snapshot::{self, SnapshotMeta},
};

/// Parameters for bootstrapping a cluster. All fields except `peer` are the same on every peer.
#[derive(Debug, Clone)]
pub struct BootstrapConfig {
    /// The cluster's ID, chosen at random.
    pub cluster_id: ClusterId,
    /// ID of the peer being initialized, chosen at random.
    pub peer: PeerId,
    /// 1 for a new cluster, higher for a restored one.
    pub generation: u64,
    /// The cluster's initial voters.
    pub voters: Vec<PeerId>,
    /// Size of the first WAL segments.
    pub segment_bytes: u64,
}

/// Initializes the data directory of an initial voter of a new cluster. The directory is complete
/// when this returns. After a crash partway through, the call can be retried.
///
/// # Errors
///
/// Fails if the directory is not empty, or on an I/O error.
pub fn init(dir: &Path, disk: &dyn Disk, config: &BootstrapConfig) -> Result<(), StartError> {
    if !config.voters.contains(&config.peer) {
        let reason = format!("peer {} is not one of the initial voters", config.peer);
        return Err(StartError::Config { name: "voters", reason });
    }
    let initial_snapshot = None;
    create_data_dir(dir, disk, config, initial_snapshot)
}

/// Initializes the data directory of a peer that joins an existing cluster.
///
/// `config` is the cluster's bootstrap configuration, except that its `peer` is the new peer,
/// which must not be an initial voter. The peer has no data until a leader adds it as a member and
/// replicates the log to it.
///
/// # Errors
///
/// See [`init`].
pub fn init_joining(
    dir: &Path,
    disk: &dyn Disk,
    config: &BootstrapConfig,
) -> Result<(), StartError> {
    if config.voters.is_empty() || config.voters.contains(&config.peer) {
        let reason =
            format!("peer {} cannot join a cluster of which it is an initial voter", config.peer);
        return Err(StartError::Config { name: "voters", reason });
    }
    let initial_snapshot = None;
    create_data_dir(dir, disk, config, initial_snapshot)
}

/// Creates the data directory and its WAL. If `state` is given, the log starts from that snapshot
/// instead of an empty state.
pub(crate) fn create_data_dir(
    dir: &Path,
    disk: &dyn Disk,
    config: &BootstrapConfig,
    state: Option<&[u8]>,
) -> Result<(), StartError> {
    config::check_segment_size(config.segment_bytes)?;
    if config.peer.0 == 0 {
        let reason = "0 is not a valid peer ID".to_owned();
        return Err(StartError::Config { name: "peer", reason });
    }

    let io_error =
        |operation| move |source| StartError::Io { operation, path: dir.to_owned(), source };
    disk.create_dir(dir).map_err(io_error("making"))?;
    let _lock = lock(disk, dir)?;

    // An interrupted init may leave the lock, the segment reserved for a full disk, temporary files
    // and the initial snapshot. Without a WAL, that snapshot is an orphan.
    let is_leftover = |name: &str| {
        name == "lock"
            || name.ends_with(".tmp")
            || dir.join(name) == segment::reserve_path(dir)
            || snapshot::parse_name(name).is_some_and(|(is_received, _index)| is_received)
    };
    let names = disk.list(dir).map_err(io_error("listing"))?;
    if let Some(name) = names.into_iter().find(|name| !is_leftover(name)) {
        return Err(StartError::NotEmpty { dir: dir.to_owned(), found: name });
    }

    let mut voters: Vec<u64> = config.voters.iter().map(|peer| peer.0).collect();
    voters.sort_unstable();
    voters.dedup();
    let members = Members::with_only_voters(voters);

    let mut items = vec![WalItem::Genesis(members.clone())];
    match state {
        Some(state) => {
            items.extend(begin_generation(disk, dir, config.generation, members, state)?)
        }
        None => items.extend([
            WalItem::Generation(config.generation),
            WalItem::Vote { term: GENESIS_TERM, vote: 0 },
            WalItem::Commit(GENESIS_INDEX),
        ]),
    }
    log::create(disk, dir, config.cluster_id, config.peer, config.segment_bytes, &items)
}

/// Saves `state` as a snapshot and returns the WAL items that start `generation`, which is also the
/// snapshot's term and index. The caller writes them in one record, so that the switch is atomic.
pub(crate) fn begin_generation(
    disk: &dyn Disk,
    dir: &Path,
    generation: u64,
    members: Members,
    state: &[u8],
) -> Result<[WalItem; 4], StartError> {
    // Mark the snapshot as if received from a leader, so that the log restarts after it.
    let meta = SnapshotMeta {
        is_from_peer: true,
        ..SnapshotMeta::for_state(generation, generation, members, state)
    };
    snapshot::save(disk, dir, &meta, state).map_err(|source| StartError::Io {
        operation: "saving",
        path: dir.join(meta.file_name()),
        source,
    })?;

    Ok([
        WalItem::Generation(generation),
        WalItem::Vote { term: generation, vote: 0 },
        WalItem::Commit(generation),
        WalItem::Snapshot(meta),
    ])
}

/// Removes the WAL of a peer that was initialized but never started, so that the directory can be
/// initialized again. Use this when the peer's other files are missing. Does nothing if the peer
/// has ever started.
///
/// # Errors
///
/// Fails if the directory is in use, or on an I/O error.
pub fn discard_unstarted(dir: &Path, disk: &dyn Disk) -> Result<(), StartError> {
    // The incarnation counts the peer's starts.
    let is_unstarted = || matches!(identity(dir, disk), Ok(PeerIdentity { incarnation: 0, .. }));
    if !is_unstarted() {
        return Ok(());
    }

    let _lock = lock(disk, dir)?;
    // Check again: the peer may have started before the lock was acquired.
    if is_unstarted() {
        let io_error =
            |source| StartError::Io { operation: "clearing", path: dir.to_owned(), source };
        for sequence in log::open::segment_sequences(disk, dir)? {
            disk.remove(&dir.join(segment::file_name(sequence))).map_err(io_error)?;
        }
        disk.sync_dir(dir).map_err(io_error)?;
    }
    Ok(())
}

/// Returns the identity of the peer that owns `dir`. Reads the WAL without modifying it or taking
/// the directory lock.
///
/// # Errors
///
/// Fails if the WAL is missing or corrupt.
pub fn identity(dir: &Path, disk: &dyn Disk) -> Result<PeerIdentity, StartError> {
    for sequence in log::open::segment_sequences(disk, dir)?.into_iter().rev() {
        let path = dir.join(segment::file_name(sequence));
        let (header, items) = log::open::peek_segment(disk, &path)?;
        // The first record of each segment repeats all the fields needed here, but the newest
        // segment may still be empty.
        if !items.is_empty() {
            let mut metadata = WalMetadata::default();
            items.iter().for_each(|item| metadata.apply(item));
            return Ok(PeerIdentity {
                cluster_id: header.cluster_id,
                peer: header.peer,
                generation: metadata.generation,
                incarnation: metadata.incarnation,
            });
        }
    }

    Err(StartError::Empty { dir: dir.to_owned() })
}

/// A peer's state as loaded from disk, ready to resume.
pub(crate) struct LoadedPeer {
    pub(crate) identity: PeerIdentity,
    pub(crate) log: WalWriter,
    pub(crate) initial_state: InitialState,
    /// The snapshot to restore the state machine from, if any.
    pub(crate) snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    /// Anomalies repaired during startup. They are logged as errors and reported in the status.
    pub(crate) repair_notes: Vec<String>,
    pub(crate) lock: Box<dyn DirLock>,
}

/// Opens the data directory. Loads the newest usable snapshot recorded in the WAL and the entries
/// after it.
pub(crate) fn load_peer(
    config: &RaftConfig,
    disk: &Arc<dyn Disk>,
) -> Result<LoadedPeer, StartError> {
    config.check()?;
    let dir = &config.dir;
    if log::open::segment_sequences(disk.as_ref(), dir)?.is_empty() {
        return Err(StartError::Empty { dir: dir.clone() });
    }

    let lock = lock(disk.as_ref(), dir)?;
    let OpenedLog { writer: mut log, recovered, repair_notes: mut notes } =
        log::open(disk, dir, config.segment_bytes)?;
    check_identity(config, &log)?;
    let metadata = &recovered.metadata;
    check_log(dir, &log, &recovered)?;
    check_snapshots(disk.as_ref(), dir, &recovered)?;

    let selected = select_snapshot(disk.as_ref(), dir, &recovered, &mut notes)?;
    let initial_state = initial_state(&recovered, selected.as_ref().map(|(meta, _)| meta));

    // A corrupt snapshot must not count as one of the two that determine where the WAL is
    // compacted.
    log.metadata
        .snapshots
        .retain(|meta| selected.as_ref().is_some_and(|(newest, _)| meta.index <= newest.index));
    remove_leftovers(disk.as_ref(), dir, &recovered.metadata.snapshots)
        .map_err(|source| StartError::Io { operation: "tidying", path: dir.clone(), source })?;
    log.ensure_reserve_segment()?;

    let identity = PeerIdentity {
        cluster_id: log.cluster_id,
        peer: log.peer,
        generation: config.generation.unwrap_or(metadata.generation),
        incarnation: metadata.incarnation + 1,
    };
    let startup_items = [
        WalItem::Started { incarnation: identity.incarnation },
        WalItem::Generation(identity.generation),
    ];
    log.append(&startup_items).map_err(|error| match error {
        AppendError::Fatal(fatal) => StartError::Fatal(fatal),
        AppendError::NoSpace { .. } => StartError::Io {
            operation: "writing the WAL in",
            path: dir.clone(),
            source: io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is full; free some disk space",
            ),
        },
    })?;
    log.ensure_reserve_segment()?;

    for note in &notes {
        tracing::error!(dir = %dir.display(), "{note}");
    }
    Ok(LoadedPeer { identity, log, initial_state, snapshot: selected, repair_notes: notes, lock })
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DirLock>, StartError> {
    disk.lock(dir).map_err(|error| match error {
        LockError::Held { pid } => StartError::Locked { dir: dir.to_owned(), pid },
        LockError::Io(source) => {
            StartError::Io { operation: "locking", path: dir.to_owned(), source }
        }
    })
}

fn check_identity(config: &RaftConfig, log: &WalWriter) -> Result<(), StartError> {
    if (log.cluster_id, log.peer) != (config.cluster_id, config.peer) {
        return Err(StartError::WrongIdentity {
            dir: config.dir.clone(),
            found_cluster: log.cluster_id,
            found_peer: log.peer,
            cluster_id: config.cluster_id,
            peer: config.peer,
        });
    }

    match config.generation {
        // A deliberate bug that tests the simulation; never active in a release.
        Some(_) if planted(Bug::GenerationForgotten) => Ok(()),
        Some(configured) if configured < log.metadata.generation => {
            Err(StartError::OldGeneration {
                dir: config.dir.clone(),
                found: log.metadata.generation,
                configured,
            })
        }
        _ => Ok(()),
    }
}

/// Checks that the recovered WAL is consistent as a whole.
fn check_log(dir: &Path, log: &WalWriter, recovered: &RecoveredWal) -> Result<(), StartError> {
    let metadata = &recovered.metadata;
    let file = dir.join(segment::file_name(log.segments.back().map_or(1, |last| last.sequence)));
    let corrupt =
        |reason: String| Err(StartError::corrupt(&file, log.write_offset as usize, reason));

    if metadata.initial_members.is_none() {
        return corrupt("the WAL does not record the cluster's initial voters".into());
    }
    if let Some(last) = recovered.entries.last().filter(|last| last.term > metadata.term) {
        return corrupt(format!(
            "entry {} has term {}, which is later than the WAL's current term",
            last.index, last.term
        ));
    }

    let last_index = recovered.last_index();
    if metadata.commit > last_index {
        let reason = format!(
            "the WAL ends at entry {last_index}, but the commit index is {}",
            metadata.commit
        );
        return Err(StartError::LostAcknowledged { file, reason });
    }
    if let Some(meta) = metadata.snapshots.iter().find(|meta| meta.index > metadata.commit) {
        return corrupt(format!(
            "the WAL records a snapshot at index {}, which is not committed",
            meta.index
        ));
    }
    Ok(())
}

/// Fails if a local snapshot is ahead of the end of the WAL. Local snapshots cover only durable
/// entries, so the WAL must have lost some. Received snapshots prove nothing, because the file may
/// be left over from before it was recorded in the WAL.
fn check_snapshots(
    disk: &dyn Disk,
    dir: &Path,
    recovered: &RecoveredWal,
) -> Result<(), StartError> {
    let files = snapshot::files(disk, dir).map_err(|source| StartError::Io {
        operation: "listing",
        path: dir.to_owned(),
        source,
    })?;

    let last_index = recovered.last_index();
    match files.into_iter().find(|(_, received, index)| !received && *index > last_index) {
        Some((file, _, index)) => Err(StartError::LostAcknowledged {
            file,
            reason: format!(
                "the snapshot covers entries up to {index}, but the WAL ends at {last_index}"
            ),
        }),
        None => Ok(()),
    }
}

type SelectedSnapshot = Option<(SnapshotMeta, Vec<u8>)>;

/// Selects the newest snapshot that is intact and that the WAL continues without a gap.
fn select_snapshot(
    disk: &dyn Disk,
    dir: &Path,
    recovered: &RecoveredWal,
    notes: &mut Vec<String>,
) -> Result<SelectedSnapshot, StartError> {
    let mut first_error: Option<StartError> = None;
    for meta in recovered.metadata.snapshots.iter().rev() {
        let file = dir.join(meta.file_name());
        let (offset, reason) = match snapshot::load(disk, dir, meta) {
            Ok(bytes) if recovered.has_all_entries_after(meta.index) => {
                return Ok(Some((meta.clone(), bytes)));
            }
            Ok(_) => (0, "the WAL is missing entries after the snapshot".to_owned()),
            Err(snapshot::SnapshotLoadError::NewerFormat(version)) => {
                return Err(StartError::NewerFormat { file, found: version, supported: 1 });
            }
            Err(snapshot::SnapshotLoadError::Damaged { offset, reason }) => {
                (offset, reason.to_owned())
            }
            Err(error @ snapshot::SnapshotLoadError::Io(_)) => (0, error.to_string()),
        };

        notes.push(format!(
            "snapshot {} is corrupt at byte {offset} ({reason}); using an older snapshot and the WAL instead; \
             check this disk",
            file.display(),
        ));
        first_error.get_or_insert(StartError::Corrupt { file, offset, reason });
    }

    match first_error {
        // The WAL has never been compacted, so it holds every entry since bootstrap.
        _ if recovered.has_all_entries_after(GENESIS_INDEX) => Ok(None),
        Some(error) => Err(error),
        None => Err(StartError::LostAcknowledged {
            file: dir.to_owned(),
            reason: "the WAL is missing its first entries and records no snapshot".into(),
        }),
    }
}

fn initial_state(recovered: &RecoveredWal, snapshot: Option<&SnapshotMeta>) -> InitialState {
    let metadata = &recovered.metadata;
    let (applied, applied_term, members) = match snapshot {
        Some(meta) => (meta.index, meta.term, meta.members.clone()),
        None => (GENESIS_INDEX, GENESIS_TERM, metadata.initial_members.clone().unwrap_or_default()),
    };
    let entries = recovered.entries.iter().filter(|entry| entry.index > applied).cloned().collect();

    InitialState {
        term: metadata.term,
        vote: metadata.vote,
        commit: metadata.commit,
        applied,
        applied_term,
        members,
        entries,
        snapshot: snapshot.cloned(),
    }
}

/// Removes files left by interrupted operations. Corrupt snapshots are kept for inspection.
fn remove_leftovers(disk: &dyn Disk, dir: &Path, recorded: &[SnapshotMeta]) -> io::Result<()> {
    let newest_index = recorded.last().map_or(0, |meta| meta.index);
    // Keep partial downloads that can still be resumed.
    let is_resumable = |name: &str| {
        snapshot::partial_snapshot_index(name).is_some_and(|index| index > newest_index)
    };
    let names = disk.list(dir)?;
    for name in names.iter().filter(|name| name.ends_with(".tmp") && !is_resumable(name)) {
        disk.remove(&dir.join(name))?;
    }

    snapshot::prune(disk, dir, recorded, snapshot::PruneMode::Unrecorded)?;
    disk.sync_dir(dir)
}
