//! The history file format: JSON lines, appended as events happen.
//!
//! ```text
//! {"format":"runyard-history","version":1}
//! {"call":0,"at_ns":81200,"client":3,"do":{"set_alias":{"alias":"digits@champion","version":4}}}
//! {"call":1,"at_ns":90100,"client":5,"do":{"read_alias":{"alias":"digits@champion"}}}
//! {"end":0,"at_ns":5120300,"answer":{"moved":{"revision":17}}}
//! {"end":1,"at_ns":5130100,"unknown":"deadline exceeded"}
//! ```
//!
//! The first line gives the format and version; readers reject unknown versions. Each further line
//! is the start or end of a call, and `call` or `end` holds the call's number. Times are
//! nanoseconds since recording began, on one monotonic clock. They define the order, so the lines
//! need not be sorted.
//!
//! `do` is a [`Call`] and `answer` is a [`CallResponse`]. Instead of `answer`, a line may have
//! `unknown` or `failed` with a reason; see [`CallOutcome`]. A call with no end line has an unknown
//! outcome. Text after the last newline comes from a killed recorder and is ignored; at worst, one
//! response becomes unknown.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::history::{Call, CallOutcome, CallResponse, History, HistoryEvent};

const FORMAT: &str = "runyard-history";
/// The format version that is written, and the newest that can be read.
const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct HistoryHeader {
    format: String,
    version: u32,
}

/// A line after the header.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum HistoryLine<'a> {
    Begin {
        call: u64,
        at_ns: u64,
        client: u32,
        #[serde(rename = "do")]
        what: std::borrow::Cow<'a, Call>,
    },
    End {
        end: u64,
        at_ns: u64,
        #[serde(flatten)]
        how: EndKind,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EndKind {
    Answer(CallResponse),
    Unknown(String),
    Failed(String),
}

/// An error from reading a history.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot read the history")]
    Io(#[from] io::Error),
    #[error("this is no history: its first line does not say `\"format\":\"{FORMAT}\"`")]
    Format,
    #[error("the history has version {0} of its format, and only {VERSION} is known here")]
    Version(u32),
    #[error("line {line} is no part of a history")]
    Line { line: usize, source: serde_json::Error },
    #[error("line {line}: {what}")]
    Order { line: usize, what: &'static str },
}

/// Returns the header line of a history file.
pub(crate) fn header() -> String {
    format!("{{\"format\":\"{FORMAT}\",\"version\":{VERSION}}}\n")
}

impl History {
    /// Reads a file written by a [`Recorder`](crate::Recorder).
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not a history of a known version.
    pub fn read(path: &Path) -> Result<Self, ReadError> {
        Self::read_from(BufReader::new(fs_err::File::open(path)?))
    }

    /// Reads a history from any buffered reader.
    ///
    /// # Errors
    /// Fails in the same cases as [`read`](Self::read).
    pub fn read_from(mut from: impl BufRead) -> Result<Self, ReadError> {
        let mut text = Vec::new();
        from.read_until(b'\n', &mut text)?;
        let header: HistoryHeader = serde_json::from_slice(&text).map_err(|_| ReadError::Format)?;
        match header {
            HistoryHeader { format, .. } if format != FORMAT => return Err(ReadError::Format),
            HistoryHeader { version: VERSION, .. } => {}
            HistoryHeader { version, .. } => return Err(ReadError::Version(version)),
        }
        let mut events: BTreeMap<u64, HistoryEvent> = BTreeMap::new();
        // Lines from different threads may be out of order, so process the ends after all starts.
        let mut ends = Vec::new();
        for line in 2.. {
            text.clear();
            from.read_until(b'\n', &mut text)?;
            if text.last() != Some(&b'\n') {
                break;
            }
            let parsed = serde_json::from_slice(&text);
            match parsed.map_err(|source| ReadError::Line { line, source })? {
                HistoryLine::Begin { call, at_ns, client, what } => {
                    let end = CallOutcome::Unknown { why: String::new() };
                    let event =
                        HistoryEvent { client, call: what.into_owned(), called_at_ns: at_ns, end };
                    if events.insert(call, event).is_some() {
                        return Err(ReadError::Order { line, what: "that call began before" });
                    }
                }
                HistoryLine::End { end, at_ns, how } => ends.push((line, end, at_ns, how)),
            }
        }
        let mut ended = std::collections::BTreeSet::new();
        for (line, call, at_ns, how) in ends {
            let wrong = |what| Err(ReadError::Order { line, what });
            let Some(event) = events.get_mut(&call) else {
                return wrong("the end of a call that never began");
            };
            if !ended.insert(call) {
                return wrong("that call ended before");
            }
            if at_ns < event.called_at_ns {
                return wrong("the call ended before it began");
            }
            event.end = match how {
                EndKind::Answer(answer) => CallOutcome::Answered { at_ns, answer },
                EndKind::Unknown(why) => CallOutcome::Unknown { why },
                EndKind::Failed(why) => CallOutcome::Failed { why },
            };
        }
        let mut events: Vec<HistoryEvent> = events.into_values().collect();
        events.sort_by_key(|event| event.called_at_ns);
        Ok(Self { events })
    }
}
