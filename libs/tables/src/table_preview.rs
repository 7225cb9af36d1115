//! The start of a table as text, and the limits on its size.

pub(crate) const ROWS_MAX: usize = 200;
pub(crate) const COLUMNS_MAX: usize = 100;
/// Longer cells and column names end in an ellipsis.
pub(crate) const CELL_BYTES_MAX: usize = 500;

/// The first rows and columns of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TablePreview {
    pub columns: Vec<String>,
    /// Each row has one cell per column. A null value is an empty cell.
    pub rows: Vec<Vec<String>>,
    /// Whether the table has more rows or columns.
    pub is_truncated: bool,
}

impl TablePreview {
    pub(crate) fn add_column(&mut self, name: &str) {
        if self.columns.len() == COLUMNS_MAX {
            self.is_truncated = true;
            return;
        }
        self.columns.push(shortened(name));
        self.rows.iter_mut().for_each(|row| row.push(String::new()));
    }

    pub(crate) fn add_row(&mut self, cells: impl Iterator<Item = impl AsRef<str>>) {
        let cells =
            cells.map(|cell| shortened(cell.as_ref())).chain(std::iter::repeat(String::new()));
        self.rows.push(cells.take(self.columns.len()).collect());
    }
}

fn shortened(text: &str) -> String {
    if text.len() <= CELL_BYTES_MAX {
        return text.to_owned();
    }
    let end = (0..=CELL_BYTES_MAX).rev().find(|index| text.is_char_boundary(*index)).unwrap_or(0);
    format!("{}…", &text[..end])
}
