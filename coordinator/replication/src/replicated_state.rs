//! Proposing commands and reading what was acknowledged.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use runyard_consensus::{DiskState, ProposeError, RaftHandle, RaftRole, RaftStatus, ReadError};
use runyard_state::{
    ApplyResult, Command, CommandError, CommandReply, Entry, EntryTimestamp, State,
};
use runyard_support::wall_ms;
use runyard_telemetry::Histogram;
use runyard_types::{DurationMs, TimestampMs, encode};
use tokio::sync::{oneshot, watch};

use crate::archive_overlay::ArchivedRunOverlay;
use crate::batcher::{self, ProposalBatcher, QueuedProposal};
use crate::clock_skew::{self, ClockSkewDetector};
use crate::disk_reserve;
use crate::state_machine::consistency_check::ConsistencySnapshots;
use crate::state_machine::{PublishedState, StateView};

/// The largest entry, in bytes.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// What of an entry its commands may take.
const COMMANDS_BYTES_MAX: usize = ENTRY_BYTES_MAX - 1024;
/// What the commands of several callers may take together: more saves nothing, and the buffers between peers stay as large as
/// the longest entry was.
const GATHERED_BYTES_MAX: usize = 128 << 10;
/// The same while the disk has no room but the reserve.
const SCARCE_BYTES_MAX: usize = 16 << 10;

/// Cuts commands into entries that the log takes; each is encoded by itself.
fn entries(commands: &[Command]) -> Result<Vec<Vec<Vec<u8>>>, ProposalError> {
    let (mut entries, mut left) = (Vec::new(), 0);
    for command in commands.iter().map(encode) {
        let bytes = command.len();
        if bytes > COMMANDS_BYTES_MAX {
            return Err(ProposalError::TooLarge { bytes });
        }
        if bytes > left || entries.is_empty() {
            entries.push(Vec::new());
            left = COMMANDS_BYTES_MAX;
        }
        left -= bytes;
        if let Some(last) = entries.last_mut() {
            last.push(command);
        }
    }
    Ok(entries)
}

/// Why a command was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum ProposalError {
    #[error(transparent)]
    Refused(#[from] CommandError),
    #[error("the change takes {bytes} bytes, over the limit of {ENTRY_BYTES_MAX}; split it up")]
    TooLarge { bytes: usize },
    /// The log is in its reserve, or has used it up.
    #[error(
        "the disk of {} is full: until there is room, {}; free some there, and it goes on without a restart",
        dir.display(),
        if *reserve { "nothing new is taken, only what ends work or gives back what it holds" } else { "nothing can be changed, only read" }
    )]
    NoRoom { dir: PathBuf, reserve: bool },
    /// The state would get a wrong time from it.
    #[error(
        "the clock of this coordinator is {}, so it changes nothing, and another one is to lead; set its clock right",
        clock_skew::describe_skew(*off_ms)
    )]
    WrongClock { off_ms: i64 },
    #[error("cannot propose a change now")]
    Propose(#[source] ProposeError),
    #[error("cannot read the latest state now")]
    Read(#[source] ReadError),
    #[error("the coordinator is stopping")]
    Stopping,
}

/// The consensus of this coordinator.
pub type ConsensusHandle = RaftHandle<Vec<ApplyResult>>;

/// The replicated state: views, proposals, watches.
#[derive(Clone)]
pub struct ReplicatedState {
    consensus: Arc<ConsensusHandle>,
    published: Arc<PublishedState>,
    /// Who waits to propose.
    gather: Arc<ProposalBatcher>,
    /// Whether reads are answered from here, however old that is.
    is_stale: bool,
    /// A run that its views have, though the state may have let it go.
    past: Option<Arc<ArchivedRunOverlay>>,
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
            gather: Arc::default(),
            is_stale: false,
            past: None,
        }
    }

    /// Stops consensus, whoever still holds on to it, as tasks that were cut off do for a moment. Its directory is free then.
    pub async fn close(&self) {
        let consensus = Arc::clone(&self.consensus);
        // It waits for its threads. A panic in one of them was reported.
        drop(tokio::task::spawn_blocking(move || consensus.shutdown()).await);
    }

    /// The same for those who want an answer though nobody leads.
    pub fn stale(&self) -> Self {
        Self { is_stale: true, ..self.clone() }
    }

    /// The same with a run in its views that the state may have let go.
    pub fn with(&self, past: ArchivedRunOverlay) -> Self {
        Self { past: Some(Arc::new(past)), ..self.clone() }
    }

    /// What this peer says is at most so old.
    pub fn age_ms(&self) -> u64 {
        match self.consensus.status().role {
            RaftRole::Leader => 0,
            RaftRole::Follower | RaftRole::Candidate => self.published.age().as_millis() as u64,
        }
    }

    /// How long this peer may not have heard a leader.
    pub fn leaderless_ms(&self) -> u64 {
        self.published.unled().as_millis() as u64
    }

    /// How long entries took to be applied here.
    pub fn took(&self) -> Histogram {
        self.published.took().clone()
    }

    pub fn consensus(&self) -> &Arc<ConsensusHandle> {
        &self.consensus
    }

    /// The newest view of this peer; it may lag behind what others were told.
    pub fn local_view(&self) -> Arc<StateView> {
        let view = self.published.view();
        self.past.as_ref().map_or_else(|| Arc::clone(&view), |past| past.on(Arc::clone(&view)))
    }

    /// A view that has every write acknowledged before this call, unless a [stale](Self::stale) one was wanted.
    pub async fn linearizable_view(&self) -> Result<Arc<StateView>, ProposalError> {
        if self.is_stale {
            return Ok(self.local_view());
        }
        let (send, receive) = oneshot::channel();
        self.consensus.read_index(Box::new(move |result| drop(send.send(result))));
        receive.await.map_err(|_| ProposalError::Stopping)?.map_err(ProposalError::Read)?;
        Ok(self.local_view())
    }

    pub fn watch(&self) -> watch::Receiver<u64> {
        self.published.watch()
    }

    pub fn status(&self) -> RaftStatus {
        self.consensus.status()
    }

    /// Proposes commands in order, in as few entries as take them; each is answered by itself. The answers
    /// come after the entries are durable, committed and applied. With a command that is too large by itself,
    /// none is proposed.
    pub async fn propose_all(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<ApplyResult>, ProposalError> {
        let mut answers = Vec::new();
        let ends_only = commands.iter().all(disk_reserve::may_use);
        // Of what follows it, an older program would make something else.
        let is_alone = commands.iter().any(|command| matches!(command, Command::SetVersion(_)));
        for commands in entries(&commands)? {
            self.may_propose(ends_only)?;
            answers.extend(self.propose_with_others(commands, is_alone).await?);
        }
        Ok(answers)
    }

    /// Whether this peer takes changes now, or at least such as only end something.
    fn may_propose(&self, ends_only: bool) -> Result<(), ProposalError> {
        let status = self.consensus.status();
        // Time is the leader's: nothing is stamped before it has begun to count.
        if status.role != RaftRole::Leader {
            return Err(ProposalError::Propose(ProposeError::NotLeader { hint: status.leader }));
        }
        let clocks = self.clocks();
        if let Some(off_ms) = clocks.wrong(&status.members.voters, clocks.now()) {
            self.consensus.hand_over();
            return Err(ProposalError::WrongClock { off_ms });
        }
        // What is proposed at the same moment may still go in: the reserve has room for that.
        if status.disk != DiskState::Ready && !ends_only {
            return Err(self.no_room(true));
        }
        Ok(())
    }

    /// Proposes encoded commands in one entry, with those of others who come at the same time.
    async fn propose_with_others(
        &self,
        commands: Vec<Vec<u8>>,
        is_alone: bool,
    ) -> Result<Vec<ApplyResult>, ProposalError> {
        let (answer, receive) = oneshot::channel();
        let caller = QueuedProposal { commands, is_alone, answer };
        if self.gather.add(caller).map_err(ProposalError::Propose)? {
            self.clone().propose_gathered();
        }
        receive.await.map_err(|_| ProposalError::Stopping)?.map_err(|error| self.denied(error))
    }

    /// Proposes what waits in one entry, and once that is answered, what came meanwhile. Whoever answers goes on with it:
    /// each further thread that had to wake up would cost a lone caller more than his change.
    fn propose_gathered(self) {
        // In the reserve there may be room for each by itself, and none for all.
        let bytes_max = match self.consensus.status().disk {
            DiskState::Ready => GATHERED_BYTES_MAX,
            _ => SCARCE_BYTES_MAX,
        };
        let callers = self.gather.next(bytes_max);
        if callers.is_empty() {
            return;
        }
        // Not what this program knows: until the operators say so, an older one has to follow.
        let min_version = self.local_view().state.version;
        let entry = batcher::entry(min_version, self.stamp(), &callers);
        let replicated = self.clone();
        let done = move |done: Result<_, ProposeError>| {
            // The rest would be refused at once, each entry within the answer to the one before.
            if let Err(error @ (ProposeError::Busy | ProposeError::Stopped)) = &done {
                replicated.gather.refuse(error);
            }
            batcher::answer(callers, done);
            replicated.propose_gathered();
        };
        self.consensus.propose(entry, Box::new(done));
    }

    fn denied(&self, error: ProposeError) -> ProposalError {
        match error {
            ProposeError::DiskFull => self.no_room(false),
            error => ProposalError::Propose(error),
        }
    }

    async fn put(&self, data: Vec<u8>) -> Result<Vec<ApplyResult>, ProposeError> {
        let (send, receive) = oneshot::channel();
        self.consensus.propose(data, Box::new(move |result| drop(send.send(result))));
        receive.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Has all peers copy their state at one entry, and takes this one's. [`ConsistencySnapshots::take`] gives the others theirs.
    pub async fn snapshot_at_marker(&self) -> Result<Option<Arc<StateView>>, ProposalError> {
        // No time passes with it: a program that does not know it would not count that.
        let entry = Entry {
            min_version: self.local_view().state.version,
            at: EntryTimestamp::default(),
            commands: Vec::new(),
        };
        self.put(encode(&entry)).await.map_err(|error| self.denied(error))?;
        Ok(self.marked_snapshots().take_newest())
    }

    pub fn marked_snapshots(&self) -> &ConsistencySnapshots {
        &self.published.marks
    }

    /// The next entry makes another state here than elsewhere.
    #[cfg(feature = "fault-injection")]
    pub fn go_wrong(&self) {
        self.published.goes_wrong.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// What is heard of the other peers' clocks.
    pub fn clocks(&self) -> &Arc<ClockSkewDetector> {
        &self.published.clocks
    }

    /// How far this peer's clock is ahead of the others', if most of them say that it is wrong.
    pub fn wrong_clock(&self) -> Option<i64> {
        let (members, clocks) = (self.consensus.status().members, self.clocks());
        clocks.wrong(&members.voters, clocks.now())
    }

    fn no_room(&self, reserve: bool) -> ProposalError {
        ProposalError::NoRoom { dir: self.consensus.dir().to_owned(), reserve }
    }

    /// Proposes one command.
    pub async fn propose(&self, command: Command) -> Result<CommandReply, ProposalError> {
        let applied = self.propose_all(vec![command]).await?;
        let Some(applied) = applied.into_iter().next() else { return Err(ProposalError::Stopping) };
        Ok(applied.outcome?)
    }

    /// The state's elapsed clock at this moment: it moves with entries, and on this leader's own clock since
    /// the last one, so that what is due is seen though nothing happens.
    pub fn elapsed(&self, state: &State) -> DurationMs {
        let last = *self.published.proposed();
        DurationMs(state.clock.elapsed.0.saturating_add(last.elapsed().as_millis() as u64))
    }

    fn stamp(&self) -> EntryTimestamp {
        let wall = wall_ms();
        let mut last = self.published.proposed();
        let now = Instant::now();
        // Whole milliseconds only; what is cut off counts for the next entry.
        let delta = now.duration_since(*last).as_millis() as u64;
        *last += std::time::Duration::from_millis(delta);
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
    fn a37_commands_are_cut_into_entries_that_the_log_takes_and_keep_their_order() {
        assert!(entries(&[]).expect("none").is_empty());
        let sizes = [10, 400_000, 500_000, 300_000, 900_000, 20];
        let cut = entries(&sizes.map(command)).expect("each fits");
        let lengths: Vec<usize> = cut.iter().map(Vec::len).collect();
        assert_eq!(lengths, [3, 1, 2]);
        assert_eq!(cut.concat(), sizes.map(|bytes| encode(&command(bytes))));
        for commands in cut {
            let at = EntryTimestamp { wall: TimestampMs(u64::MAX), delta: DurationMs(u64::MAX) };
            let caller = QueuedProposal { commands, is_alone: false, answer: oneshot::channel().0 };
            let entry = batcher::entry(u32::MAX, at, &[caller]);
            assert!(entry.len() <= ENTRY_BYTES_MAX, "{}", entry.len());
        }
        let all = entries(&[command(1), command(ENTRY_BYTES_MAX)]);
        assert!(matches!(all, Err(ProposalError::TooLarge { .. })), "nothing is proposed");
    }
}
