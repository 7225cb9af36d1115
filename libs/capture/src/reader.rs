//! Reads the files of a captured dataset as typed rows, through `runyard_tables`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use runyard_tables::{
    Cell, CellKind, Column, Contents, DeclaredType, Position, ReadOptions, RowSink, Stop,
    StoredNumber, TableError, TableFile, shorten,
};

use crate::columns;
use crate::error::{CaptureError, Result};
use crate::schema::Schema;
use crate::value::{ColumnType, TIME_MS_MAX, Value, parse_time_ms};

/// The number of a file's rows, and of those that have a label.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowCounts {
    pub rows: u64,
    pub labelled: u64,
}

impl Schema {
    /// Reads the columns of a file.
    pub fn read(file: TableFile<'_>) -> Result<Self> {
        scan(file, &Self::default(), &[], &mut |_| Ok(ControlFlow::Break(())))
    }
}

/// Counts a file's rows and labels.
pub fn count_rows(file: TableFile<'_>) -> Result<RowCounts> {
    let mut counts = RowCounts::default();
    read_rows(file, &Schema::default(), &[columns::LABEL], &mut |row| {
        counts.rows += 1;
        counts.labelled += u64::from(row[0] != Value::Null);
    })?;
    Ok(counts)
}

/// Visits a file's rows, in order of time, with the values of `columns`, widened to their types in
/// `schema`. A column that the file lacks is null.
pub fn read_rows(
    file: TableFile<'_>,
    schema: &Schema,
    columns: &[&str],
    visit: &mut dyn FnMut(&[Value]),
) -> Result<()> {
    scan(file, schema, columns, &mut |row| {
        visit(row);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(())
}

type Visitor<'a> = dyn FnMut(&mut [Value]) -> Result<ControlFlow<()>> + 'a;

/// Like [`read_rows`], but the visitor may take the values, stop, or fail. Returns the file's own
/// schema.
pub(crate) fn scan(
    file: TableFile<'_>,
    schema: &Schema,
    columns: &[&str],
    visit: &mut Visitor<'_>,
) -> Result<Schema> {
    let mut wanted: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (position, name) in columns.iter().enumerate() {
        wanted.entry(name).or_default().push(position);
    }
    let mut sink = TypedSink {
        schema,
        wanted,
        file_schema: Schema::default(),
        sources: Vec::new(),
        row: vec![Value::Null; columns.len()],
        visit,
        error: None,
    };

    match runyard_tables::read("rows.parquet", file, ReadOptions::DATA, &mut sink) {
        Ok(Contents::Table(_)) => Ok(sink.file_schema),
        Ok(Contents::LeftOut(reason)) => Err(CaptureError::Unreadable(reason.to_string())),
        Err(TableError::Stopped) => sink.error.map_or(Ok(sink.file_schema), Err),
        Err(error) => Err(error.into()),
    }
}

struct TypedSink<'a, 'v> {
    schema: &'a Schema,
    /// The positions in `row` of each wanted column.
    wanted: BTreeMap<&'a str, Vec<usize>>,
    file_schema: Schema,
    sources: Vec<SourceColumn>,
    row: Vec<Value>,
    visit: &'a mut Visitor<'v>,
    error: Option<CaptureError>,
}

/// A column of the file.
struct SourceColumn {
    stored_type: ColumnType,
    wanted_type: ColumnType,
    positions: Vec<usize>,
}

impl TypedSink<'_, '_> {
    /// Puts a value into the row. Returns `false` if it does not fit the wanted type.
    fn store(&mut self, column: usize, value: Value) -> bool {
        let source = &self.sources[column];
        let Ok(value) = value.cast(source.wanted_type) else { return false };
        if let Some((&first, others)) = source.positions.split_first() {
            others.iter().for_each(|&position| self.row[position] = value.clone());
            self.row[first] = value;
        }
        true
    }

    fn fail(&mut self, error: CaptureError) -> Stop {
        self.error = Some(error);
        Stop
    }
}

impl RowSink for TypedSink<'_, '_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let stored_type = match column.declared_type {
            Some(DeclaredType::Null) => ColumnType::Null,
            Some(DeclaredType::Bool) => ColumnType::Bool,
            Some(DeclaredType::Int) => ColumnType::Int,
            Some(DeclaredType::Float) => ColumnType::Float,
            Some(DeclaredType::String) => ColumnType::Text,
            Some(DeclaredType::Timestamp) => ColumnType::Time,
            _ => {
                let problem = format!("`{}` has an unknown type", shorten(column.name));
                return Err(self.fail(CaptureError::Unreadable(problem)));
            }
        };
        self.file_schema.widen(column.name, stored_type);

        let wanted_type = stored_type.max(self.schema.column_type(column.name));
        let positions = self.wanted.remove(column.name).unwrap_or_default();
        let is_wanted = !positions.is_empty();
        self.sources.push(SourceColumn { stored_type, wanted_type, positions });
        Ok(is_wanted)
    }

    fn start_row(&mut self, _: Position) -> Result<(), Stop> {
        self.row.fill_with(Value::default);
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        let value = parse_cell(cell, self.sources[column].stored_type);
        if value.is_some_and(|value| self.store(column, value)) {
            return Ok(());
        }
        Err(self.fail(CaptureError::Unreadable("a value has the wrong type".into())))
    }

    fn takes_numbers(&self) -> bool {
        true
    }

    fn take_number(&mut self, column: usize, number: StoredNumber) -> bool {
        let value = match number {
            StoredNumber::Int(value) => Value::Int(value),
            // As text, every NaN gets the same bits.
            StoredNumber::Float(value) if !value.is_nan() => Value::Float(value),
            StoredNumber::TimeMs(time_ms) if time_ms.cast_unsigned() <= TIME_MS_MAX => {
                Value::Time(time_ms.cast_unsigned())
            }
            _ => return false,
        };
        value.column_type() == self.sources[column].stored_type && self.store(column, value)
    }

    fn end_row(&mut self) -> Result<(), Stop> {
        match (self.visit)(&mut self.row) {
            Ok(ControlFlow::Continue(())) => Ok(()),
            Ok(ControlFlow::Break(())) => Err(Stop),
            Err(error) => Err(self.fail(error)),
        }
    }
}

fn parse_cell(cell: Cell<'_>, column_type: ColumnType) -> Option<Value> {
    match column_type {
        _ if cell.kind == CellKind::Null => Some(Value::Null),
        ColumnType::Null => None,
        ColumnType::Bool => cell.text.parse().ok().map(Value::Bool),
        ColumnType::Int => cell.text.parse().ok().map(Value::Int),
        ColumnType::Float => cell.text.parse().ok().map(Value::Float),
        ColumnType::Text => Some(Value::Text(cell.text.to_owned())),
        ColumnType::Time => parse_time_ms(cell.text).map(Value::Time),
    }
}
