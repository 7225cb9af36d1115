//! Linearizable reads using ReadIndex. Many reads are batched into one request to the majority.

use std::collections::{BTreeMap, VecDeque};

use raft::{RawNode, ReadState, StateRole};

use super::{has_committed_in_own_term, io::RaftResponse, tail::LogTail};
use crate::error::ReadError;

/// Maximum number of reads waiting for a leader or a majority.
const READS_MAX: usize = 10_000;

/// Ticks after which a waiting read times out.
const READ_TIMEOUT_TICKS: u64 = 60;

/// Reads waiting for a read index.
#[derive(Debug)]
pub(super) struct ReadIndexQueue {
    peer: u64,
    incarnation: u64,
    election_ticks: u64,
    counter: u64,
    now: u64,
    /// Reads not yet covered by a request, as (read ID, arrival tick).
    waiting: VecDeque<(u64, u64)>,
    /// Outstanding requests by counter. A response also confirms all earlier requests.
    asked: BTreeMap<u64, ReadIndexRequest>,
    /// Whether a request has had no response for an election timeout and should be retried. A
    /// message may have been lost, or the link has high latency.
    is_late: bool,
    count: usize,
    term: u64,
}

#[derive(Debug)]
struct ReadIndexRequest {
    reads: Vec<(u64, u64)>,
    at: u64,
}

impl ReadIndexQueue {
    pub(super) fn new(peer: u64, incarnation: u64, election_ticks: usize) -> Self {
        Self {
            peer,
            incarnation,
            election_ticks: election_ticks as u64,
            counter: 0,
            now: 0,
            waiting: VecDeque::new(),
            asked: BTreeMap::new(),
            is_late: false,
            count: 0,
            term: 0,
        }
    }

    pub(super) fn add(&mut self, id: u64, answers: &mut Vec<RaftResponse>) {
        if self.count >= READS_MAX {
            answers.push(RaftResponse::ReadRefused { id, error: ReadError::Busy });
            return;
        }
        self.count += 1;
        self.waiting.push_back((id, self.now));
    }

    /// Sends one ReadIndex request for all waiting reads, if a leader can serve it.
    ///
    /// raft-rs silently drops the request while the leader is new or unknown, so it is held back
    /// until then. It is retried when the term changes or no response arrives. A response to an
    /// earlier attempt still counts, because on a high-latency link it arrives after the retry.
    pub(super) fn ask(&mut self, raw: &mut RawNode<LogTail>) {
        let raft = &raw.raft;
        if raft.term != self.term {
            self.term = raft.term;
            let lost = std::mem::take(&mut self.asked).into_values();
            self.waiting.extend(lost.flat_map(|question| question.reads));
        }
        let heard = has_committed_in_own_term(raw)
            || (raft.state == StateRole::Follower && raft.leader_id != 0);
        if !heard || (self.waiting.is_empty() && !self.is_late) {
            return;
        }
        self.is_late = false;
        self.counter += 1;
        let reads = std::mem::take(&mut self.waiting).into();
        self.asked.insert(self.counter, ReadIndexRequest { reads, at: self.now });
        raw.read_index(self.context(self.counter));
    }

    pub(super) fn complete_confirmed_reads(
        &mut self,
        states: Vec<ReadState>,
        answers: &mut Vec<RaftResponse>,
    ) {
        for state in states {
            let Some(counter) = self.read_context_counter(&state.request_ctx) else { continue };
            let later = self.asked.split_off(&(counter + 1));
            let index = state.index;
            for (id, _) in
                std::mem::replace(&mut self.asked, later).into_values().flat_map(|q| q.reads)
            {
                self.count -= 1;
                answers.push(RaftResponse::ReadAt { id, index });
            }
        }
    }

    pub(super) fn tick(&mut self, answers: &mut Vec<RaftResponse>) {
        self.now += 1;
        let unheard = self.now.saturating_sub(self.election_ticks);
        for question in self.asked.values_mut().filter(|question| question.at < unheard) {
            question.at = self.now;
            self.is_late = true;
        }
        let oldest = self.now.saturating_sub(READ_TIMEOUT_TICKS);
        let mut refused = 0;
        let mut waits = |(id, since): &(u64, u64)| {
            let late = *since < oldest;
            if late {
                refused += 1;
                answers.push(RaftResponse::ReadRefused { id: *id, error: ReadError::Timeout });
            }
            !late
        };
        self.asked.values_mut().for_each(|question| question.reads.retain(&mut waits));
        self.waiting.retain(waits);
        self.count -= refused;
        self.asked.retain(|_, question| !question.reads.is_empty());
        self.is_late &= !self.asked.is_empty();
    }

    /// Builds a request context that is unique across peers and restarts, so that a late response
    /// is never matched to another request.
    fn context(&self, counter: u64) -> Vec<u8> {
        [self.peer, self.incarnation, counter].iter().flat_map(|n| n.to_le_bytes()).collect()
    }

    fn read_context_counter(&self, context: &[u8]) -> Option<u64> {
        let (prefix, counter) = context.split_at_checked(16)?;
        let counter = u64::from_le_bytes(counter.try_into().ok()?);
        (prefix == &self.context(counter)[..16]).then_some(counter)
    }
}
