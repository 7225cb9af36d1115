//! Random access to a table that is not a local file.

use std::io::{self, Read};
use std::sync::Arc;

/// The contents of a table's file.
pub trait TableBytes: Send + Sync {
    /// Returns the size in bytes.
    fn size(&self) -> u64;
    /// Returns `length` bytes from `offset`, or fewer at the end of the file.
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
}

impl TableBytes for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let rest =
            usize::try_from(offset).ok().and_then(|start| self.get(start..)).unwrap_or_default();
        Ok(rest[..length.min(rest.len())].to_vec())
    }
}

/// A position in a table's file.
pub(crate) struct TableCursor {
    pub(crate) file: Arc<dyn TableBytes>,
    pub(crate) offset: u64,
}

impl TableCursor {
    pub(crate) fn new(file: Arc<dyn TableBytes>) -> Self {
        Self { file, offset: 0 }
    }
}

impl Read for TableCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(self.offset, buffer.len())?.as_slice().read(buffer)?;
        self.offset += count as u64;
        Ok(count)
    }
}
