//! Learns which files make up one save, for files outside step directories. A save ends where the
//! stage writes one of its files again.
//!
//! A *step directory* holds the save of one training step, such as `checkpoint-500`.

use std::collections::{BTreeSet, VecDeque};

use super::manifest::SavePattern;

/// Number of recent intervals between saves that are remembered.
const INTERVALS_MAX: usize = 5;

/// One completed write of a file.
#[derive(Debug, Clone)]
pub(super) struct FileWrite {
    /// The file's path with `#` for its step numbers, which is the same in successive saves.
    pub(super) shape: String,
    pub(super) size: u64,
    pub(super) at_ms: u64,
    /// Whether the file holds training state, as opposed to accompanying it.
    pub(super) is_state: bool,
}

/// The writes of the current save, and the pattern of the previous one.
#[derive(Debug, Default)]
pub(super) struct SaveCycle {
    current: Vec<FileWrite>,
    previous: SavePattern,
    /// Shapes that are rewritten between saves, such as a progress file.
    independent: BTreeSet<String>,
    intervals_ms: VecDeque<u64>,
}

impl SaveCycle {
    /// Starts with the pattern of an earlier attempt's last save.
    pub(super) fn with_previous(previous: SavePattern) -> Self {
        Self { previous, ..Self::default() }
    }

    /// Records a write. Returns whether it begins another save.
    pub(super) fn record(&mut self, write: FileWrite) -> bool {
        if !write.is_state && self.independent.contains(&write.shape) {
            return false;
        }

        let Some(index) = self.current.iter().position(|earlier| earlier.shape == write.shape)
        else {
            // If scans missed a write, the first file of a save can follow the rest of the last.
            let is_first = self.previous.first().is_some_and(|(shape, _)| *shape == write.shape);
            let gap_ms =
                self.current.last().map_or(0, |last| write.at_ms.saturating_sub(last.at_ms));
            if is_first && self.intervals_ms.iter().min().is_some_and(|ms| gap_ms > ms / 2) {
                self.current.clear();
            }
            self.current.push(write);
            return false;
        };

        // The file was written again with no training state in between, so it is part of no save.
        if !self.current[index..].iter().any(|earlier| earlier.is_state) {
            self.current.remove(index);
            self.previous.retain(|(shape, _)| *shape != write.shape);
            self.independent.insert(write.shape);
            return false;
        }

        self.intervals_ms.push_front(write.at_ms.saturating_sub(self.current[index].at_ms));
        self.intervals_ms.truncate(INTERVALS_MAX);
        self.previous = self.current_pattern();
        self.current = vec![write];
        true
    }

    /// Returns what the current save has written so far.
    pub(super) fn current_pattern(&self) -> SavePattern {
        self.current.iter().map(|write| (write.shape.clone(), write.size)).collect()
    }

    /// Returns what the previous save wrote; empty if there was none.
    pub(super) fn previous_pattern(&self) -> &SavePattern {
        &self.previous
    }

    /// Returns the shortest recent time between two saves. Before the second save, returns the time
    /// since the first, which is a lower bound.
    pub(super) fn interval_ms(&self, now_ms: u64) -> u64 {
        let since_last_write =
            || self.current.last().map_or(0, |last| now_ms.saturating_sub(last.at_ms));
        self.intervals_ms.iter().min().copied().unwrap_or_else(since_last_write)
    }
}
