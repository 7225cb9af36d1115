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
    /// Number of times that this peer has started.
    incarnation: u64,
    election_ticks: u64,
    /// Sequence number of the last request.
    sequence: u64,
    /// Ticks since startup.
    now: u64,
    /// Reads not yet covered by a request, as (read ID, arrival tick).
    waiting: VecDeque<(u64, u64)>,
    /// Outstanding requests by sequence number. A response also confirms all earlier requests.
    in_flight: BTreeMap<u64, ReadIndexRequest>,
    /// Whether a request has had no response for an election timeout and should be retried. A
    /// message may have been lost, or the link has high latency.
    needs_retry: bool,
    read_count: usize,
    term: u64,
}

#[derive(Debug)]
struct ReadIndexRequest {
    /// The reads that it covers, as (read ID, arrival tick).
    reads: Vec<(u64, u64)>,
    sent_at: u64,
}

impl ReadIndexQueue {
    pub(super) fn new(peer: u64, incarnation: u64, election_ticks: usize) -> Self {
        Self {
            peer,
            incarnation,
            election_ticks: election_ticks as u64,
            sequence: 0,
            now: 0,
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            needs_retry: false,
            read_count: 0,
            term: 0,
        }
    }

    pub(super) fn add(&mut self, id: u64, responses: &mut Vec<RaftResponse>) {
        if self.read_count >= READS_MAX {
            responses.push(RaftResponse::ReadRefused { id, error: ReadError::Busy });
            return;
        }
        self.read_count += 1;
        self.waiting.push_back((id, self.now));
    }

    /// Sends one ReadIndex request for all waiting reads, if a leader can serve it.
    ///
    /// raft-rs silently drops the request while the leader is new or unknown, so it is held back
    /// until then. It is retried when the term changes or no response arrives. A response to an
    /// earlier attempt still counts, because on a high-latency link it arrives after the retry.
    pub(super) fn send_request(&mut self, raw: &mut RawNode<LogTail>) {
        let raft = &raw.raft;
        if raft.term != self.term {
            self.term = raft.term;
            let stale_requests = std::mem::take(&mut self.in_flight).into_values();
            self.waiting.extend(stale_requests.flat_map(|request| request.reads));
        }

        // In raft-rs, a `leader_id` of 0 means that no leader is known.
        let has_ready_leader = has_committed_in_own_term(raw)
            || (raft.state == StateRole::Follower && raft.leader_id != 0);
        if !has_ready_leader || (self.waiting.is_empty() && !self.needs_retry) {
            return;
        }

        self.needs_retry = false;
        self.sequence += 1;
        let reads = std::mem::take(&mut self.waiting).into();
        self.in_flight.insert(self.sequence, ReadIndexRequest { reads, sent_at: self.now });
        raw.read_index(self.context(self.sequence));
    }

    pub(super) fn complete_confirmed_reads(
        &mut self,
        states: Vec<ReadState>,
        responses: &mut Vec<RaftResponse>,
    ) {
        for state in states {
            let Some(sequence) = self.parse_context_sequence(&state.request_ctx) else { continue };
            let unconfirmed = self.in_flight.split_off(&(sequence + 1));
            let confirmed = std::mem::replace(&mut self.in_flight, unconfirmed);

            let index = state.index;
            for (id, _) in confirmed.into_values().flat_map(|request| request.reads) {
                self.read_count -= 1;
                responses.push(RaftResponse::ReadAt { id, index });
            }
        }
    }

    pub(super) fn tick(&mut self, responses: &mut Vec<RaftResponse>) {
        self.now += 1;
        let retry_cutoff = self.now.saturating_sub(self.election_ticks);
        for request in self.in_flight.values_mut().filter(|request| request.sent_at < retry_cutoff)
        {
            request.sent_at = self.now;
            self.needs_retry = true;
        }

        let timeout_cutoff = self.now.saturating_sub(READ_TIMEOUT_TICKS);
        let mut expired_count = 0;
        let mut keep_or_expire = |(id, arrived_at): &(u64, u64)| {
            let is_expired = *arrived_at < timeout_cutoff;
            if is_expired {
                expired_count += 1;
                responses.push(RaftResponse::ReadRefused { id: *id, error: ReadError::Timeout });
            }
            !is_expired
        };
        self.in_flight.values_mut().for_each(|request| request.reads.retain(&mut keep_or_expire));
        self.waiting.retain(keep_or_expire);

        self.read_count -= expired_count;
        self.in_flight.retain(|_, request| !request.reads.is_empty());
        self.needs_retry &= !self.in_flight.is_empty();
    }

    /// Builds a request context that is unique across peers and restarts, so that a late response
    /// is never matched to another request.
    fn context(&self, sequence: u64) -> Vec<u8> {
        [self.peer, self.incarnation, sequence].iter().flat_map(|n| n.to_le_bytes()).collect()
    }

    fn parse_context_sequence(&self, context: &[u8]) -> Option<u64> {
        let (prefix, sequence) = context.split_at_checked(16)?;
        let sequence = u64::from_le_bytes(sequence.try_into().ok()?);
        (prefix == &self.context(sequence)[..16]).then_some(sequence)
    }
}
