//! Writes the values of Arrow arrays as cells. Lists and structs become JSON.

use std::collections::BTreeMap;
use std::ops::Range;

use super::flatbuffer::{signed_at, size_at, unsigned_at};
use super::schema::{Field, Layout};
use crate::cell::{Cell, CellKind};
use crate::input::BATCH_BYTES_MAX;
use crate::json_value::write_cell;
use crate::scalar::{ValueType, write_bool, write_float32, write_float64};

const VIEW_BYTES: usize = 16;
const INLINE_BYTES_MAX: usize = 12;

/// The values of one field in one batch. Nothing about the buffers' contents has been checked.
#[derive(Debug, Default)]
pub(super) struct Array {
    pub(super) length: usize,
    pub(super) has_nulls: bool,
    /// The first is the bitmap of the values that are not null.
    pub(super) buffers: Vec<Vec<u8>>,
    pub(super) children: Vec<Array>,
}

impl Array {
    fn bytes(&self) -> usize {
        let buffers = self.buffers.iter().map(Vec::len);
        size_of::<Self>() + buffers.chain(self.children.iter().map(Self::bytes)).sum::<usize>()
    }

    fn bit(&self, buffer: usize, row: usize) -> Option<bool> {
        Some(self.buffers.get(buffer)?.get(row / 8)? >> (row % 8) & 1 == 1)
    }

    /// Returns a row's bytes in the buffer after the bitmap.
    fn slot(&self, row: usize, width: usize) -> Option<&[u8]> {
        self.buffers.get(1)?.get(row.checked_mul(width)?..)?.get(..width)
    }

    /// Returns the positions of a row's bytes or items.
    fn range(&self, row: usize, offset_width: usize) -> Option<Range<usize>> {
        let offset = |row| size_at(self.slot(row, offset_width)?, 0, offset_width);
        Some(offset(row)?..offset(row + 1)?).filter(|range| range.start <= range.end)
    }

    fn viewed_bytes(&self, row: usize) -> Option<&[u8]> {
        let view = self.slot(row, VIEW_BYTES)?;
        let length = size_at(view, 0, 4)?;
        if length <= INLINE_BYTES_MAX {
            return view[4..].get(..length);
        }
        self.buffers.get(2 + size_at(view, 8, 4)?)?.get(size_at(view, 12, 4)?..)?.get(..length)
    }
}

/// The dictionaries by ID. A stream can extend one, so each has parts, with their first indexes.
#[derive(Debug, Default)]
pub(super) struct Dictionaries {
    parts: BTreeMap<i64, Vec<(usize, Array)>>,
    bytes: usize,
}

impl Dictionaries {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn remove(&mut self, id: i64) {
        let parts = self.parts.remove(&id).unwrap_or_default();
        self.bytes -= parts.iter().map(|(_, values)| values.bytes()).sum::<usize>();
    }

    pub(super) fn append(&mut self, id: i64, values: Array) -> Option<()> {
        let parts = self.parts.entry(id).or_default();
        let first = parts.last().map_or(Some(0), |(first, last)| first.checked_add(last.length))?;
        self.bytes += values.bytes();
        parts.push((first, values));
        Some(())
    }

    fn find(&self, id: i64, index: usize) -> Option<(&Array, usize)> {
        let parts = self.parts.get(&id)?;
        let (first, values) =
            parts[..parts.partition_point(|(first, _)| *first <= index)].last()?;
        Some((values, index - first))
    }
}

pub(super) struct CellWriter<'a> {
    dictionaries: &'a Dictionaries,
    keeps_key_order: bool,
    text: String,
    /// A value inside a list or a struct, before it is written as JSON.
    item: String,
}

impl<'a> CellWriter<'a> {
    pub(super) fn new(dictionaries: &'a Dictionaries, keeps_key_order: bool) -> Self {
        Self { dictionaries, keeps_key_order, text: String::new(), item: String::new() }
    }

    /// Returns `None` if the buffers contradict each other, or if the text exceeds
    /// `BATCH_BYTES_MAX`.
    pub(super) fn cell(&mut self, field: &Field, array: &Array, row: usize) -> Option<Cell<'_>> {
        self.text.clear();
        let kind = self.write(field, array, row)?;
        Some(Cell::new(kind, &self.text))
    }

    /// Appends a value to the text.
    fn write(&mut self, field: &Field, array: &Array, row: usize) -> Option<CellKind> {
        if row >= array.length || self.text.len() > BATCH_BYTES_MAX {
            return None;
        }
        if matches!(field.layout, Layout::Null) || (array.has_nulls && !array.bit(0, row)?) {
            return Some(CellKind::Null);
        }

        let out = &mut self.text;
        Some(match field.layout {
            Layout::Null => CellKind::Null,
            Layout::Bool => write_bool(out, array.bit(1, row)?),
            Layout::Integer { width, value_type } => {
                let slot = array.slot(row, width)?;
                value_type.write_integer(
                    out,
                    signed_at(slot, 0, width)?,
                    unsigned_at(slot, 0, width)?,
                )
            }
            Layout::Float { width: 4 } => {
                write_float32(out, f32::from_le_bytes(array.slot(row, 4)?.try_into().ok()?))
            }
            Layout::Float { width } => {
                write_float64(out, f64::from_le_bytes(array.slot(row, width)?.try_into().ok()?))
            }
            Layout::Decimal { width, scale } => {
                let big_endian = &mut [0; 32][..width];
                big_endian.copy_from_slice(array.slot(row, width)?);
                big_endian.reverse();
                ValueType::Decimal { scale }.write_bytes(out, big_endian)
            }
            Layout::FixedBytes { width, value_type } => {
                value_type.write_bytes(out, array.slot(row, width)?)
            }
            Layout::Bytes { offset_width, value_type } => value_type
                .write_bytes(out, array.buffers.get(2)?.get(array.range(row, offset_width)?)?),
            Layout::BytesView { value_type } => {
                value_type.write_bytes(out, array.viewed_bytes(row)?)
            }
            Layout::List { offset_width } => {
                self.write_list(field, array, array.range(row, offset_width)?)?
            }
            Layout::FixedList { length } => {
                let start = row.checked_mul(length)?;
                self.write_list(field, array, start..start.checked_add(length)?)?
            }
            Layout::Struct { ref order } => self.write_struct(field, array, order, row)?,
            Layout::Dictionary { id, width, ref values } => {
                let index = unsigned_at(array.slot(row, width)?, 0, width)?;
                let (array, row) = self.dictionaries.find(id, index.try_into().ok()?)?;
                self.write(values, array, row)?
            }
        })
    }

    fn write_list(
        &mut self,
        field: &Field,
        array: &Array,
        items: Range<usize>,
    ) -> Option<CellKind> {
        let (field, array) = (field.children.first()?, array.children.first()?);
        self.text.push('[');
        for item in items.clone() {
            self.text.push_str(if item == items.start { "" } else { "," });
            self.write_json(field, array, item)?;
        }
        self.text.push(']');
        Some(CellKind::Nested)
    }

    fn write_struct(
        &mut self,
        field: &Field,
        array: &Array,
        order: &[usize],
        row: usize,
    ) -> Option<CellKind> {
        self.text.push('{');
        for (position, sorted) in order.iter().enumerate() {
            let child = if self.keeps_key_order { position } else { *sorted };
            let (field, array) = (field.children.get(child)?, array.children.get(child)?);
            self.text.push_str(if position == 0 { "" } else { "," });
            write_cell(&mut self.text, Cell::new(CellKind::Text, &field.name));
            self.text.push(':');
            self.write_json(field, array, row)?;
        }
        self.text.push('}');
        Some(CellKind::Nested)
    }

    fn write_json(&mut self, field: &Field, array: &Array, row: usize) -> Option<()> {
        let start = self.text.len();
        let kind = self.write(field, array, row)?;
        if kind != CellKind::Nested {
            self.item.clear();
            self.item.push_str(&self.text[start..]);
            self.text.truncate(start);
            write_cell(&mut self.text, Cell::new(kind, &self.item));
        }
        Some(())
    }
}
