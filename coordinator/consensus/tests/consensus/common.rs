//! Shared test helpers: a state machine that records every entry, and functions to run peers with
//! it.

pub(crate) mod net;
pub(crate) mod wire;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use runyard_consensus::{
    BootstrapConfig, CannotApply, ClusterId, FatalError, LockstepPeer, PeerId, RaftConfig,
    RaftInput, RestoreError, SnapshotSerializer, StartError, StateMachine, StepEffects, init,
    sim::{CrashMode, SimDisk},
};

pub(crate) const GROUP: ClusterId = ClusterId(0x1234_5678_9abc_def0);
pub(crate) const PEER: PeerId = PeerId(7);

/// A state machine that records all entries in order.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Simulates an older version, which rejects entries that start with this byte.
    pub(crate) stranger: Option<u8>,
    pub(crate) entries: Arc<Vec<Vec<u8>>>,
    pub(crate) published: Option<Arc<std::sync::Mutex<Vec<Vec<u8>>>>>,
}

impl StateMachine for Ledger {
    /// The number of entries after applying the command.
    type Reply = usize;

    fn admit(&mut self, _index: u64, data: &[u8]) -> Result<(), CannotApply> {
        match self.stranger {
            Some(stranger) if data.first() == Some(&stranger) => {
                Err(CannotApply("it needs version 2".into()))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, _index: u64, data: &[u8]) -> usize {
        let entries = Arc::make_mut(&mut self.entries);
        entries.push(data.to_vec());
        entries.len()
    }

    fn publish(&mut self, _index: u64) {
        if let Some(published) = &self.published {
            published.lock().expect("no panic").clone_from(&self.entries);
        }
    }

    fn snapshot(&self) -> SnapshotSerializer {
        let entries = self.entries.clone();
        Box::new(move || {
            let mut bytes = Vec::new();
            for entry in entries.iter() {
                bytes.extend_from_slice(&(entry.len() as u32).to_le_bytes());
                bytes.extend_from_slice(entry);
            }
            bytes
        })
    }

    fn restore(&mut self, mut bytes: &[u8]) -> Result<(), RestoreError> {
        let mut entries = Vec::new();
        while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
            let (entry, rest) = rest
                .split_at_checked(u32::from_le_bytes(*length) as usize)
                .ok_or_else(|| RestoreError("cut short".into()))?;
            entries.push(entry.to_vec());
            bytes = rest;
        }
        self.entries = Arc::new(entries);
        Ok(())
    }
}

pub(crate) fn dir() -> PathBuf {
    PathBuf::from("/peer")
}

pub(crate) fn founding(peer: PeerId, voters: &[PeerId]) -> BootstrapConfig {
    BootstrapConfig {
        cluster_id: GROUP,
        peer,
        generation: 1,
        voters: voters.to_vec(),
        segment_bytes: 32 << 10,
    }
}

pub(crate) fn config(dir: &Path, peer: PeerId) -> RaftConfig {
    RaftConfig {
        segment_bytes: 32 << 10,
        snapshot_every_entries: 20,
        max_entry_bytes: 8 << 10,
        ..RaftConfig::new(dir.to_owned(), GROUP, peer)
    }
}

pub(crate) fn found(disk: &SimDisk) -> Result<(), StartError> {
    init(&dir(), disk, &founding(PEER, &[PEER]))
}

pub(crate) fn start_with(
    disk: &SimDisk,
    config: RaftConfig,
) -> Result<LockstepPeer<Ledger>, StartError> {
    let mut peer = LockstepPeer::start(config, Arc::new(disk.clone()), Ledger::default())?;
    peer.step([])?;
    Ok(peer)
}

pub(crate) fn start(disk: &SimDisk) -> Result<LockstepPeer<Ledger>, StartError> {
    start_with(disk, config(&dir(), PEER))
}

/// Returns the test entry for `number`. Entries vary in size and contain their number.
pub(crate) fn entry(number: usize) -> Vec<u8> {
    let mut entry = format!("entry {number} ").into_bytes();
    entry.resize(20 + number * 97 % 1400, b'.');
    entry
}

/// Proposes the numbered entries in one step and returns its effects.
pub(crate) fn propose(
    peer: &mut LockstepPeer<Ledger>,
    numbers: std::ops::Range<usize>,
) -> Result<StepEffects<usize>, FatalError> {
    peer.step(numbers.map(|n| RaftInput::Propose { id: n as u64, data: entry(n) }))
}

/// Asserts that `entries` is a prefix of the test entries, and returns its length.
pub(crate) fn assert_prefix(entries: &[Vec<u8>], what: &str) -> usize {
    for (number, found) in entries.iter().enumerate() {
        let found = String::from_utf8_lossy(found);
        let expected = entry(number);
        assert!(
            found.as_bytes() == expected,
            "{what}: in place of entry {number}: {:.40}",
            found.trim_end_matches('.')
        );
    }
    entries.len()
}

/// Initializes and starts a peer, then proposes `count` entries in batches of 1 to 3. Returns how
/// many were acknowledged, and the error if the disk failed.
pub(crate) fn live(disk: &SimDisk, count: usize) -> (usize, Result<(), StartError>) {
    let mut acked = 0;
    let result = (|| {
        found(disk)?;
        let mut peer = start(disk)?;
        while acked < count {
            let next = (acked + 1 + acked % 3).min(count);
            let effects = propose(&mut peer, acked..next)?;
            assert!(effects.replies.iter().all(|(_, reply)| reply.is_ok()));
            assert_eq!(effects.replies.len(), next - acked);
            acked = next;
        }
        Ok(())
    })();
    (acked, result)
}

/// Restarts a peer after a simulated crash. Checks that acknowledged entries survived, that the
/// last batch is atomic, and that the peer accepts new writes.
pub(crate) fn check_after(
    disk: &SimDisk,
    plan: &CrashMode,
    acked: usize,
    batch: usize,
    what: &str,
) {
    let disk = disk.crash(plan);
    let mut peer = match start(&disk) {
        Ok(peer) => peer,
        Err(StartError::Empty { .. }) if acked == 0 => {
            found(&disk).unwrap_or_else(|error| panic!("{what}: founding again: {error}"));
            start(&disk).unwrap_or_else(|error| panic!("{what}: {error}"))
        }
        Err(error) => panic!("{what}: {error}"),
    };
    let present = assert_prefix(&peer.machine().entries, what);
    assert!(
        present == acked || present == acked + batch,
        "{what}: {present} entries, {acked} acknowledged, the last batch had {batch}"
    );
    let effects = propose(&mut peer, present..present + 1).expect("the disk works again");
    assert_eq!(effects.replies, [(present as u64, Ok(present + 1))], "{what}");
    drop(peer);
    // Everything that this incarnation recovered and built on must now be durable.
    let again = start(&disk.crash(&CrashMode::KeepNothing))
        .unwrap_or_else(|error| panic!("{what}: after a second power cut: {error}"));
    assert_eq!(assert_prefix(&again.machine().entries, what), present + 1, "{what}: again");
}

/// Returns the total number of voluntary context switches of this process's consensus threads.
pub(crate) fn switches() -> u64 {
    let mut sum = 0;
    for task in std::fs::read_dir("/proc/self/task").expect("linux").flatten() {
        let read = |file| std::fs::read_to_string(task.path().join(file)).unwrap_or_default();
        if read("comm").starts_with("raft") {
            let status = read("status");
            let line = status.lines().find(|line| line.starts_with("voluntary_ctxt_switches"));
            let count = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
            sum += count.expect("the kernel counts");
        }
    }
    sum
}

/// A SplitMix64 generator, which produces the same numbers on all platforms.
pub(crate) struct Numbers(pub(crate) u64);

impl Numbers {
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % limit
    }
}
