//! Gives the cells of one column of predictions their type, and counts those that will not fit it.

use runyard_tables::{Cell, CellKind, has_leading_zero, write_json_string};

use super::header::ColumnMeaning;
use crate::columns;
use crate::period::turns_to_text;
use crate::schema::Schema;
use crate::type_votes::TypeVotes;
use crate::value::{ColumnType, Value};

/// Every integer with this many digits fits a numeric column.
const SAFE_DIGITS: usize = 15;

#[derive(Debug)]
pub(super) struct TableColumn {
    /// As the table spells it.
    pub(super) name: String,
    pub(super) meaning: ColumnMeaning,
    pub(super) field: String,
    field_json: String,
    /// `Null` for a new column.
    pub(super) stored_type: ColumnType,
    pub(super) has_codes: bool,
    /// Whether a header has given two columns this field.
    pub(super) is_repeated: bool,
    pub(super) votes: TypeVotes,
}

impl TableColumn {
    pub(super) fn new(name: &str, meaning: ColumnMeaning, field: &str, schema: &Schema) -> Self {
        let stored_name = match meaning {
            ColumnMeaning::Answer => columns::of_answer_field(field),
            _ => columns::of_request_field(field),
        };
        Self {
            name: name.to_owned(),
            meaning,
            field: field.to_owned(),
            field_json: serde_json::Value::from(field).to_string(),
            stored_type: schema.column_type(&stored_name),
            has_codes: false,
            is_repeated: false,
            votes: TypeVotes::default(),
        }
    }

    /// Appends a cell that is not null to an open JSON object.
    pub(super) fn write_entry(&mut self, object: &mut String, Cell { kind, text }: Cell<'_>) {
        if !object.ends_with('{') {
            object.push(',');
        }
        object.push_str(&self.field_json);
        object.push(':');

        let is_key = self.meaning == ColumnMeaning::Key;
        let is_numeric = !matches!(self.stored_type, ColumnType::Null | ColumnType::Text);
        // Among numbers, `01.5` is a padded one.
        if is_numeric
            && !is_key
            && has_leading_zero(text)
            && text.contains('.')
            && let Ok(number) = text.parse::<f64>()
            && number.is_finite()
        {
            self.votes.numbers += 1;
            return object.push_str(&number.to_string());
        }

        let is_text = kind == CellKind::Text
            || (kind == CellKind::Number && self.has_codes && !is_numeric)
            // A hexadecimal key such as `12e45` only looks like a number.
            || (is_key && text.contains(['e', 'E']));
        let may_be_word = match kind {
            // The items of an answer's list get columns of their own.
            CellKind::Nested => self.meaning != ColumnMeaning::Answer,
            _ => text.len() > SAFE_DIGITS && !text.contains('.'),
        };
        if is_text || may_be_word {
            self.votes.add(&Value::Text(text.to_owned()));
        } else {
            self.votes.numbers += 1;
        }

        if is_text { write_json_string(object, text) } else { object.push_str(text) }
    }

    /// Returns whether the column will be numeric, although some of its values are no numbers.
    pub(super) fn has_unfit_values(&self) -> bool {
        self.votes.words > 0
            && self.meaning != ColumnMeaning::Key
            && self.votes.usual_type(self.stored_type) != ColumnType::Text
            && !turns_to_text(&self.votes, self.votes.words)
    }
}
