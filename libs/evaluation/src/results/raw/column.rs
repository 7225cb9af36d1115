//! The cells of one column of one file.
//!
//! An *entry* is a stored cell. While a column has few different cells, as labels and slices do, it
//! is *dictionary-encoded*: rows with equal cells share an entry, and work on the cells is done once
//! per entry. Otherwise each row has its own entry.

use crate::results::cell::{Cell, CellKind};
use crate::results::texts::Texts;

/// Maximum number of entries of a dictionary-encoded column.
const DICTIONARY_ENTRIES_MAX: usize = 4_096;
/// Maximum number of slots that a lookup tries. A cell that is not found gets a new entry, so
/// colliding cells cost space but no more time.
const PROBES_MAX: usize = 16;
const FREE_SLOT: u16 = u16::MAX;

/// The cells of one column. Every entry belongs to a row, and entries are in the order of their
/// first rows.
#[derive(Debug, Clone, Default)]
pub(crate) struct RawColumn {
    texts: Texts,
    kinds: Vec<CellKind>,
    /// Each row's entry, while the column is dictionary-encoded.
    codes: Vec<u16>,
    /// A hash table of the entries, while the column is dictionary-encoded.
    slots: Vec<u16>,
    /// Whether all numbers are known to be as `runyard_tables::write_float64` writes them.
    pub(crate) has_doubles: bool,
}

impl PartialEq for RawColumn {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for RawColumn {}

impl<'a> FromIterator<Cell<'a>> for RawColumn {
    fn from_iter<I: IntoIterator<Item = Cell<'a>>>(cells: I) -> Self {
        let mut column = Self::default();
        cells.into_iter().for_each(|cell| column.push(cell));
        column
    }
}

impl RawColumn {
    pub(crate) fn len(&self) -> usize {
        self.codes.len().max(self.kinds.len())
    }

    #[inline(always)]
    pub(crate) fn get(&self, row: usize) -> Cell<'_> {
        self.entry(self.shared_entry(row).unwrap_or(row))
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = Cell<'_>> + Clone {
        (0..self.len()).map(|row| self.get(row))
    }

    /// Returns every different cell at least once.
    pub(crate) fn entries(&self) -> impl ExactSizeIterator<Item = Cell<'_>> + Clone {
        (0..self.kinds.len()).map(|index| self.entry(index))
    }

    /// Returns the index of a row's entry, if the column is dictionary-encoded.
    #[inline]
    pub(crate) fn shared_entry(&self, row: usize) -> Option<usize> {
        self.codes.get(row).map(|code| usize::from(*code))
    }

    /// Returns the first row whose cell satisfies `predicate`.
    pub(crate) fn position(&self, predicate: impl FnMut(Cell<'_>) -> bool) -> Option<usize> {
        let index = self.entries().position(predicate)?;
        self.codes.iter().position(|code| usize::from(*code) == index).or(Some(index))
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, cell: Cell<'_>) {
        let is_plain = self.codes.len() < self.kinds.len();
        if is_plain {
            self.push_entry(cell);
        } else if let Some(code) = self.find_entry(cell) {
            self.codes.push(code);
        } else {
            self.push_new_cell(cell);
        }
    }

    /// Pads the column to `rows` cells with empty cells of this kind. Never shortens it.
    pub(crate) fn pad_to(&mut self, rows: usize, kind: CellKind) {
        while self.len() < rows {
            self.push(Cell::new(kind, ""));
            // In a dictionary-encoded column, the remaining rows share that cell's entry.
            if let Some(&code) = self.codes.last() {
                self.codes.resize(rows, code);
            }
        }
    }

    #[inline(always)]
    fn entry(&self, index: usize) -> Cell<'_> {
        Cell::new(self.kinds[index], self.texts.get(index))
    }

    #[inline]
    fn push_entry(&mut self, cell: Cell<'_>) {
        self.texts.push(cell.text);
        self.kinds.push(cell.kind);
    }

    #[inline]
    fn find_entry(&self, cell: Cell<'_>) -> Option<u16> {
        // Labels are short, and a loop compares them faster than a call does.
        let text = cell.text.as_bytes();
        let is_equal = |entry: &[u8]| match text.len() {
            0..=8 => entry.len() == text.len() && entry.iter().zip(text).all(|(a, b)| a == b),
            _ => entry == text,
        };
        let codes = probes(cell, self.slots.len()).map(|slot| self.slots[slot]);
        codes.take_while(|code| *code != FREE_SLOT).find(|code| {
            let index = usize::from(*code);
            self.kinds[index] == cell.kind && is_equal(self.texts.bytes(index))
        })
    }

    /// Appends a cell that the dictionary lacks. A full dictionary is given up.
    #[cold]
    fn push_new_cell(&mut self, cell: Cell<'_>) {
        let index = self.kinds.len();
        if index == DICTIONARY_ENTRIES_MAX {
            let mut plain = Self { has_doubles: self.has_doubles, ..Self::default() };
            self.iter().chain([cell]).for_each(|cell| plain.push_entry(cell));
            *self = plain;
            return;
        }

        self.push_entry(cell);
        self.codes.push(index as u16);

        // At most a quarter of the slots are in use.
        let slot_count = (4 * (index + 1)).next_power_of_two();
        if slot_count > self.slots.len() {
            self.slots = vec![FREE_SLOT; slot_count];
            (0..index).for_each(|earlier| self.take_slot(earlier));
        }
        self.take_slot(index);
    }

    fn take_slot(&mut self, index: usize) {
        let mut slots = probes(self.entry(index), self.slots.len());
        if let Some(slot) = slots.find(|slot| self.slots[*slot] == FREE_SLOT) {
            self.slots[slot] = index as u16;
        }
    }
}

/// Returns the slots in which a cell may be. `slot_count` is 0 or a power of two.
#[inline]
fn probes(cell: Cell<'_>, slot_count: usize) -> impl Iterator<Item = usize> + use<> {
    let mix =
        |hash: u64, word: u64| (hash.rotate_left(26) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, tail) = cell.text.as_bytes().as_chunks::<8>();
    let hash = words.iter().map(|word| u64::from_le_bytes(*word)).fold(cell.kind as u64, mix);
    let hash = mix(hash, tail.iter().fold(1, |word, byte| (word << 8) | u64::from(*byte)));

    let first = (hash >> 48) as usize;
    (0..PROBES_MAX.min(slot_count)).map(move |step| (first + step) & (slot_count - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_kept_whether_or_not_they_fit_the_dictionary() {
        for different in [1, 3, 300, DICTIONARY_ENTRIES_MAX / 2, DICTIONARY_ENTRIES_MAX + 1] {
            let texts: Vec<String> =
                (0..20_000).map(|row| format!("é-{}", row / 2 % different)).collect();
            let kinds = [CellKind::Text, CellKind::Untyped].into_iter().cycle();
            let cells: Vec<Cell<'_>> =
                texts.iter().zip(kinds).map(|(text, kind)| Cell::new(kind, text)).collect();

            let column: RawColumn = cells.iter().copied().collect();
            assert!(column.iter().eq(cells.iter().copied()), "{different}");
            let last = format!("é-{}", different - 1);
            assert_eq!(column.position(|cell| cell.text == last), Some(2 * (different - 1)));
            assert_eq!(column.position(|cell| cell.text.is_empty()), None);
        }
    }

    #[test]
    fn rows_with_equal_cells_share_an_entry() {
        let texts: Vec<String> = (0..10_000).map(|row| format!("part-{}", row % 200)).collect();
        let mut column: RawColumn =
            texts.iter().map(|text| Cell::new(CellKind::Text, text)).collect();
        column.pad_to(20_000, CellKind::Null);

        assert_eq!((column.len(), column.entries().len()), (20_000, 201));
        assert_eq!(column.get(19_999), Cell::null());
    }
}
