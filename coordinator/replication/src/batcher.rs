//! Batches the commands of concurrent callers into shared Raft log entries.
//!
//! Each entry costs every peer a WAL record, a message and a state view, however small it is. So
//! proposals that arrive while other entries are in flight wait for the next entry. A lone proposal
//! never waits.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_consensus::ProposeError;
use runyard_state::{ApplyResult, Entry, EntryTimestamp};
use runyard_types::encode;
use tokio::sync::oneshot;

/// Maximum number of entries in flight, so that one can be replicated while another is being
/// fsynced.
const ENTRIES_MAX: usize = 2;
/// Backpressure limits: the number of queued proposals and their total size in bytes.
const WAITING_MAX: usize = 4_096;
const WAITING_BYTES_MAX: usize = 32 << 20;

/// A caller's commands, waiting to be proposed, and the channel for their results.
#[derive(Debug)]
pub(crate) struct QueuedProposal {
    /// The commands, each encoded separately with [`encode`].
    pub(crate) commands: Vec<Vec<u8>>,
    /// Whether the commands need an entry of their own, because a peer must be able to stop right
    /// after them.
    pub(crate) needs_own_entry: bool,
    /// The only Raft term in which the commands may enter the log, if they are bound to one.
    pub(crate) term: Option<u64>,
    pub(crate) reply: oneshot::Sender<Result<Vec<ApplyResult>, ProposeError>>,
}

impl QueuedProposal {
    fn bytes(&self) -> usize {
        self.commands.iter().map(Vec::len).sum()
    }
}

/// The queue of proposals that wait for the next entry.
#[derive(Debug, Default)]
pub(crate) struct ProposalBatcher(Mutex<ProposalQueue>);

#[derive(Debug, Default)]
struct ProposalQueue {
    waiting: VecDeque<QueuedProposal>,
    bytes: usize,
    entries_in_flight: usize,
}

impl ProposalBatcher {
    fn queue(&self) -> MutexGuard<'_, ProposalQueue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enqueues a proposal. Returns `true` if it acquired an in-flight slot; the caller must then
    /// dequeue batches until one is empty. Fails with `Busy` if the queue is full.
    pub(crate) fn enqueue(&self, proposal: QueuedProposal) -> Result<bool, ProposeError> {
        let mut queue = self.queue();
        let bytes = proposal.bytes();
        let is_full = queue.waiting.len() >= WAITING_MAX || queue.bytes + bytes > WAITING_BYTES_MAX;
        if is_full && !queue.waiting.is_empty() {
            return Err(ProposeError::Busy);
        }

        queue.bytes += bytes;
        queue.waiting.push_back(proposal);
        let has_slot = queue.entries_in_flight < ENTRIES_MAX;
        queue.entries_in_flight += usize::from(has_slot);
        Ok(has_slot)
    }

    /// Dequeues the proposals for the next entry, in order and up to `bytes_max` in total, although
    /// a single proposal may be larger. An empty result releases the in-flight slot.
    pub(crate) fn next_batch(&self, bytes_max: usize) -> Vec<QueuedProposal> {
        let mut queue = self.queue();
        let mut batch = Vec::new();
        let mut free_bytes = bytes_max;
        while let Some(proposal) = queue.waiting.pop_front() {
            let bytes = proposal.bytes();
            let needs_new_entry = |last: &QueuedProposal| {
                last.needs_own_entry
                    || proposal.needs_own_entry
                    || last.term != proposal.term
                    || bytes > free_bytes
            };
            if batch.last().is_some_and(needs_new_entry) {
                queue.waiting.push_front(proposal);
                break;
            }

            queue.bytes -= bytes;
            // Drop the proposal if its caller has gone, because the result could not be delivered.
            if !proposal.reply.is_closed() {
                free_bytes = free_bytes.saturating_sub(bytes);
                batch.push(proposal);
            }
        }

        queue.entries_in_flight -= usize::from(batch.is_empty());
        batch
    }

    /// Fails all queued proposals with `error`.
    pub(crate) fn fail_all(&self, error: &ProposeError) {
        let waiting = {
            let mut queue = self.queue();
            queue.bytes = 0;
            std::mem::take(&mut queue.waiting)
        };
        send_results(waiting.into(), Err(error.clone()));
    }
}

/// Encodes one log entry with the commands of all `proposals`. `min_version` is the state version
/// that a peer must support to apply it.
pub(crate) fn encode_entry(
    min_version: u32,
    at: EntryTimestamp,
    proposals: &[QueuedProposal],
) -> Vec<u8> {
    let mut bytes = encode(&Entry { min_version, at, commands: Vec::new() });
    let commands = || proposals.iter().flat_map(|proposal| &proposal.commands);
    // Allocate exactly, because the entry stays in memory until every member has it.
    bytes.reserve_exact(size_of::<u32>() + commands().map(Vec::len).sum::<usize>());

    // The empty command list is the last byte. Replace it with a MessagePack array: its length,
    // then its elements.
    bytes.pop();
    const ARRAY_32_MARKER: u8 = 0xdd;
    bytes.push(ARRAY_32_MARKER);
    bytes.extend((commands().count() as u32).to_be_bytes());
    commands().for_each(|command| bytes.extend(command));
    bytes
}

/// Sends each caller the results of its own commands.
pub(crate) fn send_results(
    proposals: Vec<QueuedProposal>,
    result: Result<Vec<ApplyResult>, ProposeError>,
) {
    match result {
        Ok(applied) => {
            let mut applied = applied.into_iter();
            for proposal in proposals {
                let results = applied.by_ref().take(proposal.commands.len()).collect();
                // The caller may have gone, which is fine.
                let _ = proposal.reply.send(Ok(results));
            }
        }
        Err(error) => {
            for proposal in proposals {
                let _ = proposal.reply.send(Err(error.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, CommandReply, RevokeToken};
    use runyard_types::{DurationMs, TimestampMs, decode};

    use super::*;

    type Answer = oneshot::Receiver<Result<Vec<ApplyResult>, ProposeError>>;

    fn command(id: &str) -> Command {
        Command::RevokeToken(RevokeToken { id: id.into(), principal: "ann".into() })
    }

    fn caller(ids: &[&str]) -> (QueuedProposal, Answer) {
        let (answer, receive) = oneshot::channel();
        let commands = ids.iter().map(|id| encode(&command(id))).collect();
        (QueuedProposal { commands, needs_own_entry: false, term: None, reply: answer }, receive)
    }

    #[test]
    fn concurrent_proposals_are_batched_into_next_entry_in_order() {
        let gather = ProposalBatcher::default();
        let mut answers = Vec::new();
        let add = |answers: &mut Vec<Answer>, ids: &[&str]| {
            let (caller, answer) = caller(ids);
            answers.push(answer);
            gather.enqueue(caller).expect("there is room")
        };
        assert!(add(&mut answers, &["a"]), "nobody waits alone");
        assert_eq!(gather.next_batch(1_000).len(), 1);
        assert!(add(&mut answers, &["b"]));
        assert_eq!(gather.next_batch(1_000).len(), 1);
        assert!(!add(&mut answers, &["c", "d"]));
        assert!(!add(&mut answers, &["gone"]));
        assert!(!add(&mut answers, &["e"]));
        drop(answers.remove(3));

        let next = gather.next_batch(1_000);
        let at = EntryTimestamp { wall: TimestampMs(7), delta: DurationMs(1) };
        let read: Entry = decode("an entry", &encode_entry(3, at, &next)).expect("it is one");
        assert_eq!(
            read,
            Entry { min_version: 3, at, commands: ["c", "d", "e"].map(command).to_vec() }
        );
        let applied = |version| ApplyResult {
            outcome: Ok(CommandReply::Version(version)),
            events: Vec::new(),
        };
        send_results(next, Ok(vec![applied(1), applied(2), applied(3)]));
        let mut answer_of =
            |number: usize| answers[number].try_recv().expect("answered").expect("done");
        assert_eq!((answer_of(2), answer_of(3)), (vec![applied(1), applied(2)], vec![applied(3)]));

        assert!(gather.next_batch(1_000).is_empty());
        assert!(add(&mut answers, &["f"]), "one is done");
    }

    #[test]
    fn proposal_marked_alone_gets_its_own_log_entry() {
        let gather = ProposalBatcher::default();
        let mut answers = Vec::new();
        for is_alone in [false, true, false, false] {
            let (caller, answer) = caller(&["a"]);
            answers.push(answer);
            gather
                .enqueue(QueuedProposal { needs_own_entry: is_alone, ..caller })
                .expect("there is room");
        }
        let lengths = [(); 4].map(|()| gather.next_batch(1_000).len());
        assert_eq!(lengths, [1, 1, 2, 0]);
    }

    #[test]
    fn batch_size_and_proposal_queue_are_bounded() {
        let gather = ProposalBatcher::default();
        let large = "x".repeat(600);
        let mut answers = Vec::new();
        for _ in 0..WAITING_MAX {
            let (caller, answer) = caller(&[&large]);
            answers.push(answer);
            gather.enqueue(caller).expect("there is room");
        }
        assert_eq!(gather.enqueue(caller(&["more"]).0), Err(ProposeError::Busy));
        assert_eq!(gather.next_batch(1_500).len(), 2);
        assert_eq!(gather.next_batch(100).len(), 1, "one by itself goes in any case");
    }
}
