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
    recovery,
    snapshot::{self, SnapshotMeta},
};

/// Parameters for bootstrapping a cluster. All fields except `peer` are the same on every peer.
#[derive(Debug, Clone)]
pub struct BootstrapConfig {
    /// The cluster's ID, chosen at random.
    pub group: ClusterId,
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
pub fn init(dir: &Path, disk: &dyn Disk, founding: &BootstrapConfig) -> Result<(), StartError> {
    if !founding.voters.contains(&founding.peer) {
        let why = format!("peer {} is not one of the initial voters", founding.peer);
        return Err(StartError::Config { name: "voters", why });
    }
    make(dir, disk, founding, None)
}

/// Initializes the data directory of a peer that joins an existing cluster.
///
/// `founding` is the cluster's bootstrap configuration, except that its `peer` is the new peer,
/// which must not be an initial voter. The peer has no data until a leader adds it as a member and
/// replicates the log to it.
///
/// # Errors
///
/// See [`init`].
pub fn init_joining(
    dir: &Path,
    disk: &dyn Disk,
    founding: &BootstrapConfig,
) -> Result<(), StartError> {
    if founding.voters.is_empty() || founding.voters.contains(&founding.peer) {
        let why =
            format!("peer {} cannot join a cluster of which it is an initial voter", founding.peer);
        return Err(StartError::Config { name: "voters", why });
    }
    make(dir, disk, founding, None)
}

/// Creates the data directory and its WAL. If `state` is given, the log starts from that snapshot
/// instead of an empty state.
pub(crate) fn make(
    dir: &Path,
    disk: &dyn Disk,
    founding: &BootstrapConfig,
    state: Option<&[u8]>,
) -> Result<(), StartError> {
    config::check_segment(founding.segment_bytes)?;
    if founding.peer.0 == 0 {
        let why = "0 is not a valid peer ID".to_owned();
        return Err(StartError::Config { name: "peer", why });
    }
    let io = |what| move |source| StartError::Io { what, path: dir.to_owned(), source };
    disk.create_dir(dir).map_err(io("making"))?;
    let _lock = lock(disk, dir)?;
    // An interrupted init may leave the lock, the reserve segment, temporary files and the initial
    // snapshot. Without a WAL, that snapshot is an orphan.
    let unfinished = |name: &str| {
        name == "lock"
            || name.ends_with(".tmp")
            || dir.join(name) == segment::reserve_path(dir)
            || matches!(snapshot::parse_name(name), Some((true, _)))
    };
    let names = disk.list(dir).map_err(io("listing"))?;
    if let Some(found) = names.into_iter().find(|name| !unfinished(name)) {
        return Err(StartError::NotEmpty { dir: dir.to_owned(), found });
    }
    let mut voters: Vec<u64> = founding.voters.iter().map(|peer| peer.0).collect();
    voters.sort_unstable();
    voters.dedup();
    let members = Members::with_only_voters(voters);
    let mut items = vec![WalItem::Genesis(members.clone())];
    match state {
        Some(state) => {
            items.extend(recovery::begin(disk, dir, founding.generation, members, state)?)
        }
        None => items.extend([
            WalItem::Generation(founding.generation),
            WalItem::Vote { term: GENESIS_TERM, vote: 0 },
            WalItem::Commit(GENESIS_INDEX),
        ]),
    }
    log::create(disk, dir, founding.group, founding.peer, founding.segment_bytes, &items)
}

/// Removes the WAL of a peer that was initialized but never started, so that the directory can be
/// initialized again. Use this when the peer's other files are missing. Does nothing if the peer
/// has ever started.
///
/// # Errors
///
/// Fails if the directory is in use, or on an I/O error.
pub fn discard_unstarted(dir: &Path, disk: &dyn Disk) -> Result<(), StartError> {
    let is_unstarted = || matches!(identity(dir, disk), Ok(PeerIdentity { incarnation: 0, .. }));
    if !is_unstarted() {
        return Ok(());
    }
    let _lock = lock(disk, dir)?;
    // Check again: the peer may have started before the lock was acquired.
    if is_unstarted() {
        let io = |source| StartError::Io { what: "clearing", path: dir.to_owned(), source };
        for sequence in log::open::sequences(disk, dir)? {
            disk.remove(&dir.join(segment::file_name(sequence))).map_err(io)?;
        }
        disk.sync_dir(dir).map_err(io)?;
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
    for sequence in log::open::sequences(disk, dir)?.into_iter().rev() {
        let path = dir.join(segment::file_name(sequence));
        let (header, items) = log::open::peek(disk, &path)?;
        // The first record of each segment repeats all the fields needed here, but the newest
        // segment may still be empty.
        if !items.is_empty() {
            let mut head = WalMetadata::default();
            items.iter().for_each(|item| head.note(item));
            return Ok(PeerIdentity {
                group: header.group,
                peer: header.peer,
                generation: head.generation,
                incarnation: head.incarnation,
            });
        }
    }
    Err(StartError::Empty { dir: dir.to_owned() })
}

/// A peer's state as loaded from disk, ready to resume.
pub(crate) struct LoadedPeer {
    pub(crate) identity: PeerIdentity,
    pub(crate) log: WalWriter,
    pub(crate) boot: InitialState,
    /// The snapshot to restore the state machine from, if any.
    pub(crate) snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    /// Anomalies repaired during startup. They are logged as errors and reported in the status.
    pub(crate) notes: Vec<String>,
    pub(crate) lock: Box<dyn DirLock>,
}

/// Opens the data directory. Loads the newest usable snapshot recorded in the WAL and the entries
/// after it.
pub(crate) fn find(config: &RaftConfig, disk: &Arc<dyn Disk>) -> Result<LoadedPeer, StartError> {
    config.check()?;
    let dir = &config.dir;
    if log::open::sequences(disk.as_ref(), dir)?.is_empty() {
        return Err(StartError::Empty { dir: dir.clone() });
    }
    let lock = lock(disk.as_ref(), dir)?;
    let OpenedLog { writer: mut log, recovered, mut notes } =
        log::open(disk, dir, config.segment_bytes)?;
    check_identity(config, &log)?;
    let head = &recovered.head;
    check_log(dir, &log, &recovered)?;
    check_snapshots(disk.as_ref(), dir, &recovered)?;
    let chosen = choose(disk.as_ref(), dir, &recovered, &mut notes)?;
    let boot = boot(&recovered, chosen.as_ref().map(|(mark, _)| mark));

    // A corrupt snapshot must not count as one of the two that determine where the WAL is
    // compacted.
    log.head.snapshots.retain(|mark| chosen.as_ref().is_some_and(|(c, _)| mark.index <= c.index));
    tidy(disk.as_ref(), dir, &recovered.head.snapshots).map_err(|source| StartError::Io {
        what: "tidying",
        path: dir.clone(),
        source,
    })?;
    log.ensure_reserve()?;
    let identity = PeerIdentity {
        group: log.group,
        peer: log.peer,
        generation: config.generation.unwrap_or(head.generation),
        incarnation: head.incarnation + 1,
    };
    let started = [
        WalItem::Started { incarnation: identity.incarnation },
        WalItem::Generation(identity.generation),
    ];
    log.append(&started).map_err(|error| match error {
        AppendError::Fatal(fatal) => StartError::Fatal(fatal),
        AppendError::NoRoom { .. } => StartError::Io {
            what: "writing the WAL in",
            path: dir.clone(),
            source: io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is full; free some disk space",
            ),
        },
    })?;
    log.ensure_reserve()?;
    for note in &notes {
        tracing::error!(dir = %dir.display(), "{note}");
    }
    Ok(LoadedPeer { identity, log, boot, snapshot: chosen, notes, lock })
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DirLock>, StartError> {
    disk.lock(dir).map_err(|error| match error {
        LockError::Held { pid } => StartError::Locked { dir: dir.to_owned(), pid },
        LockError::Io(source) => StartError::Io { what: "locking", path: dir.to_owned(), source },
    })
}

fn check_identity(config: &RaftConfig, log: &WalWriter) -> Result<(), StartError> {
    if (log.group, log.peer) != (config.group, config.peer) {
        return Err(StartError::WrongIdentity {
            dir: config.dir.clone(),
            found_group: log.group,
            found_peer: log.peer,
            group: config.group,
            peer: config.peer,
        });
    }
    match config.generation {
        Some(_) if planted(Bug::GenerationForgotten) => Ok(()),
        Some(asked) if asked < log.head.generation => Err(StartError::OldGeneration {
            dir: config.dir.clone(),
            found: log.head.generation,
            asked,
        }),
        _ => Ok(()),
    }
}

/// Checks that the recovered WAL is consistent as a whole.
fn check_log(dir: &Path, log: &WalWriter, recovered: &RecoveredWal) -> Result<(), StartError> {
    let head = &recovered.head;
    let file = dir.join(segment::file_name(log.segments.back().map_or(1, |last| last.sequence)));
    let wrong = |what: String| Err(StartError::corrupt(&file, log.at as usize, what));
    if head.genesis.is_none() {
        return wrong("the WAL does not record the cluster's initial voters".into());
    }
    if let Some(last) = recovered.entries.last().filter(|last| last.term > head.term) {
        return wrong(format!(
            "entry {} has term {}, which is later than the WAL's current term",
            last.index, last.term
        ));
    }
    let last = recovered.last_index();
    if head.commit > last {
        let what = format!("the WAL ends at entry {last}, but the commit index is {}", head.commit);
        return Err(StartError::LostAcknowledged { file, what });
    }
    if let Some(mark) = head.snapshots.iter().find(|mark| mark.index > head.commit) {
        return wrong(format!(
            "the WAL records a snapshot at index {}, which is not committed",
            mark.index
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
        what: "listing",
        path: dir.to_owned(),
        source,
    })?;
    let last = recovered.last_index();
    match files.into_iter().find(|(_, received, index)| !received && *index > last) {
        Some((file, _, index)) => Err(StartError::LostAcknowledged {
            file,
            what: format!("the snapshot covers entries up to {index}, but the WAL ends at {last}"),
        }),
        None => Ok(()),
    }
}

type SelectedSnapshot = Option<(SnapshotMeta, Vec<u8>)>;

/// Selects the newest snapshot that is intact and that the WAL continues without a gap.
fn choose(
    disk: &dyn Disk,
    dir: &Path,
    recovered: &RecoveredWal,
    notes: &mut Vec<String>,
) -> Result<SelectedSnapshot, StartError> {
    let mut rotten: Option<StartError> = None;
    for mark in recovered.head.snapshots.iter().rev() {
        let file = dir.join(mark.file_name());
        let (offset, what) = match snapshot::load(disk, dir, mark) {
            Ok(bytes) if recovered.has_all_entries_after(mark.index) => {
                return Ok(Some((mark.clone(), bytes)));
            }
            Ok(_) => (0, "the WAL is missing entries after the snapshot".to_owned()),
            Err(snapshot::SnapshotLoadError::Newer(found)) => {
                return Err(StartError::NewerFormat { file, found, known: 1 });
            }
            Err(snapshot::SnapshotLoadError::Damaged { offset, what }) => (offset, what.to_owned()),
            Err(error @ snapshot::SnapshotLoadError::Io(_)) => (0, error.to_string()),
        };
        notes.push(format!(
            "snapshot {} is corrupt at byte {offset} ({what}); using an older snapshot and the WAL instead; \
             check this disk",
            file.display(),
        ));
        rotten.get_or_insert(StartError::Corrupt { file, offset, what });
    }
    match rotten {
        // The WAL has never been compacted, so it holds every entry since bootstrap.
        _ if recovered.has_all_entries_after(GENESIS_INDEX) => Ok(None),
        Some(error) => Err(error),
        None => Err(StartError::LostAcknowledged {
            file: dir.to_owned(),
            what: "the WAL is missing its first entries and records no snapshot".into(),
        }),
    }
}

fn boot(recovered: &RecoveredWal, snapshot: Option<&SnapshotMeta>) -> InitialState {
    let head = &recovered.head;
    let (applied, applied_term, members) = match snapshot {
        Some(mark) => (mark.index, mark.term, mark.members.clone()),
        None => (GENESIS_INDEX, GENESIS_TERM, head.genesis.clone().unwrap_or_default()),
    };
    let entries = recovered.entries.iter().filter(|entry| entry.index > applied).cloned().collect();
    let snapshot = snapshot.cloned();
    let (term, vote, commit) = (head.term, head.vote, head.commit);
    InitialState { term, vote, commit, applied, applied_term, members, entries, snapshot }
}

/// Removes files left by interrupted operations. Corrupt snapshots are kept for inspection.
fn tidy(disk: &dyn Disk, dir: &Path, named: &[SnapshotMeta]) -> io::Result<()> {
    let newest = named.last().map_or(0, |mark| mark.index);
    // Keep partial downloads that can still be resumed.
    let is_awaited =
        |name: &str| snapshot::partial_snapshot_index(name).is_some_and(|index| index > newest);
    let names = disk.list(dir)?;
    for name in names.iter().filter(|name| name.ends_with(".tmp") && !is_awaited(name)) {
        disk.remove(&dir.join(name))?;
    }
    snapshot::prune(disk, dir, named, snapshot::PruneMode::Unnamed)?;
    disk.sync_dir(dir)
}
