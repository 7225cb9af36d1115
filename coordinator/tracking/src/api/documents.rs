//! Named JSON documents, for details that have no place in the replicated state.

use serde_json::Value;

use super::ProjectTracking;
use crate::error::{TrackingError, escape_for_message};
use crate::limits;

impl ProjectTracking {
    /// Atomically replaces the document `name` with the result of `change`, and returns that. `None`
    /// stands for no document. Read documents with [`crate::TrackingSnapshot::document`].
    pub async fn update_document(
        &self,
        name: &str,
        change: impl FnOnce(Option<Value>) -> Result<Option<Value>, TrackingError> + Send + 'static,
    ) -> Result<Option<Value>, TrackingError> {
        limits::check_length("document name", name, limits::LOCATION_CHARS_MAX)?;
        let name = name.to_owned();
        let quota_check = self.check_may_add_data();

        self.commit_without_quota(move |draft| {
            let old_document = draft.data.document(&name);
            let old_bytes =
                old_document.as_ref().map_or(0, |old_document| old_document.to_string().len());
            let new_document = change(old_document)?;
            let text = new_document.as_ref().map(Value::to_string);

            if let Some(text) = &text {
                // The parser limits nesting, and must be able to read the document back.
                if text.len() > limits::DOCUMENT_BYTES_MAX
                    || serde_json::from_str::<Value>(text).is_err()
                {
                    return Err(TrackingError::Invalid(format!(
                        "the details of {} would exceed {} bytes; use fewer or shorter tags",
                        escape_for_message(&name),
                        limits::DOCUMENT_BYTES_MAX
                    )));
                }
                if text.len() > old_bytes {
                    quota_check?;
                    draft.data.check_memory_limit()?;
                }
            }

            draft.data.put_document(name, text);
            Ok(new_document)
        })
        .await
    }
}
