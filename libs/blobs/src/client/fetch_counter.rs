//! The combined progress of all downloads for one workspace.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A reading of a [`FetchCounter`]. No field ever decreases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FetchCounts {
    /// The part of `total_bytes` that was downloaded or found in the cache.
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// Bytes received from the store.
    pub wire_bytes: u64,
    /// Grows with any work, including listing, verifying and creating files.
    pub steps: u64,
}

/// Counts the work of several downloads.
#[derive(Debug, Default)]
pub struct FetchCounter {
    announced_bytes: AtomicU64,
    begun_bytes: AtomicU64,
    done_bytes: AtomicU64,
    wire_bytes: AtomicU64,
    steps: AtomicU64,
}

impl FetchCounter {
    pub fn read(&self) -> FetchCounts {
        let total_bytes = self.announced_bytes.load(Relaxed).max(self.begun_bytes.load(Relaxed));
        FetchCounts {
            // A corrupt file is counted again when it is fetched again.
            done_bytes: self.done_bytes.load(Relaxed).min(total_bytes),
            total_bytes,
            wire_bytes: self.wire_bytes.load(Relaxed),
            steps: self.steps.load(Relaxed),
        }
    }

    /// Adds a download to the total before it begins.
    pub fn announce(&self, bytes: u64) {
        self.announced_bytes.fetch_add(bytes, Relaxed);
    }

    /// Records work that completes no bytes.
    pub fn step(&self) {
        self.steps.fetch_add(1, Relaxed);
    }

    pub(super) fn begin(&self, bytes: u64) {
        self.begun_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Relaxed);
        self.step();
    }

    pub(super) fn receive(&self, bytes: u64) {
        self.wire_bytes.fetch_add(bytes, Relaxed);
    }
}
