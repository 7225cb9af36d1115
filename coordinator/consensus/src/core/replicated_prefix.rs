//! Evicts entries from memory once every member has them on disk, because no peer will request
//! them.
//!
//! The leader knows this index and sends it in a heartbeat field that raft-rs leaves empty. If the
//! leader does not send it, as with older versions, a peer keeps the entries between two snapshots.
//! A peer that joins later starts from a snapshot.

use raft::eraftpb::Message;

use super::RaftCore;

impl RaftCore {
    /// Returns the highest index that every member has.
    fn replicated_index(&self) -> u64 {
        if self.is_leader() {
            self.raw_node.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0)
        } else {
            self.replicated_index
        }
    }

    /// Adds the fully replicated index to a leader's heartbeat.
    pub(super) fn attach_replicated_index(&mut self, heartbeat: Message) -> Message {
        self.evict_replicated_entries();
        Message { index: self.replicated_index(), ..heartbeat }
    }

    pub(super) fn handle_heartbeat(&mut self, mut heartbeat: Message) {
        let replicated_index = std::mem::take(&mut heartbeat.index);
        // Sanity check: an index that all members have must be in this peer's log too.
        let is_plausible = heartbeat.term >= self.raw_node.raft.term
            && replicated_index <= self.raw_node.raft.raft_log.last_index();

        self.step_raft(heartbeat);
        if is_plausible && replicated_index > self.replicated_index {
            self.replicated_index = replicated_index;
            self.evict_replicated_entries();
        }
    }

    /// Evicts fully replicated entries from memory. Unapplied entries are kept, because they have
    /// yet to be read.
    pub(super) fn evict_replicated_entries(&mut self) {
        let replicated_index = self.replicated_index().min(self.applied);
        self.raw_node.mut_store().drop_entries_through(replicated_index);
    }
}

#[cfg(test)]
mod tests {
    use raft::Storage as _;

    use super::super::{ApplyItem, CoreConfig, InitialState, RaftInput};
    use super::*;
    use crate::{ids::PeerId, members::Members};

    /// Three peers whose disk writes complete instantly.
    struct TestCluster(Vec<RaftCore>);

    impl TestCluster {
        fn begin() -> Self {
            let core = |id| {
                let initial_state = InitialState {
                    term: 1,
                    vote: 0,
                    commit: 1,
                    applied: 1,
                    applied_term: 1,
                    members: Members::with_only_voters(vec![1, 2, 3]),
                    entries: Vec::new(),
                    snapshot: None,
                };
                RaftCore::new(CoreConfig::new(PeerId(id), 1), initial_state).expect("it starts")
            };
            Self((1..=3).map(core).collect())
        }

        /// Feeds `input` to peer `at` and runs the cluster until it is idle. Messages to and from
        /// the `silent` peer are dropped.
        fn step(&mut self, at: usize, input: RaftInput, silent: Option<usize>) {
            let mut inputs = vec![(at, input)];
            while let Some((at, input)) = inputs.pop() {
                let out = self.0[at].step([input]);
                assert!(out.fetch_snapshot.is_none(), "entries are enough");
                let written = out.writes.last().map(|write| write.number);
                inputs.extend(written.map(|write| (at, RaftInput::Synced { write })));
                let applied = out.apply.last().map(|item| match item {
                    ApplyItem::Entry { index, .. } => *index,
                    ApplyItem::Restore(_) => panic!("there is no snapshot"),
                });
                inputs.extend(applied.map(|index| (at, RaftInput::Applied { index })));
                for envelope in out.messages {
                    let to = envelope.to.0 as usize - 1;
                    if ![Some(at), Some(to)].contains(&silent) {
                        inputs.insert(0, (to, RaftInput::Message(envelope.bytes)));
                    }
                }
            }
        }

        fn tick(&mut self, silent: Option<usize>) {
            for _ in 0..60 {
                (0..self.0.len()).for_each(|at| self.step(at, RaftInput::Tick, silent));
            }
        }

        fn leader(&self) -> usize {
            self.0.iter().position(RaftCore::is_leader).expect("one leads")
        }

        fn propose(&mut self, count: u64, silent: Option<usize>) {
            let leader = self.leader();
            for id in 0..count {
                self.step(leader, RaftInput::Propose { id, data: b"data".to_vec() }, silent);
            }
        }

        /// Returns the number of entries that each peer holds in memory.
        fn kept(&self) -> Vec<u64> {
            let store = |core: &RaftCore| {
                (core.raw_node.store().last_index(), core.raw_node.store().first_index())
            };
            let count = |(last, first)| match (last, first) {
                (Ok(last), Ok(first)) => last + 1 - first,
                errors => panic!("{errors:?}"),
            };
            self.0.iter().map(store).map(count).collect()
        }
    }

    #[test]
    fn entries_stay_in_memory_until_replicated_to_all_peers() {
        let mut group = TestCluster::begin();
        group.tick(None);
        group.propose(100, None);
        group.tick(None);
        assert_eq!(group.kept(), [0, 0, 0]);

        let silent = (group.leader() + 1) % 3;
        group.propose(100, Some(silent));
        group.tick(Some(silent));
        let mut expected_counts = vec![100; 3];
        expected_counts[silent] = 0;
        assert_eq!(group.kept(), expected_counts, "one of them lacks these");

        group.tick(None);
        assert_eq!(group.kept(), [0, 0, 0], "it has got them");
    }
}
