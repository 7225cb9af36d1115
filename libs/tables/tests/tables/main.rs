//! Tests the cells, notes and errors that the reader gives for files in each format.

mod columnar;
mod delimited;
mod files;
mod json;
mod previews;

use std::io::Write;
use std::path::Path;

use runyard_tables::{
    Cell, CellKind, Column, Contents, DeclaredType, LeftOutReason, Position, ReadOptions, RowSink,
    Stop, TableError, TableFile, read,
};

/// Returns a file that pandas, polars or pyarrow wrote.
fn fixture(name: &str) -> Vec<u8> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let paths = ["tests/files", "../evaluation/tests/files"].map(|dir| root.join(dir).join(name));
    paths.iter().find_map(|path| std::fs::read(path).ok()).expect(name)
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text).expect("memory is writable");
    encoder.finish().expect("memory is writable")
}

/// Everything that a read delivers. It does not want the column `unwanted`, and expects `price`.
#[derive(Debug, Default, PartialEq)]
struct Collected {
    columns: Vec<String>,
    types: Vec<Option<DeclaredType>>,
    rows: Vec<Vec<String>>,
    kinds: Vec<CellKind>,
    positions: Vec<Position>,
    notes: Vec<String>,
    left_out: Option<LeftOutReason>,
}

impl RowSink for Collected {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        self.columns.push(column.name.to_owned());
        self.types.push(column.declared_type);
        self.rows.iter_mut().for_each(|row| row.push(String::new()));
        Ok(column.name != "unwanted")
    }

    fn start_row(&mut self, position: Position) -> Result<(), Stop> {
        self.rows.push(vec![String::new(); self.columns.len()]);
        self.positions.push(position);
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        self.rows.last_mut().expect("a row")[column] = cell.text.to_owned();
        self.kinds.push(cell.kind);
        Ok(())
    }

    fn expects(&self, name: &str, _: Cell<'_>) -> bool {
        name == "price"
    }
}

fn try_table(path: &str, bytes: impl AsRef<[u8]>) -> Result<Collected, TableError> {
    let mut table = Collected::default();
    match read(path, TableFile::Memory(bytes.as_ref()), ReadOptions::DATA, &mut table)? {
        Contents::Table(report) => {
            assert_eq!(report.rows, table.rows.len() as u64, "{path}");
            table.notes = report.notes.iter().map(ToString::to_string).collect();
        }
        Contents::LeftOut(reason) => {
            assert_eq!(table, Collected::default(), "{path}");
            table.left_out = Some(reason);
        }
    }
    Ok(table)
}

#[track_caller]
fn table(path: &str, bytes: impl AsRef<[u8]>) -> Collected {
    try_table(path, bytes).expect(path)
}

#[track_caller]
fn assert_refused(path: &str, bytes: impl AsRef<[u8]>, expected: &str) {
    let message = try_table(path, bytes).expect_err(expected).to_string();
    assert!(message.contains(expected), "{path}: {message}");
}
