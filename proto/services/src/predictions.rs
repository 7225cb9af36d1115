//! The stream of `AddPredictions`, which both the CLI and agents send.

use std::sync::Arc;

use crate::v1::{AddPredictionsRequest, AddPredictionsResponse};

/// The messages of one table, which a retry sends again.
#[derive(Debug, Clone)]
pub struct PredictionMessages(Arc<Vec<AddPredictionsRequest>>);

impl PredictionMessages {
    /// Each part has the `columns` and the `rows` of one message after `first`.
    pub fn new(
        first: AddPredictionsRequest,
        parts: impl Iterator<Item = (Vec<String>, String)>,
    ) -> Self {
        let mut messages = vec![first];
        for (columns, rows) in parts {
            messages[0].total += rows.lines().count() as u64;
            messages.push(AddPredictionsRequest { columns, rows, ..Default::default() });
        }
        Self(Arc::new(messages))
    }

    /// Returns an iterator that clones each message in turn.
    pub fn copies(&self) -> impl Iterator<Item = AddPredictionsRequest> + Send + use<> {
        let messages = Arc::clone(&self.0);
        (0..messages.len()).map(move |index| messages[index].clone())
    }
}

impl AddPredictionsResponse {
    /// Says how many earlier rows of the table's time a replacement has left or removed, if any.
    /// `option` is how the sender asks for their removal.
    pub fn describe_remaining(&self, option: &str) -> Option<String> {
        match (self.remaining, self.removed.unwrap_or(0)) {
            (0, 0) => None,
            (0, removed) => Some(format!(
                "removed the earlier rows of this time that the table lacks ({removed}), with their \
                 labels"
            )),
            (remaining, _) => Some(format!(
                "earlier rows of this time that the table lacks remain in {} ({remaining}); if they \
                 are withdrawn, and not from another table of the same day, send it again with {option}",
                self.dataset
            )),
        }
    }

    /// Says how many earlier rows a replacement has left at other times of its dates, if any.
    pub fn describe_uncovered(&self, deployment: &str) -> Option<String> {
        (self.uncovered > 0).then(|| {
            format!(
                "rows of the table's dates from before its first or after its last time remain in {} \
                 ({}); if the table has all that belongs to those dates in UTC, remove them with \
                 `runyard deploy predictions {deployment} FILE --replace --prune --whole-dates`",
                self.dataset, self.uncovered
            )
        })
    }

    /// Returns a warning if rows were sent before with other values.
    pub fn describe_changed(&self) -> Option<String> {
        Some(format!(
            "left out rows that were sent before with other values ({}, first in row {}); {} keeps \
             the earlier values. If they are separate predictions, send them with their own `time` \
             or `request_id`. To correct rows that have a `time`, use `--replace`, or `replace: true` \
             on a stage's output",
            self.changed, self.first_changed_row?, self.dataset
        ))
    }
}
