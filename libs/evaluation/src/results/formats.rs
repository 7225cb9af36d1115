//! Decodes the bytes of a results file into per-example rows, or into flat (aggregate) metrics.

mod delimited;
mod encoding;
mod json;
mod parquet;
mod source;
#[cfg(test)]
mod tests;

pub(super) use source::{LimitUsage, Source};

use super::error::ResultsError;
use super::flat::FlatMetrics;
use super::raw::RawTable;

/// The contents of one file.
pub(super) enum ParsedFile {
    Rows(RawTable),
    Flat(FlatMetrics),
}

/// Decodes a file according to its extension. Compression is recognized by content.
pub(super) fn read(source: &mut Source<'_>, bytes: &[u8]) -> Result<ParsedFile, ResultsError> {
    let extension =
        without_gzip_suffix(source.file).rsplit_once('.').map_or("", |(_, suffix)| suffix);
    let extension = extension.to_ascii_lowercase();
    let bytes = encoding::decompress(source, bytes)?;

    let parsed = match extension.as_str() {
        "parquet" | "pq" => ParsedFile::Rows(parquet::read(source, &bytes)?),
        "csv" | "tsv" => {
            let text = encoding::decode_text(source, &bytes)?;
            ParsedFile::Rows(delimited::read(source, &text, extension == "tsv")?)
        }
        "json" | "jsonl" | "ndjson" => {
            let text = encoding::decode_text(source, &bytes)?;
            json::read(source, &text, extension != "json")?
        }
        _ => return Err(ResultsError::Kind { file: source.file.to_owned(), hint: "" }),
    };
    drop(bytes);

    let ParsedFile::Rows(table) = parsed else {
        return Ok(parsed);
    };
    let mut table = table.finish()?;
    json::add_fields_of_objects(source, &mut table);
    source.add_table_to_totals(&table)?;
    Ok(ParsedFile::Rows(table))
}

/// Removes `.gz` or `.gzip` from the end of a file's name.
pub(super) fn without_gzip_suffix(file: &str) -> &str {
    match file.rsplit_once('.') {
        Some((stem, suffix)) if ["gz", "gzip"].iter().any(|gz| gz.eq_ignore_ascii_case(suffix)) => {
            stem
        }
        _ => file,
    }
}
