//! The handle for proposing commands and reading the committed state.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_consensus::{DiskState, ProposeError, RaftHandle, RaftRole, RaftStatus, ReadError};
use runyard_state::{
    ApplyResult, Command, CommandError, CommandReply, Entry, EntryTimestamp, STATE_VERSION, State,
};
use runyard_support::wall_ms;
use runyard_telemetry::Histogram;
use runyard_transport::task::blocking;
use runyard_types::{DurationMs, TimestampMs, encode};
use tokio::sync::{oneshot, watch};

use crate::archive_overlay::ArchivedRunOverlay;
use crate::batcher::{self, ProposalBatcher, QueuedProposal};
use crate::clock_skew::{self, ClockSkewDetector};
use crate::in_flight::InFlightEntries;
use crate::state_machine::consistency_check::ConsistencySnapshots;
use crate::state_machine::{PublishedState, StateView};

/// Maximum size of a log entry, in bytes.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Maximum total size of the commands in one entry.
const COMMANDS_BYTES_MAX: usize = ENTRY_BYTES_MAX - 1024;
/// Size limit for batching the commands of several callers. Larger batches save nothing, and the
/// buffers between peers stay as large as the largest entry.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// The batch size limit while the disk is full except for the reserve: space that the WAL keeps for
/// commands that end work or release resources.
const FULL_DISK_BATCH_BYTES_MAX: usize = 16 << 10;
/// How long a clean stop waits for its snapshot.
const FINAL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// Encodes each command separately and splits the commands into groups that each fit in one log
/// entry.
fn split_into_entries(commands: &[Command]) -> Result<Vec<Vec<Vec<u8>>>, ProposalError> {
    let mut entries = Vec::new();
    let mut free_bytes = 0;
    for command in commands.iter().map(encode) {
        let bytes = command.len();
        if bytes > COMMANDS_BYTES_MAX {
            return Err(ProposalError::TooLarge { bytes });
        }

        if bytes > free_bytes || entries.is_empty() {
            entries.push(Vec::new());
            free_bytes = COMMANDS_BYTES_MAX;
        }
        free_bytes -= bytes;
        if let Some(last) = entries.last_mut() {
            last.push(command);
        }
    }
    Ok(entries)
}

/// The reason why a proposal or a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposalError {
    #[error(transparent)]
    Refused(#[from] CommandError),
    #[error(
        "the change is {bytes} bytes, over the limit of {ENTRY_BYTES_MAX}; split it into smaller changes"
    )]
    TooLarge { bytes: usize },
    /// The disk is full. `reserve` is whether the WAL still has some of its reserve left.
    #[error(
        "the disk holding {} is full, so {}; free some disk space to resume (no restart is needed)",
        dir.display(),
        if *reserve { "only changes that end work or release resources are accepted" } else { "the state is read-only" }
    )]
    DiskFull { dir: PathBuf, reserve: bool },
    /// This coordinator's clock is skewed, and would give the state a wrong time.
    #[error(
        "this coordinator's clock is {}, so it rejects changes and another coordinator should become \
         leader; correct its clock",
        clock_skew::describe_skew(*skew_ms)
    )]
    WrongClock { skew_ms: i64 },
    #[error("cannot propose a change now")]
    Propose(#[source] ProposeError),
    #[error("cannot read the latest state now")]
    Read(#[source] ReadError),
    #[error("the coordinator is shutting down")]
    Stopping,
}

/// This coordinator's Raft handle.
pub type ConsensusHandle = RaftHandle<Vec<ApplyResult>>;

/// A handle to the replicated state, for reading views, proposing commands and watching for
/// changes.
#[derive(Clone)]
pub struct ReplicatedState {
    consensus: Arc<ConsensusHandle>,
    published: Arc<PublishedState>,
    /// The queued proposals.
    batcher: Arc<ProposalBatcher>,
    in_flight: Arc<InFlightEntries>,
    /// The only term in which this handle proposes, if it is bound to one.
    term: Option<u64>,
    /// Whether reads use the local view, however stale it is.
    allows_stale_reads: bool,
    /// A run to include in every view, even if it has been archived.
    overlay: Option<Arc<ArchivedRunOverlay>>,
}

impl std::fmt::Debug for ReplicatedState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicatedState").finish_non_exhaustive()
    }
}

impl ReplicatedState {
    pub fn new(consensus: ConsensusHandle, published: Arc<PublishedState>) -> Self {
        Self {
            consensus: Arc::new(consensus),
            published,
            batcher: Arc::default(),
            in_flight: Arc::default(),
            term: None,
            allows_stale_reads: false,
            overlay: None,
        }
    }

    /// Shuts down Raft and releases its directory, even if other handles still exist, as those of
    /// cancelled tasks briefly do.
    pub async fn close(&self) {
        let consensus = Arc::clone(&self.consensus);
        // Shutdown blocks until the Raft threads exit. A panic in one of them has already been
        // reported.
        drop(blocking(move || consensus.shutdown()).await);
    }

    /// Writes a snapshot before a clean stop, so that the next binary replays few entries. A failure is
    /// only logged.
    pub async fn snapshot_before_close(&self) {
        // This binary does not know how to raise the state to such a version.
        if self.local_view().state.version > STATE_VERSION {
            return;
        }
        let consensus = Arc::clone(&self.consensus);
        drop(blocking(move || consensus.snapshot_before_shutdown(FINAL_SNAPSHOT_TIMEOUT)).await);
    }

    /// Returns a handle for stale reads, which succeed even without a leader.
    pub fn with_stale_reads(&self) -> Self {
        Self { allows_stale_reads: true, ..self.clone() }
    }

    /// Returns a handle whose proposals fail unless this peer still leads in `term`, even if it has
    /// been elected again. Another leader may have collected blobs in between.
    pub fn in_term(&self, term: u64) -> Self {
        Self { term: Some(term), ..self.clone() }
    }

    /// Waits until every proposal whose caller has returned or was cancelled has its outcome.
    pub async fn wait_for_proposals(&self) {
        // A cancelled proposal that is still queued is never proposed.
        self.in_flight.wait().await;
    }

    /// Returns a handle whose views include a run that may have been archived.
    pub fn with_overlay(&self, overlay: ArchivedRunOverlay) -> Self {
        Self { overlay: Some(Arc::new(overlay)), ..self.clone() }
    }

    /// Returns an upper bound on the staleness of this peer's view.
    pub fn staleness_ms(&self) -> u64 {
        match self.consensus.status().role {
            RaftRole::Leader => 0,
            RaftRole::Follower | RaftRole::Candidate => {
                self.published.staleness().as_millis() as u64
            }
        }
    }

    /// Returns an upper bound on the time since this peer last had contact with a leader.
    pub fn leaderless_ms(&self) -> u64 {
        self.published.leaderless_duration().as_millis() as u64
    }

    /// Returns the histogram of the time taken to apply entries on this peer.
    pub fn apply_durations(&self) -> Histogram {
        self.published.apply_durations().clone()
    }

    pub fn consensus(&self) -> &Arc<ConsensusHandle> {
        &self.consensus
    }

    /// Returns this peer's newest view, which may lack writes that have already been acknowledged.
    pub fn local_view(&self) -> Arc<StateView> {
        let view = self.published.view();
        self.overlay
            .as_ref()
            .map_or_else(|| Arc::clone(&view), |overlay| overlay.apply_to(Arc::clone(&view)))
    }

    /// Returns a view that includes every write acknowledged before this call. On a
    /// [stale](Self::with_stale_reads) handle, returns the local view instead.
    pub async fn linearizable_view(&self) -> Result<Arc<StateView>, ProposalError> {
        if self.allows_stale_reads {
            return Ok(self.local_view());
        }

        let (sender, receiver) = oneshot::channel();
        self.consensus.read_index(Box::new(move |result| drop(sender.send(result))));
        receiver.await.map_err(|_| ProposalError::Stopping)?.map_err(ProposalError::Read)?;
        Ok(self.local_view())
    }

    /// Returns a receiver of the log index of the newest view.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.published.watch()
    }

    pub fn raft_status(&self) -> RaftStatus {
        self.consensus.status()
    }

    /// Proposes commands in order, in as few entries as possible, and returns one result per
    /// command once the entries are durable, committed and applied. If any single command is too
    /// large, none is proposed.
    pub async fn propose_all(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<ApplyResult>, ProposalError> {
        let mut results = Vec::new();
        let may_use_reserve = commands.iter().all(Command::may_use_wal_reserve);
        // `SetVersion` shares its entry with no other caller, because an older binary would apply the
        // commands after it differently.
        let needs_own_entry =
            commands.iter().any(|command| matches!(command, Command::SetVersion(_)));

        for commands in split_into_entries(&commands)? {
            self.check_accepts_proposals(may_use_reserve)?;
            results.extend(self.propose_batched(commands, needs_own_entry).await?);
        }
        Ok(results)
    }

    /// Checks that this peer accepts proposals now, given whether they may use the disk reserve.
    fn check_accepts_proposals(&self, may_use_reserve: bool) -> Result<(), ProposalError> {
        let status = self.consensus.status();
        // The state's time comes from the leader, so no entry is timestamped before this peer's
        // term has started its clock.
        if status.role != RaftRole::Leader {
            return Err(ProposalError::Propose(ProposeError::NotLeader { hint: status.leader }));
        }

        let clocks = self.skew_detector();
        if let Some(skew_ms) = clocks.own_skew_ms(&status.members.voters, clocks.now()) {
            self.consensus.transfer_leadership();
            return Err(ProposalError::WrongClock { skew_ms });
        }

        // Concurrent proposals may slip past this check. The reserve is large enough for them.
        if status.disk != DiskState::Ready && !may_use_reserve {
            let has_reserve_left = true;
            return Err(self.disk_full_error(has_reserve_left));
        }
        Ok(())
    }

    /// Proposes encoded commands in one entry, batched with those of concurrent callers.
    async fn propose_batched(
        &self,
        commands: Vec<Vec<u8>>,
        needs_own_entry: bool,
    ) -> Result<Vec<ApplyResult>, ProposalError> {
        let (reply, receiver) = oneshot::channel();
        let proposal = QueuedProposal { commands, needs_own_entry, term: self.term, reply };
        let has_in_flight_slot = self.batcher.enqueue(proposal).map_err(ProposalError::Propose)?;
        if has_in_flight_slot {
            self.clone().propose_next_batch();
        }
        receiver
            .await
            .map_err(|_| ProposalError::Stopping)?
            .map_err(|error| self.proposal_error(error))
    }

    /// Proposes the queued commands as one entry, and proposes the next batch when it completes.
    /// The completion callback does that itself, because waking another thread would cost a lone
    /// caller more than its change does.
    fn propose_next_batch(self) {
        // The reserve may have space for each proposal separately but not for all of them together.
        let bytes_max = match self.consensus.status().disk {
            DiskState::Ready => BATCH_BYTES_MAX,
            _ => FULL_DISK_BATCH_BYTES_MAX,
        };
        let in_flight = self.in_flight.begin();
        let proposals = self.batcher.next_batch(bytes_max);
        let Some(term) = proposals.first().map(|proposal| proposal.term) else { return };

        // Use the state's version, not this binary's: older binaries must be able to follow until
        // the operator finalizes the upgrade.
        let min_version = self.local_view().state.version;
        let entry = batcher::encode_entry(min_version, self.next_timestamp(), &proposals);

        let replicated = self.clone();
        let on_complete = move |result: Result<_, ProposeError>| {
            // Fail the whole queue now. Otherwise each entry would be rejected immediately,
            // recursively within the callback of the previous one.
            if let Err(error @ (ProposeError::Busy | ProposeError::Stopped)) = &result {
                replicated.batcher.fail_all(error);
            }
            batcher::send_results(proposals, result);
            drop(in_flight);
            replicated.propose_next_batch();
        };
        self.consensus.propose_in_term(term, entry, Box::new(on_complete));
    }

    fn proposal_error(&self, error: ProposeError) -> ProposalError {
        match error {
            ProposeError::DiskFull => {
                let has_reserve_left = false;
                self.disk_full_error(has_reserve_left)
            }
            error => ProposalError::Propose(error),
        }
    }

    async fn propose_entry(&self, data: Vec<u8>) -> Result<Vec<ApplyResult>, ProposeError> {
        let (sender, receiver) = oneshot::channel();
        self.consensus.propose(data, Box::new(move |result| drop(sender.send(result))));
        receiver.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Proposes a marker entry at which every peer snapshots its state, and returns this peer's
    /// snapshot. The other peers get theirs from [`ConsistencySnapshots::take`].
    pub async fn snapshot_at_marker(&self) -> Result<Option<Arc<StateView>>, ProposalError> {
        // The marker carries no elapsed time, because a binary that does not know markers would not
        // count it.
        let entry = Entry {
            min_version: self.local_view().state.version,
            at: EntryTimestamp::default(),
            commands: Vec::new(),
        };
        self.propose_entry(encode(&entry)).await.map_err(|error| self.proposal_error(error))?;
        Ok(self.consistency_snapshots().take_newest())
    }

    pub fn consistency_snapshots(&self) -> &ConsistencySnapshots {
        &self.published.consistency_snapshots
    }

    /// Injects a fault: the next entry makes this peer's state diverge from the others'.
    #[cfg(debug_assertions)]
    pub fn inject_divergence(&self) {
        self.published.should_diverge.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Returns the tracker of the other peers' clocks.
    pub fn skew_detector(&self) -> &Arc<ClockSkewDetector> {
        &self.published.clocks
    }

    /// Returns how far this peer's clock is ahead of the others', if a majority show it to be
    /// wrong.
    pub fn detected_clock_skew(&self) -> Option<i64> {
        let members = self.consensus.status().members;
        let clocks = self.skew_detector();
        clocks.own_skew_ms(&members.voters, clocks.now())
    }

    fn disk_full_error(&self, has_reserve_left: bool) -> ProposalError {
        ProposalError::DiskFull { dir: self.consensus.dir().to_owned(), reserve: has_reserve_left }
    }

    /// Proposes one command.
    pub async fn propose(&self, command: Command) -> Result<CommandReply, ProposalError> {
        let applied = self.propose_all(vec![command]).await?;
        let Some(applied) = applied.into_iter().next() else { return Err(ProposalError::Stopping) };
        Ok(applied.outcome?)
    }

    /// Returns the current value of the state's elapsed clock: its value at the last entry, plus
    /// the time since then on this leader's clock. Timeouts thus expire even when no entries are
    /// written.
    pub fn elapsed(&self, state: &State) -> DurationMs {
        let last_proposed_at = *self.published.last_proposed_at();
        DurationMs(
            state.clock.elapsed.0.saturating_add(last_proposed_at.elapsed().as_millis() as u64),
        )
    }

    /// Returns [`Self::elapsed`], or the time of the last entry on a
    /// [stale](Self::with_stale_reads) handle, which may not be the leader's.
    pub fn elapsed_for_read(&self, state: &State) -> DurationMs {
        if self.allows_stale_reads { state.clock.elapsed } else { self.elapsed(state) }
    }

    fn next_timestamp(&self) -> EntryTimestamp {
        let wall = wall_ms();
        let mut last_proposed_at = self.published.last_proposed_at();
        let now = Instant::now();
        // Use whole milliseconds, and carry the remainder over to the next entry.
        let delta = now.duration_since(*last_proposed_at).as_millis() as u64;
        *last_proposed_at += std::time::Duration::from_millis(delta);
        EntryTimestamp { wall: TimestampMs(wall), delta: DurationMs(delta) }
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::RevokeToken;

    use super::*;

    fn command(bytes: usize) -> Command {
        Command::RevokeToken(RevokeToken { id: "x".repeat(bytes), principal: "ann".into() })
    }

    #[test]
    fn a37_commands_are_split_in_order_into_entries_within_size_limit() {
        assert!(split_into_entries(&[]).expect("none").is_empty());
        let sizes = [10, 400_000, 500_000, 300_000, 900_000, 20];
        let cut = split_into_entries(&sizes.map(command)).expect("each fits");
        let lengths: Vec<usize> = cut.iter().map(Vec::len).collect();
        assert_eq!(lengths, [3, 1, 2]);
        assert_eq!(cut.concat(), sizes.map(|bytes| encode(&command(bytes))));
        for commands in cut {
            let at = EntryTimestamp { wall: TimestampMs(u64::MAX), delta: DurationMs(u64::MAX) };
            let answer = oneshot::channel().0;
            let caller =
                QueuedProposal { commands, needs_own_entry: false, term: None, reply: answer };
            let entry = batcher::encode_entry(u32::MAX, at, &[caller]);
            assert!(entry.len() <= ENTRY_BYTES_MAX, "{}", entry.len());
        }
        let all = split_into_entries(&[command(1), command(ENTRY_BYTES_MAX)]);
        assert!(matches!(all, Err(ProposalError::TooLarge { .. })), "nothing is proposed");
    }
}
