//! Recognizes a file's format, and runs its decoder.

use std::sync::Arc;

use crate::compression::ByteStream;
use crate::error::TableError;
use crate::file_kind::{FileKind, LeftOutReason, TableFormat};
use crate::input::{BATCH_BYTES_MAX, Input, Purpose, ReadOptions};
use crate::json::JsonName;
use crate::output::Output;
use crate::partitions::partitions;
use crate::report::{Contents, TableReport};
use crate::sink::RowSink;
use crate::table_bytes::TableFile;
use crate::{arrow, delimited, json, parquet};

/// Enough bytes to recognize every format.
const HEAD_BYTES: usize = 32;

/// The first bytes of formats that are not read, and what to call them.
const OTHER_FORMATS: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "a zip archive or an Excel workbook"),
    (b"BZh91AY", "compressed with bzip2"),
    (b"\xfd7zXZ", "compressed with xz"),
    (b"\x04\x22\x4d\x18", "compressed with lz4"),
    (b"FEA1\0", "in the first version of Feather"),
    (b"\x93NUMPY", "a NumPy array"),
];

/// Reads a table into `sink`. `path` is relative, and gives the format and the partitions.
///
/// # Errors
/// Fails if the file is unreadable or malformed, if it exceeds a limit, or if the sink stops.
pub fn read(
    path: &str,
    file: TableFile<'_>,
    options: ReadOptions,
    sink: &mut dyn RowSink,
) -> Result<Contents, TableError> {
    let input = Input { file, options };
    let mut head = Vec::new();
    ByteStream::open(&input)?.read(&mut head, HEAD_BYTES)?;

    let kind = FileKind::of_path(path);
    let format = TableFormat::of_name(path).or_else(|| format_of_contents(&head));
    if format.is_some() || options.purpose == Purpose::Results {
        refuse_other_formats(&head)?;
    }
    let format = match (kind, format) {
        (FileKind::LeftOut(reason), _) => return Ok(Contents::LeftOut(reason)),
        (FileKind::Other, _) | (_, None) => {
            return Ok(Contents::LeftOut(LeftOutReason::UnknownFormat));
        }
        _ if head.is_empty() => return Ok(Contents::LeftOut(LeftOutReason::Empty)),
        (_, Some(format)) => format,
    };

    let partitions =
        if options.purpose == Purpose::Results { Vec::new() } else { partitions(path) };
    let mut output = Output::new(sink, partitions);
    if let Some(reason) = decode(&input, path, format, &head, &mut output)? {
        return Ok(Contents::LeftOut(reason));
    }
    if output.width() == 0 && output.rows == 0 {
        return Ok(Contents::LeftOut(LeftOutReason::Empty));
    }

    output.add_partition_columns()?;
    let Output { rows, notes, decompressed_bytes, .. } = output;
    Ok(Contents::Table(TableReport { format, rows, notes, decompressed_bytes }))
}

fn decode(
    input: &Input<'_>,
    path: &str,
    format: TableFormat,
    head: &[u8],
    output: &mut Output<'_>,
) -> Result<Option<LeftOutReason>, TableError> {
    match (format, format_of_contents(head)) {
        (TableFormat::Parquet, _) => parquet::read(&decompress(input, output)?, output)?,
        (TableFormat::Arrow, _) => arrow::read(&decompress(input, output)?, output)?,
        (_, Some(TableFormat::Parquet)) => {
            return Err(TableError::in_file("the file is Parquet; give it the extension .parquet"));
        }
        (_, Some(_)) => {
            return Err(TableError::in_file(
                "the file is an Arrow (Feather) file; give it the extension .arrow",
            ));
        }
        (TableFormat::Csv | TableFormat::Tsv, None) => {
            delimited::read(input, format == TableFormat::Tsv, output)?;
        }
        (TableFormat::JsonLines, None) => return json::read(input, JsonName::Lines, output),
        (TableFormat::Json, None) => {
            let is_shard = input.purpose() != Purpose::Results
                && path.rsplit('/').next().is_some_and(|name| name.starts_with("part-"));
            return json::read(
                input,
                if is_shard { JsonName::Shard } else { JsonName::Other },
                output,
            );
        }
    }
    Ok(None)
}

fn format_of_contents(head: &[u8]) -> Option<TableFormat> {
    match head {
        // A CSV file can also start with these letters, but no control character follows them.
        [b'P', b'A', b'R', b'1', next, ..] if *next < b' ' && !next.is_ascii_whitespace() => {
            Some(TableFormat::Parquet)
        }
        _ => head.starts_with(arrow::FILE_MAGIC).then_some(TableFormat::Arrow),
    }
}

fn refuse_other_formats(head: &[u8]) -> Result<(), TableError> {
    if head.starts_with(b"version https://git-lfs") {
        return Err(TableError::in_file(
            "the file is a Git LFS pointer; run `git lfs pull` and add the data again",
        ));
    }
    match OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
        Some((_, description)) => Err(TableError::in_file(format!(
            "the file is {description}; write CSV, TSV, JSON, Parquet or Arrow, plain or \
             compressed with gzip or zstd"
        ))),
        None => Ok(()),
    }
}

/// Decompresses a file into memory if it is compressed as a whole, for the formats that need
/// random access.
fn decompress<'a>(input: &Input<'a>, output: &mut Output<'_>) -> Result<Input<'a>, TableError> {
    let mut stream = ByteStream::open(input)?;
    if !stream.is_compressed() {
        return Ok(input.clone());
    }

    let mut bytes = Vec::new();
    if !stream.read(&mut bytes, BATCH_BYTES_MAX + 1)? {
        return Err(TableError::DecompressedTooLarge { bytes_max: BATCH_BYTES_MAX as u64 });
    }
    output.decompressed_bytes = stream.decompressed_bytes();
    Ok(Input { file: TableFile::Shared(Arc::new(bytes)), options: input.options })
}
