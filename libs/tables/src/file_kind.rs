//! Decides by its path whether a file is data, and in which format.

use std::fmt;

const SUPPORTED_COMPRESSIONS: &str = "gz gzip zst zstd";
const OTHER_COMPRESSIONS: &str = "7z br bz2 deflate lz4 lzma lzo rar snappy xz z zip";
/// Extensions of files that often hold rows, but are not read.
const OTHER_DATA_FORMATS: &str = "7z arff avro dat data db dta duckdb h5 hdf5 lance libsvm mat npy \
    npz ods orc pickle pkl psv rar rds sas7bdat sav sqlite sqlite3 tab tar tfrecord tfrecords tgz \
    txt xls xlsm xlsx zip";
/// Extensions of files that describe the file after which they are named.
const SIDECARS: &str = "dvc lock md5 metadata sha1 sha256";
/// Names of documents, which have no extension or `.txt`.
const DOCUMENTS: &str = "authors changelog citation copying dockerfile licence license makefile \
    notice readme requirements version";

/// Directories in which tools keep their own files.
const AUXILIARY_DIRECTORIES: &str = ".dvc .git .hoodie .ipynb_checkpoints __macosx \
    _delta_log _spark_metadata _temporary";
/// What Spark, the `datasets` library, capture and operating systems write beside the data.
const AUXILIARY_FILES: &str = ".ds_store _common_metadata _metadata _recent-requests _success \
    dataset_dict.json dataset_info.json dataset_infos.json desktop.ini thumbs.db";
/// macOS's resource forks, the locks of office programs, the markers of Databricks, and capture's indexes.
const AUXILIARY_PREFIXES: [&str; 6] =
    ["._", "~$", ".~lock.", "_committed_", "_label-index-", "_started_"];

/// The format of a table's file. Each may also be compressed with gzip or zstd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableFormat {
    Csv,
    Tsv,
    JsonLines,
    /// JSON lines, a list of rows, a table in one object, or no table at all.
    Json,
    Parquet,
    /// Arrow's IPC file or stream, which includes Feather.
    Arrow,
}

impl TableFormat {
    /// Returns the format of a file that [`FileKind::of_path`] calls a table.
    pub fn of_path(path: &str) -> Option<Self> {
        match FileKind::of_path(path) {
            FileKind::Table(format) => Some(format),
            _ => None,
        }
    }

    /// Returns the format that a name's extension indicates, wherever the file is.
    pub fn of_name(name: &str) -> Option<Self> {
        Self::of_extension(without_compression_suffix(name).rsplit_once('.')?.1)
    }

    fn of_extension(extension: &str) -> Option<Self> {
        match extension.to_ascii_lowercase().as_str() {
            "csv" => Some(Self::Csv),
            "tsv" => Some(Self::Tsv),
            "jsonl" | "jsonlines" | "jl" | "ndjson" => Some(Self::JsonLines),
            "json" => Some(Self::Json),
            "parquet" | "parq" | "pq" => Some(Self::Parquet),
            "arrow" | "arrows" | "feather" | "ipc" => Some(Self::Arrow),
            _ => None,
        }
    }
}

/// What a file is to a program that loads the tables of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Table(TableFormat),
    /// A table if its first bytes are those of Parquet or Arrow, as Hive and Trino name files.
    NoExtension,
    /// May hold rows, but is not read. Callers say so.
    LeftOut(LeftOutReason),
    /// A document, an image, code, or anything else that is no table.
    Other,
    /// Written by a tool beside the data. No loader reads it, whatever its extension.
    Auxiliary,
}

impl FileKind {
    /// Classifies a relative path with `/` between its parts.
    pub fn of_path(path: &str) -> Self {
        let path = path.to_ascii_lowercase();
        let (directories, name) = path.rsplit_once('/').unwrap_or(("", &path));
        if directories.split('/').any(|directory| has_word(AUXILIARY_DIRECTORIES, directory))
            || has_word(AUXILIARY_FILES, name)
            || AUXILIARY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || name.ends_with(".crc")
        {
            return Self::Auxiliary;
        }
        if is_loader_cache(name) {
            return Self::LeftOut(LeftOutReason::LoaderCache);
        }
        if let Some(format) = TableFormat::of_name(name) {
            return Self::Table(format);
        }

        let name = without_compression_suffix(name);
        let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
        let is_document = has_word(DOCUMENTS, stem) && matches!(extension, "" | "txt");
        if stem.is_empty() || is_document || has_word(SIDECARS, extension) {
            Self::Other
        } else if has_word(OTHER_COMPRESSIONS, extension) && TableFormat::of_name(stem).is_some() {
            // Earlier releases passed over every `.json` file, and it may not be a table.
            let is_json = TableFormat::of_name(stem) == Some(TableFormat::Json);
            Self::LeftOut(if is_json {
                LeftOutReason::UnsupportedFormat
            } else {
                LeftOutReason::UnsupportedCompression
            })
        } else if name.split('.').skip(1).any(is_data_extension) {
            Self::LeftOut(LeftOutReason::UnsupportedFormat)
        } else if extension.is_empty() || extension == "c000" {
            // Spark ends the files of a Hive table with a counter.
            Self::NoExtension
        } else {
            Self::Other
        }
    }

    /// Returns whether the file has to be read.
    pub fn may_be_table(self) -> bool {
        matches!(self, Self::Table(_) | Self::NoExtension)
    }
}

/// Why a file that may hold rows is not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeftOutReason {
    Empty,
    UnsupportedCompression,
    UnsupportedFormat,
    UnknownFormat,
    JsonWithoutTable,
    JsonTooLarge,
    InvalidJson,
    LoaderCache,
    /// Its contents show that it is no data, like a [`FileKind::Auxiliary`]. Callers say nothing.
    Auxiliary,
}

impl fmt::Display for LeftOutReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "it is empty",
            Self::UnsupportedCompression => "its compression is not supported; use gzip or zstd",
            Self::UnsupportedFormat => {
                "its name does not end in .csv, .tsv, .json, .jsonl, .parquet or .arrow"
            }
            Self::UnknownFormat => "it has no extension, and is not Parquet or Arrow",
            Self::JsonWithoutTable => "it is JSON, but not a table",
            Self::JsonTooLarge => {
                "it is one JSON object of more than 64 MiB; write one row per line"
            }
            Self::InvalidJson => "it does not start with valid JSON in UTF-8",
            Self::Auxiliary => "it only describes the data",
            Self::LoaderCache => "it is a cache of the `datasets` library",
        })
    }
}

/// Returns whether a relative path is hidden, in a hidden folder, or [`FileKind::Auxiliary`].
pub fn is_hidden_or_auxiliary(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with('.'))
        || FileKind::of_path(path) == FileKind::Auxiliary
}

/// Removes the suffix of gzip or zstd from a file's name.
pub fn without_compression_suffix(name: &str) -> &str {
    match name.rsplit_once('.') {
        Some((stem, suffix)) if has_word(SUPPORTED_COMPRESSIONS, suffix) => stem,
        _ => name,
    }
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|candidate| candidate.eq_ignore_ascii_case(word))
}

/// Returns whether a part of a name is an extension of data. A shard's number may follow it, as in
/// `train.csv-00000-of-00002`.
fn is_data_extension(part: &str) -> bool {
    let extension = part.split(['-', '_']).next().unwrap_or(part);
    TableFormat::of_extension(extension).is_some() || has_word(OTHER_DATA_FORMATS, extension)
}

/// `Dataset.map` writes `cache-FINGERPRINT.arrow` beside the files of a saved dataset.
fn is_loader_cache(name: &str) -> bool {
    let fingerprint = name.strip_prefix("cache-").and_then(|rest| rest.get(..16));
    name.ends_with(".arrow")
        && fingerprint.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}
