//! Lists the data files of an input, and opens them for the reader.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_tables::{Contents, FileKind, ReadOptions, RowSink, TableBytes, TableError, TableFile};

/// A file that may hold data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataFile {
    /// The path inside the input, which gives the format and the partition columns.
    pub name: String,
    pub path: PathBuf,
}

impl DataFile {
    /// Reads the file as a dataset's table, like [`runyard_tables::read`].
    pub fn read(&self, sink: &mut dyn RowSink) -> Result<Contents, TableError> {
        if let FileKind::LeftOut(reason) = FileKind::of_path(&self.name) {
            return Ok(Contents::LeftOut(reason));
        }

        let file = File::open(&self.path).map_err(TableError::Io)?;
        let size = file.metadata().map_err(TableError::Io)?.len();
        let bytes = TableFile::Shared(Arc::new(OpenFile { file, size }));
        runyard_tables::read(&self.name, bytes, ReadOptions::DATA, sink)
    }
}

struct OpenFile {
    file: File,
    size: u64,
}

impl TableBytes for OpenFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let bytes_left = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length.min(bytes_left)];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}

/// Returns the data files of `input`, a directory or one file, sorted by name. Links to directories
/// are not followed, because they point into the input itself.
pub fn list_data_files(input: &Path) -> io::Result<Vec<DataFile>> {
    let name_of = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut files = Vec::new();
    let mut add_if_data = |name: String, path: PathBuf| {
        if !matches!(FileKind::of_path(&name), FileKind::Other | FileKind::Auxiliary) {
            files.push(DataFile { name, path });
        }
    };

    let mut directories = Vec::new();
    if fs::metadata(input)?.is_dir() {
        directories.push((String::new(), input.to_owned()));
    } else {
        add_if_data(name_of(input), input.to_owned());
    }
    while let Some((prefix, directory)) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let path = entry.path();
            let kind = entry.file_type()?;
            let name = format!("{prefix}{}", name_of(&path));
            if kind.is_dir() {
                directories.push((name + "/", path));
            } else if kind.is_file() || path.is_file() {
                add_if_data(name, path);
            }
        }
    }

    files.sort();
    Ok(files)
}
