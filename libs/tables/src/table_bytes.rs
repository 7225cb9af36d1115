//! Random access to the bytes of a table's file.

use std::sync::Arc;
use std::{fmt, io};

/// The contents of a file that is not in memory.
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
        TableFile::Memory(self).read_at(offset, length)
    }
}

/// A table's file.
#[derive(Clone)]
pub enum TableFile<'a> {
    Memory(&'a [u8]),
    Shared(Arc<dyn TableBytes>),
}

impl TableFile<'_> {
    pub(crate) fn size(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::Shared(file) => file.size(),
        }
    }

    /// Returns `length` bytes from `offset`, or fewer at the end of the file.
    pub(crate) fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let length = self.size().saturating_sub(offset).min(length as u64) as usize;
        match self {
            _ if length == 0 => Ok(Vec::new()),
            Self::Memory(bytes) => Ok(bytes[offset as usize..][..length].to_vec()),
            Self::Shared(file) => file.read_at(offset, length),
        }
    }

    /// Returns a file that borrows nothing, which copies one that is in memory.
    pub(crate) fn to_shared(&self) -> TableFile<'static> {
        match self {
            Self::Memory(bytes) => TableFile::Shared(Arc::new(bytes.to_vec())),
            Self::Shared(file) => TableFile::Shared(Arc::clone(file)),
        }
    }
}

impl fmt::Debug for TableFile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TableFile({} bytes)", self.size())
    }
}
