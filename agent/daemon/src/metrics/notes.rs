//! Warnings about points that could not be merged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A kind of fault. Only its first occurrence is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum MergeFault {
    Corrupt,
    Unreadable,
    Truncated,
    TooManyFiles,
    TooManyNames,
    InvalidName,
    /// Event files in several directories have different values for the same tag and step.
    SharedTag,
    Unwritable,
    TooManyParams,
    OmittedParams,
    /// After a resume, a new directory may be the interrupted fold or the next one.
    AmbiguousFold,
}

/// One message for each kind of fault that has occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MergeWarnings(BTreeMap<MergeFault, String>);

impl MergeWarnings {
    pub(super) fn add(&mut self, fault: MergeFault, message: impl FnOnce() -> String) {
        self.0.entry(fault).or_insert_with(message);
    }

    /// Returns the messages. A stage that was killed cannot be expected to complete its files.
    pub(super) fn messages(&self, was_killed: bool) -> impl Iterator<Item = &str> {
        let is_reported = move |fault: &MergeFault| !was_killed || *fault != MergeFault::Truncated;
        self.0.iter().filter(move |(fault, _)| is_reported(fault)).map(|(_, text)| text.as_str())
    }
}

/// Returns a stage's file or metric name in a form that is safe and short enough for a message.
pub(super) fn escape_for_message(name: &str) -> String {
    let escaped: String = name.chars().take(161).flat_map(char::escape_debug).collect();
    runyard_text::shorten(&escaped, 160)
}
