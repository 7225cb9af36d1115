//! A user's score and comment, encoded as a label whose key has an empty name.
//!
//! Release 0.3.0 counts such a label as refused. It would treat a new kind of record as corruption,
//! and lose the rest of the segment.

use runyard_types::TimestampMs;
use serde_json::json;

use super::{LabelRecord, LabelTarget};

/// A user's rating of a response.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rating<'a> {
    pub request_id: &'a str,
    pub score: f64,
    pub comment: Option<&'a str>,
}

impl Rating<'_> {
    pub fn to_record(self, received: TimestampMs) -> LabelRecord {
        let mut label = json!({ "score": self.score });
        if let Some(comment) = self.comment {
            label["comment"] = comment.into();
        }

        let target = LabelTarget::Key { field: String::new(), value: self.request_id.to_owned() };
        LabelRecord { target, label, time: None, received }
    }
}

impl LabelRecord {
    /// Returns the rating, if the record is one.
    pub fn rating(&self) -> Option<Rating<'_>> {
        let LabelTarget::Key { field, value } = &self.target else { return None };
        let score = self.label["score"].as_f64().filter(|_| field.is_empty())?;
        Some(Rating { request_id: value, score, comment: self.label["comment"].as_str() })
    }

    /// Returns `false` for a label by another key than the deployment's `capture.key`.
    pub fn fits_key(&self, key: Option<&str>) -> bool {
        match &self.target {
            LabelTarget::Key { field, .. } => {
                key == Some(field.as_str()) || self.rating().is_some()
            }
            LabelTarget::Request { .. } => true,
        }
    }
}
