//! The facts about one column of one file, and the conditions that they violate.
//!
//! A *problem* continues a sentence that starts with the column, such as "must be int, but …".

use std::collections::BTreeMap;

use runyard_pipeline::{CheckLimit, ColumnType, ValueRange};
use runyard_tables::{Cell, CellKind, Column, DeclaredType, Position};

use super::allowed_values::AllowedValues;
use crate::drift::ColumnDistribution;
use crate::value::{Value, ValueKind, is_quoted_na};
use crate::wording::{format_number, quoted};

#[derive(Debug)]
pub(crate) struct ColumnProfile<'a> {
    pub(crate) name: String,
    declared_type: Option<DeclaredType>,
    /// Whether the cells have no types, as in CSV, so that every value is also a string.
    is_untyped: bool,
    pub(crate) non_null_count: u64,
    /// The first value of each kind that occurs.
    examples: BTreeMap<ValueKind, Example>,
    min: Option<(f64, Position)>,
    max: Option<(f64, Position)>,
    allowed_values: Vec<AllowedValues<'a>>,
    pub(super) distribution: Option<ColumnDistribution>,
    /// The first position and the number of the `"NA"` cells, which `finish` interprets.
    quoted_nas: Option<(Position, u64)>,
}

#[derive(Debug)]
struct Example {
    quoted_text: String,
    position: Position,
}

impl<'a> ColumnProfile<'a> {
    pub(super) fn new(
        column: Column<'_>,
        value_lists: Vec<&'a [String]>,
        has_distribution: bool,
    ) -> Self {
        Self {
            name: column.name.to_owned(),
            declared_type: column.declared_type,
            is_untyped: false,
            non_null_count: 0,
            examples: BTreeMap::new(),
            min: None,
            max: None,
            allowed_values: value_lists.into_iter().map(AllowedValues::new).collect(),
            distribution: has_distribution.then(ColumnDistribution::default),
            quoted_nas: None,
        }
    }

    pub(super) fn add_cell(&mut self, cell: Cell<'_>, position: Position) {
        self.is_untyped |= matches!(cell.kind, CellKind::Unquoted | CellKind::Quoted);
        if is_quoted_na(cell) {
            self.quoted_nas.get_or_insert((position, 0)).1 += 1;
        } else if let Some(value) = Value::of(cell, self.declared_type) {
            for allowed in &mut self.allowed_values {
                allowed.note_padding(cell.text, value, position);
            }
            self.add_value(value, position);
        }
    }

    /// Counts `"NA"` as text, except among numbers, booleans or dates. There it is a null from a writer
    /// that quotes every cell.
    pub(super) fn finish(&mut self) {
        let Some((position, count)) = self.quoted_nas.take() else { return };
        if self.examples.is_empty() || self.examples.contains_key(&ValueKind::String) {
            let value = Value { kind: ValueKind::String, text: "NA", number: None };
            (0..count).for_each(|_| self.add_value(value, position));
        }
    }

    fn add_value(&mut self, value: Value<'_>, position: Position) {
        self.non_null_count += 1;
        // Without its quotes, the JSON string "7" would look like the number that was expected.
        let has_quotes = !self.is_untyped && value.kind == ValueKind::String;
        self.examples.entry(value.kind).or_insert_with(|| {
            let quote = if has_quotes { "\"" } else { "" };
            Example { quoted_text: quoted(&format!("{quote}{}{quote}", value.text)), position }
        });

        if let Some(number) = value.number {
            if self.min.is_none_or(|(min, _)| number < min) {
                self.min = Some((number, position));
            }
            if self.max.is_none_or(|(max, _)| number > max) {
                self.max = Some((number, position));
            }
        }

        self.allowed_values.iter_mut().for_each(|allowed| allowed.add(value, position));
        if let Some(distribution) = &mut self.distribution {
            distribution.add(value);
        }
    }

    /// Returns the declared type, or else the narrowest type that describes all values as written.
    pub(crate) fn column_type(&self) -> ColumnType {
        if let Some(declared) = self.schema_type() {
            return declared;
        }

        let mut types: Vec<_> = self.examples.keys().map(|kind| kind.column_type()).collect();
        types.dedup();
        match types[..] {
            [sole_type] => sole_type,
            [ColumnType::Int, ColumnType::Float] => ColumnType::Float,
            [ColumnType::String, ColumnType::Timestamp] => ColumnType::String,
            _ => ColumnType::Any,
        }
    }

    fn schema_type(&self) -> Option<ColumnType> {
        Some(match self.declared_type? {
            DeclaredType::Null => return None,
            DeclaredType::Bool => ColumnType::Bool,
            DeclaredType::Int => ColumnType::Int,
            DeclaredType::Float => ColumnType::Float,
            DeclaredType::String => ColumnType::String,
            DeclaredType::Timestamp => ColumnType::Timestamp,
            DeclaredType::Binary => ColumnType::Binary,
            DeclaredType::List => ColumnType::List,
            DeclaredType::Struct => ColumnType::Struct,
        })
    }

    /// Describes the declared type or the first value that is not `expected`, if there is one.
    pub(crate) fn type_problem(&self, expected: ColumnType) -> Option<String> {
        match (expected, self.schema_type()) {
            (ColumnType::Any, _) | (ColumnType::Float, Some(ColumnType::Int)) => return None,
            (ColumnType::String, None) if self.is_untyped => return None,
            // pandas stores integers as floats if one is null, so the values decide.
            (ColumnType::Int, Some(ColumnType::Float)) | (_, None) => {}
            (_, Some(declared)) => {
                return (declared != expected)
                    .then(|| format!("must be {expected}, but it is {declared}"));
            }
        }

        let wrong_examples = self.examples.iter().filter(|(kind, _)| !kind.satisfies(expected));
        let (_, first) = wrong_examples.min_by_key(|(_, example)| match example.position {
            Position::Line(number) | Position::Row(number) => number,
        })?;
        Some(format!("must be {expected}, but {} has {}", first.position, first.quoted_text))
    }

    pub(crate) fn range_problems(&self, range: &ValueRange) -> Vec<String> {
        if let Some(problem) = self.type_problem(ColumnType::Float) {
            return vec![problem];
        }

        let ends = [(self.min, range.min, "at least", -1.0), (self.max, range.max, "at most", 1.0)];
        let problems = ends.into_iter().filter_map(|(extreme, limit, words, direction)| {
            let (value, position) = extreme?;
            let requirement = match limit {
                Some(CheckLimit(limit)) if value * direction > limit * direction => {
                    format!("{words} {}", format_number(limit))
                }
                None if value * direction == f64::INFINITY => "finite".to_owned(),
                _ => return None,
            };
            Some(format!("must be {requirement}, but {position} has {}", format_number(value)))
        });
        problems.collect()
    }

    pub(crate) fn values_warning(&self, list: &[String]) -> Option<String> {
        self.allowed_values.iter().find(|allowed| allowed.list == list)?.warning()
    }

    pub(crate) fn values_problem(&self, list: &[String]) -> Option<String> {
        self.allowed_values.iter().find(|allowed| allowed.list == list)?.problem()
    }
}
