//! The Raft state machine, which applies log entries to the state and publishes a view after each
//! step.

pub(crate) mod consistency_check;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use runyard_consensus::{CannotApply, RestoreError, SnapshotSerializer, StateMachine};
use runyard_state::{ApplyResult, Command, Entry, HaltPeer, STATE_VERSION, State};
use runyard_support::{VERSION, error_chain, wall_ms};
use runyard_telemetry::Histogram;
use runyard_types::{decode, encode};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::consistency_check::ConsistencySnapshots;
use crate::clock_skew::ClockSkewDetector;

/// The longest time that a peer can take to notice that it has lost the leader: the maximum
/// election timeout.
const LEADER_LOSS_DETECTION_MAX: Duration = Duration::from_secs(2);

/// An immutable view of the state at a log index. Cheap to clone, but holding one while waiting
/// keeps everything that leaves the state in the meantime in memory.
#[derive(Debug, Clone)]
pub struct StateView {
    /// Index of the last applied entry.
    pub index: u64,
    pub state: Arc<State>,
}

/// The shared location where the state machine publishes each new view.
#[derive(Debug)]
pub struct PublishedState {
    view: ArcSwap<StateView>,
    index: watch::Sender<u64>,
    /// When the previous entry was proposed. Each entry carries the monotonic time elapsed since
    /// then.
    last_proposed_at: Mutex<Instant>,
    /// When this peer lost its leader. `None` while a leader is known.
    leader_lost_at: Mutex<Option<Instant>>,
    /// Whether a leader has been known since this process started.
    has_seen_leader: AtomicBool,
    /// The time taken to apply each entry since this process started.
    apply_durations: Mutex<Histogram>,
    /// The states at marker entries, which peers compare to detect divergence.
    pub(crate) consistency_snapshots: ConsistencySnapshots,
    pub(crate) clocks: Arc<ClockSkewDetector>,
    /// Set by tests: the next entry makes this peer's state diverge from the others'.
    #[cfg(debug_assertions)]
    pub(crate) should_diverge: std::sync::atomic::AtomicBool,
}

impl PublishedState {
    pub fn new() -> Arc<Self> {
        let view = StateView { index: 0, state: Arc::new(State::default()) };
        Arc::new(Self {
            view: ArcSwap::from_pointee(view),
            index: watch::Sender::new(0),
            last_proposed_at: Mutex::new(Instant::now()),
            leader_lost_at: Mutex::default(),
            has_seen_leader: AtomicBool::default(),
            apply_durations: Mutex::new(Histogram::for_short_durations()),
            consistency_snapshots: ConsistencySnapshots::new(),
            clocks: Arc::new(ClockSkewDetector::new()),
            #[cfg(debug_assertions)]
            should_diverge: std::sync::atomic::AtomicBool::default(),
        })
    }

    /// Records that this peer has become the leader. The state's elapsed clock does not advance
    /// while there is no leader.
    pub fn begin_term(&self) {
        *self.last_proposed_at() = Instant::now();
    }

    /// Records whether a leader is currently known.
    pub fn record_leader_known(&self, is_known: bool) {
        let mut leader_lost_at = self.leader_lost_at.lock().unwrap_or_else(PoisonError::into_inner);
        *leader_lost_at =
            if is_known { None } else { Some(leader_lost_at.unwrap_or_else(Instant::now)) };
        self.has_seen_leader.fetch_or(is_known, Ordering::Relaxed);
    }

    /// Returns an upper bound on the time since this peer last had contact with a leader.
    pub(crate) fn leaderless_duration(&self) -> Duration {
        let leader_lost_at = *self.leader_lost_at.lock().unwrap_or_else(PoisonError::into_inner);
        LEADER_LOSS_DETECTION_MAX
            + leader_lost_at.map_or(Duration::ZERO, |lost_at| lost_at.elapsed())
    }

    /// Returns an upper bound on the staleness of a non-leader's view. A peer that has not seen a
    /// leader since it restarted is only as fresh as its last log entry.
    pub(crate) fn staleness(&self) -> Duration {
        let is_lost = self.leader_lost_at.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        if !is_lost || self.has_seen_leader.load(Ordering::Relaxed) {
            return self.leaderless_duration();
        }
        let newest_ms = self.view().state.clock.unadjusted_wall.0;
        Duration::from_millis(wall_ms().saturating_sub(newest_ms)).max(self.leaderless_duration())
    }

    pub(crate) fn apply_durations(&self) -> MutexGuard<'_, Histogram> {
        self.apply_durations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn last_proposed_at(&self) -> MutexGuard<'_, Instant> {
        self.last_proposed_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn view(&self) -> Arc<StateView> {
        self.view.load_full()
    }

    /// Returns a receiver that is updated with the index of each published view. It may skip
    /// indexes, but never the latest one.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }
}

/// The encoding of the state in snapshot files.
#[derive(Serialize, Deserialize)]
struct StateSnapshot {
    /// The format version. Increment it when older code could not read the other fields.
    format: u32,
    /// The version of the binary that wrote the snapshot.
    written_by: String,
    state: State,
}

#[derive(Deserialize)]
struct StateSnapshotHeader {
    format: u32,
}

const SNAPSHOT_FORMAT: u32 = 1;
/// Advice for an operator who starts an older binary after the state version was raised.
const DOWNGRADE_ADVICE: &str = "To downgrade after the state version was raised, restore an earlier backup: see `kept` in the \
     coordinator's directory, and `runyard backup restore --help`";

/// Streams the state to `out` in the snapshot file format.
pub fn write_state(state: &State, out: &mut dyn std::io::Write) -> std::io::Result<()> {
    runyard_types::encode_into(&StateSnapshot::new(state.clone()), out)
}

/// Encodes the state in the snapshot file format, into one buffer.
pub fn encode_state(state: State) -> Vec<u8> {
    encode(&StateSnapshot::new(state))
}

/// Returns an error message if this binary does not support the state version `version`.
pub fn unsupported_version_message(version: u32) -> Option<String> {
    (version > STATE_VERSION).then(|| {
        format!(
            "the state has version {version}, but runyard {} supports only state versions up to \
             {STATE_VERSION}; start the version that wrote it, or a newer one. {DOWNGRADE_ADVICE}",
            VERSION
        )
    })
}

impl StateSnapshot {
    fn new(state: State) -> Self {
        Self { format: SNAPSHOT_FORMAT, written_by: VERSION.to_owned(), state }
    }
}

/// Applies entries to the state.
#[derive(Debug)]
pub struct RaftStateMachine {
    state: State,
    /// The ID of the peer that runs this machine, or 0 for a machine that is used offline.
    peer_id: u64,
    /// The admitted entry that is applied next.
    admitted_entry: Option<Entry>,
    published: Arc<PublishedState>,
}

/// The part of an entry that says whether the rest can be decoded.
#[derive(Deserialize)]
struct EntryHeader {
    min_version: u32,
}

impl RaftStateMachine {
    pub fn new(published: Arc<PublishedState>) -> Self {
        Self { state: State::default(), peer_id: 0, admitted_entry: None, published }
    }

    /// Creates the machine for peer `peer_id`. It halts when the log records that its state has
    /// diverged from the others'.
    pub fn for_peer(peer_id: u64, published: Arc<PublishedState>) -> Self {
        Self { peer_id, ..Self::new(published) }
    }

    /// Returns the state of a machine that is used offline.
    pub fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl StateMachine for RaftStateMachine {
    type Reply = Vec<ApplyResult>;

    fn admit(&mut self, _index: u64, data: &[u8]) -> Result<(), CannotApply> {
        let unreadable = |error: &dyn std::error::Error| {
            CannotApply(format!(
                "{}; start the version that wrote it, or a newer one",
                error_chain(error)
            ))
        };

        let entry = decode::<Entry>("a log entry", data);
        // In an entry from a newer version, only the header may be decodable.
        let header = match &entry {
            Ok(entry) => EntryHeader { min_version: entry.min_version },
            Err(_) => decode("a log entry", data).map_err(|error| unreadable(&error))?,
        };

        // This binary can apply the entry that raises the state's version, but not the entries
        // after it.
        let required_version = header.min_version.max(self.state.version);
        if required_version > STATE_VERSION {
            return Err(CannotApply(format!(
                "it requires state version {required_version}, but runyard {} supports only state versions up to \
                 {STATE_VERSION}; start the version that wrote it, or a newer one. {DOWNGRADE_ADVICE}",
                VERSION
            )));
        }

        let entry = entry.map_err(|error| unreadable(&error))?;
        for command in &entry.commands {
            if let Command::HaltPeer(halt) = command
                && halt.peer == self.peer_id
            {
                return Err(divergence_error(halt));
            }
        }

        self.admitted_entry = Some(entry);
        Ok(())
    }

    fn apply(&mut self, index: u64, _data: &[u8]) -> Vec<ApplyResult> {
        // `admit` has already decoded the entry.
        let Some(entry) = self.admitted_entry.take() else { return Vec::new() };
        let started = Instant::now();
        #[cfg(debug_assertions)]
        if self.published.should_diverge.swap(false, std::sync::atomic::Ordering::Relaxed) {
            self.state.limits.live_runs += 1;
        }
        // An entry without commands is a marker, at which all peers compare their states.
        if entry.commands.is_empty() {
            self.published.consistency_snapshots.put(index, self.state.clone());
        }

        let mut timestamp = entry.at;
        let applied = entry.commands.into_iter().map(|command| {
            let applied = self.state.apply(index, timestamp, command);
            // Count the entry's elapsed time only once, with its first command.
            timestamp.delta = Default::default();
            applied
        });
        let applied = applied.collect();

        self.published.apply_durations().add(started.elapsed().as_secs_f64());
        applied
    }

    fn publish(&mut self, index: u64) {
        let view = StateView { index, state: Arc::new(self.state.clone()) };
        self.published.consistency_snapshots.drop_if_stale(index);
        self.published.view.store(Arc::new(view));
        self.published.index.send_replace(index);
    }

    fn snapshot(&self) -> SnapshotSerializer {
        let state = self.state.clone();
        Box::new(move || encode_state(state))
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let snapshot = decode::<StateSnapshot>("a snapshot", bytes);
        // In a snapshot from a newer version, only the header may be decodable.
        let format = match &snapshot {
            Ok(snapshot) => snapshot.format,
            Err(_) => {
                decode::<StateSnapshotHeader>("a snapshot", bytes)
                    .map_err(|error| RestoreError(error_chain(&error)))?
                    .format
            }
        };
        if format > SNAPSHOT_FORMAT {
            return Err(RestoreError(format!(
                "the snapshot has format {format}, but this binary supports only formats up to \
                 {SNAPSHOT_FORMAT}; start the newer version"
            )));
        }

        let snapshot = snapshot.map_err(|error| RestoreError(error_chain(&error)))?;
        if snapshot.state.version > STATE_VERSION {
            return Err(RestoreError(format!(
                "the state has version {}, but runyard {} supports only state versions up to \
                 {STATE_VERSION}; start version {} or newer. {DOWNGRADE_ADVICE}",
                snapshot.state.version, VERSION, snapshot.written_by
            )));
        }

        self.state = snapshot.state;
        self.state.migrate_legacy_token_holders();
        Ok(())
    }
}

/// Returns the error that permanently halts a diverged peer. Any of its responses could be wrong,
/// and its snapshots hold the same state.
fn divergence_error(halt: &HaltPeer) -> CannotApply {
    let HaltPeer { peer, index } = halt;
    CannotApply(format!(
        "this coordinator's state diverged from the other coordinators' at entry {index}, and they continue \
         without it. Replace it with `runyard cluster replace {peer:016x}`, and keep this directory to \
         investigate the cause"
    ))
}

#[cfg(test)]
mod tests {
    use runyard_state::EntryTimestamp;
    use runyard_types::TimestampMs;

    use super::*;

    fn entry(min_version: u32) -> Entry {
        let at = EntryTimestamp { wall: TimestampMs(7), delta: Default::default() };
        Entry { min_version, at, commands: vec![Command::Place(Vec::new())] }
    }

    #[test]
    fn f13_restarted_leaderless_peer_measures_staleness_from_last_entry() {
        let published = PublishedState::new();
        let mut machine = RaftStateMachine::new(Arc::clone(&published));
        machine.admit(1, &encode(&entry(STATE_VERSION))).expect("understood");
        machine.apply(1, &[]);
        machine.publish(1);
        let year = Duration::from_secs(365 * 86_400);
        published.record_leader_known(false);
        assert!(published.staleness() > year && published.leaderless_duration() < year);
        published.record_leader_known(true);
        published.record_leader_known(false);
        assert!(published.staleness() < year, "it has all that was known to that leader");
    }

    #[test]
    fn too_new_or_corrupt_entry_is_rejected_without_changing_state() {
        let published = PublishedState::new();
        let mut machine = RaftStateMachine::new(Arc::clone(&published));
        machine.admit(1, &encode(&entry(STATE_VERSION))).expect("understood");
        assert_eq!(machine.apply(1, &[]).len(), 1);
        let before = machine.state.clone();

        let newer = machine.admit(2, &encode(&entry(STATE_VERSION + 1))).expect_err("too new");
        assert!(newer.to_string().starts_with("it requires state version"), "{newer}");
        #[derive(Serialize)]
        struct FutureEntry {
            min_version: u32,
            commands: &'static str,
        }
        // An entry that is both too new and undecodable must be reported as too new.
        let form = FutureEntry { min_version: STATE_VERSION + 1, commands: "none" };
        let newer = machine.admit(2, &encode(&form)).expect_err("too new");
        assert!(newer.to_string().starts_with("it requires state version"), "{newer}");
        let odd = FutureEntry { min_version: STATE_VERSION, commands: "none" };
        for bytes in [encode(&odd), b"garbled".to_vec(), Vec::new()] {
            let garbled = machine.admit(2, &bytes).expect_err("garbled");
            assert!(garbled.to_string().contains("cannot decode a log entry"), "{garbled}");
            assert!(machine.apply(2, &bytes).is_empty());
        }
        assert_eq!(machine.state, before);
    }
}
