//! A job and its outcome. They travel as JSON between releases, so a new field needs a default.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use runyard_blobs::Chunk;
use runyard_blobs::chunk::split_into_chunks;
use runyard_capture::{JoinReport, Label, Labels};
use runyard_proto::v1::RowLabel;
use runyard_types::{CaptureSettings, Digest, TimestampMs};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::stored_files::{ChunkStore, capture_status, internal};

/// The inputs for building a version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CaptureJob {
    /// Its `drop` has all fields that new rows must not have.
    pub settings: CaptureSettings,
    pub now: TimestampMs,
    pub expired_before: TimestampMs,
    pub base: Option<StoredRows>,
    pub segments: Vec<Segment>,
    /// Whether their rows replace earlier ones. An agent of release 0.4.0 would ignore this.
    #[serde(default)]
    pub replaces: bool,
    /// The blob of an earlier job's [`WaitingFeedback`].
    pub waiting_labels: Option<Digest>,
    pub table: Option<StoredLabels>,
    /// Whether requests that cannot be written are skipped, so that later ones become rows.
    pub gives_up: bool,
}

/// The tree of a version.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StoredRows {
    pub root: Digest,
    pub rows: u64,
    pub labelled: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Segment {
    /// `None` if the leader has given up reading it.
    pub blob: Option<Digest>,
    pub records: u64,
}

/// A user's table of labels, which may be too large for a message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredLabels {
    pub(crate) key: Option<String>,
    chunks: Vec<Digest>,
    /// Whether the keys or rows that it names lose their other labels. An agent of release 0.5.0 would
    /// ignore this.
    #[serde(default)]
    pub replaces: bool,
}

impl StoredLabels {
    /// Returns the table, and the chunks that the caller must store. `key` is the field whose values
    /// the labels name, or `None` if they name requests.
    pub fn encode(key: Option<String>, labels: &[RowLabel]) -> (Self, Vec<Chunk>) {
        let bytes = labels.iter().flat_map(RowLabel::encode_length_delimited_to_vec);
        let chunks = split_into_chunks(bytes.collect());
        (
            Self { key, chunks: chunks.iter().map(|chunk| chunk.id).collect(), replaces: false },
            chunks,
        )
    }

    pub(crate) fn read(&self, store: &dyn ChunkStore) -> Result<Labels, Status> {
        let mut bytes = Bytes::from(store.get(&self.chunks)?.concat());
        let key = self.key.as_deref();
        let mut labels =
            if self.replaces { Labels::of_replacing_table(key) } else { Labels::of_table(key) };
        while !bytes.is_empty() {
            let RowLabel { id, label_json, row, time_ms } =
                RowLabel::decode_length_delimited(&mut bytes).map_err(internal)?;
            labels
                .add(Label { id: &id, row, time_ms, json: &label_json })
                .map_err(capture_status)?;
        }
        Ok(labels)
    }
}

/// What a job has stored and found.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobOutcome {
    /// `None` if no row or label has changed.
    pub version: Option<StoredRows>,
    pub new_rows: u64,
    /// The labels that were set or corrected.
    pub new_labels: u64,
    pub waiting_labels: Option<WaitingFeedback>,
    pub skipped: BTreeMap<String, u64>,
    /// The outcome of the join with the table, if there is one.
    pub report: Option<JoinReport>,
    /// A `key` that no row has, and the warning about it.
    pub missing_key: Option<(String, String)>,
    pub feedback_warning: Option<String>,
    /// When a gateway got the newest feedback label that found a row.
    #[serde(default)]
    pub newest_feedback: Option<TimestampMs>,
}

/// The feedback labels whose rows may still arrive.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct WaitingFeedback {
    pub blob: Digest,
    /// When the last of them stops waiting.
    pub until: TimestampMs,
    /// When a gateway got the newest of them.
    pub newest: TimestampMs,
    /// How many of them have found no row.
    pub unmatched: u64,
}
