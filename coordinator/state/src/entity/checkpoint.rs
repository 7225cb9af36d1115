//! What attempts leave while they run, for the next one to go on from.

use std::collections::BTreeMap;

use runyard_types::{Digest, DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

/// Checkpoints of a gang of which parts are missing: so far apart its workers may be.
const PARTIAL_MAX: usize = 20;

/// How far an attempt came, where its stage saves checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointProgress {
    /// What it began from; `None`: from the beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<CheckpointRef>,
    /// What it has saved and is kept, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saved: Vec<Checkpoint>,
    /// The newest that was whole, whether it is kept or not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<CheckpointRef>,
    /// How long it had worked since when it ended: that is lost. `None` of one that lives or succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<DurationMs>,
}

impl CheckpointProgress {
    /// Whether newer ones that wait for parts leave no place for another that was complete then.
    pub fn is_crowded(&self, saved_at: TimestampMs) -> bool {
        let waiting = || self.saved.iter().filter(|one| !one.whole);
        let oldest = waiting().map(|one| one.saved_at).min();
        waiting().count() >= PARTIAL_MAX && oldest.is_some_and(|oldest| saved_at <= oldest)
    }

    /// Lets go of the oldest that waits for parts, if there are too many.
    pub(crate) fn make_room(&mut self) {
        let waiting = || self.saved.iter().enumerate().filter(|(_, one)| !one.whole);
        let oldest = waiting().min_by_key(|(_, one)| one.saved_at).map(|(at, _)| at);
        if let Some(at) = oldest.filter(|_| waiting().count() > PARTIAL_MAX) {
            self.saved.remove(at);
        }
    }
}

/// Names a checkpoint of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRef {
    /// The number of the attempt that saved it.
    pub attempt: u32,
    /// Its name below the stage's folder of checkpoints.
    pub step: String,
    /// When it was complete, by the clock of its node. Of a gang, when its last part was.
    pub saved_at: TimestampMs,
}

/// A checkpoint, or the parts of one that have arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub step: String,
    pub saved_at: TimestampMs,
    /// By the rank of the worker that wrote it.
    pub parts: BTreeMap<u32, CheckpointPart>,
    /// It has all the parts that it is to have: it can be gone on from.
    pub whole: bool,
}

/// What a worker wrote of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointPart {
    /// The tree in which it lies by its name.
    pub root: Digest,
    pub bytes: u64,
}
