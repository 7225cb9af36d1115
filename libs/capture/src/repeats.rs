//! Recognizes the predictions that an earlier table has added. The first copy of each stays.
//!
//! A file of rows from tables has an index of their fingerprints, which expires with it. It keeps
//! those of replaced rows.

use std::collections::HashSet;

use foldhash::fast::RandomState;
use runyard_types::TimestampMs;

use crate::file_name::file_span;
use crate::id_index::index_name;
use crate::record::{RequestRecord, RowFingerprint};

/// Takes the place of a column in the index's name.
const INDEX: &str = "\0fingerprints";

/// How a prediction repeats an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    Identical,
    /// It has other features or another answer.
    Changed,
}

/// Finds the repeats among some expected predictions, in memory that does not grow with the dataset.
#[derive(Debug, Default)]
pub struct RepeatFilter {
    /// The expected hashes and identities that no row has had yet.
    unseen: HashSet<u64, RandomState>,
    /// The earliest time that a copy can have.
    since_ms: Option<u64>,
}

impl RepeatFilter {
    /// Announces a record, before any index is added.
    pub fn announce(&mut self, request: &RequestRecord) {
        if let Some(fingerprint) = request.fingerprint {
            self.announce_row(fingerprint, request.time);
        }
    }

    /// Makes room for announcing this many records.
    pub fn reserve(&mut self, records: usize) {
        self.unseen.reserve(2 * records);
    }

    /// Like [`Self::announce`], for a record with this fingerprint and time.
    pub fn announce_row(&mut self, fingerprint: RowFingerprint, time: TimestampMs) {
        self.unseen.extend([fingerprint.hash, fingerprint.identity]);
        let time_ms = if fingerprint.has_time { time.0 } else { 0 };
        self.since_ms = Some(self.since_ms.unwrap_or(time_ms).min(time_ms));
    }

    /// Returns the path of the index of the file `name`, if that file can have a copy.
    pub fn index_of(&self, name: &str) -> Option<String> {
        (file_span(name)?.last_ms >= self.since_ms?).then(|| index_name(name, INDEX))
    }

    pub fn add_index(&mut self, index: &[u8]) {
        for known in index.as_chunks().0 {
            self.unseen.remove(&u64::from_be_bytes(*known));
        }
    }

    /// Returns `None` if an announced prediction is new. Later copies then repeat it.
    pub fn check(&mut self, fingerprint: RowFingerprint) -> Option<Repeat> {
        if !self.unseen.contains(&fingerprint.hash) {
            return Some(Repeat::Identical);
        }
        if !self.unseen.remove(&fingerprint.identity) {
            return Some(Repeat::Changed);
        }
        self.unseen.remove(&fingerprint.hash);
        None
    }
}

/// Returns the path and the content of the index of the file `name`, if its `requests` need one.
pub fn fingerprint_index(name: &str, requests: &[RequestRecord]) -> Option<(String, Vec<u8>)> {
    let fingerprints = requests.iter().filter_map(|request| request.fingerprint);
    let hashes = fingerprints.flat_map(|it| [it.hash, it.identity]);
    let index = Vec::from_iter(hashes.flat_map(u64::to_be_bytes));
    (!index.is_empty()).then(|| (index_name(name, INDEX), index))
}
