//! Decides when a row's label is known, for live quality and selections alike.

use runyard_tables::{Json, quote_cell};
use runyard_types::LabelSettings;

use crate::columns::LABEL;
use crate::error::{CaptureError, Result};
use crate::schema::Schema;
use crate::value::{ColumnType, Value};

/// A capture's `labels:`, applied to one version of its dataset. The default is never stored, so a
/// late report or a corrected setting still takes effect.
#[derive(Debug, Clone)]
pub struct KnownLabels {
    /// The time of the newest row that is old enough, if any can be.
    due_until_ms: Option<u64>,
    /// Null if there is none.
    pub(crate) default: Value,
}

impl KnownLabels {
    /// A row's age is measured at `version_time_ms`, when the version was created, because the
    /// version lacks later labels.
    ///
    /// # Errors
    /// Fails if the default is text, and the labels in `schema` are not.
    pub fn new(
        settings: Option<&LabelSettings>,
        version_time_ms: u64,
        schema: &Schema,
    ) -> Result<Self> {
        let Some(LabelSettings { delay, default, .. }) = settings else {
            return Ok(Self { due_until_ms: Some(u64::MAX), default: Value::Null });
        };

        let default = default.as_deref().and_then(Json::parse).map_or(Value::Null, Value::of_json);
        let default = match (default.without_zero_fraction(), schema.column_type(LABEL)) {
            (Value::Int(digit @ (0 | 1)), ColumnType::Bool) => Value::Bool(digit == 1),
            (default, label_type) => match default.cast(label_type) {
                Err(Value::Text(text)) if label_type != ColumnType::Null => {
                    return Err(CaptureError::InvalidLabels(format!(
                        "`capture.labels.default` is the text {}, but the dataset's labels are \
                         numbers or booleans; write it in the same way",
                        quote_cell(&text)
                    )));
                }
                // A default whose type is wider than the labels' keeps its own type.
                Ok(default) | Err(default) => default,
            },
        };
        Ok(Self { due_until_ms: version_time_ms.checked_sub(delay.0), default })
    }

    /// Returns whether a row of this time is old enough to count.
    pub fn is_due(&self, time_ms: u64) -> bool {
        self.due_until_ms.is_some_and(|until_ms| time_ms <= until_ms)
    }

    /// Returns a row's label if it is known. `stored` is the row's cell.
    pub fn label<'a>(&'a self, time_ms: u64, stored: &'a Value) -> Option<&'a Value> {
        let label = if *stored == Value::Null { &self.default } else { stored };
        (self.is_due(time_ms) && *label != Value::Null).then_some(label)
    }
}
