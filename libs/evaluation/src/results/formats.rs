//! Turns a results file into per-example rows, or into flat (aggregate) metrics. `runyard_tables`
//! decodes it; this module adds what only results have.

mod fields;
mod inspect;
mod metrics;
mod partitions;
mod sink;
mod source;
#[cfg(test)]
mod tests;

pub(super) use partitions::add_partitions;
use runyard_tables::{Contents, LeftOutReason, TableFile};
use sink::TableSink;
pub(super) use source::{LimitUsage, Source};

use super::error::ResultsError;
use super::flat::FlatMetrics;
use super::raw::RawTable;

/// The contents of one file.
pub(super) enum ParsedFile {
    Rows(RawTable),
    /// With the JSON list of rows, if the file is a report of promptfoo.
    Flat(FlatMetrics, Option<String>),
    /// A file that a tool writes beside the results.
    Auxiliary,
}

/// Decodes a file. Unlike a dataset's, a results file that cannot be read is never left out.
pub(super) fn read(source: &mut Source<'_>, bytes: &[u8]) -> Result<ParsedFile, ResultsError> {
    let (file, options) = (source.file, source.read_options());
    if file.ends_with(".eval") {
        let table = inspect::read_archive(source, bytes)?;
        return finish_rows(source, table);
    }

    let mut sink = TableSink::new(source);
    let contents = runyard_tables::read(file, TableFile::Memory(bytes), options, &mut sink);
    if let Some(table) = sink.inspect_log.take() {
        return finish_rows(source, table);
    }

    let report = match (contents.map_err(|error| sink.explain(error))?, sink.flat_metrics.take()) {
        (Contents::Table(report), _) => report,
        (_, Some(metrics)) => return Ok(ParsedFile::Flat(metrics, sink.report_rows)),
        (Contents::LeftOut(LeftOutReason::Auxiliary), _) => return Ok(ParsedFile::Auxiliary),
        (Contents::LeftOut(LeftOutReason::Empty), _) => {
            return Err(ResultsError::Empty { file: file.to_owned() });
        }
        (Contents::LeftOut(_), _) => {
            let hint = "; keep other files, such as images, in the stage's `outputs`";
            return Err(ResultsError::Kind { file: file.to_owned(), hint });
        }
    };

    let table = sink.into_table(report)?.finish()?;
    finish_rows(source, table)
}

fn finish_rows(source: &mut Source<'_>, mut table: RawTable) -> Result<ParsedFile, ResultsError> {
    fields::add_fields_of_objects(source, &mut table);
    source.add_table_to_totals(&table)?;
    Ok(ParsedFile::Rows(table))
}
