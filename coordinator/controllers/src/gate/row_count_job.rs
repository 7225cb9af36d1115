//! The child process's third job: it counts the rows of a dataset's tables, which are as untrusted as
//! a gate's results.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};

use runyard_blobs::tree::FileEntry;
use runyard_requests::grpc_status::store_unavailable;
use runyard_tables::{Cell, Column, Contents, Position, ReadOptions, RowSink, Stop, TableFile};
use runyard_types::ProjectName;
use tonic::Status;

use super::child_process::count_in_child;
use super::job::{job_header, read_exactly, read_job};
use super::rows::stream_files;
use crate::context::ControllerContext;

/// The number of a file's rows, `None` if it is no table, or why it cannot be read.
pub(crate) type RowCount = Result<Option<u64>, String>;

/// Counts the rows of each of `files` in a child process. The inner error says why that has failed.
pub(crate) async fn count_rows(
    ctx: &ControllerContext,
    project: &ProjectName,
    files: &[&FileEntry],
) -> Result<Result<Vec<RowCount>, String>, Status> {
    let job = Vec::from_iter(files.iter().map(|file| (file.path.to_string(), file.size)));
    let contents = Vec::from_iter(files.iter().map(|file| file.chunks));

    let awaits_store = AtomicBool::new(false);
    let input =
        stream_files(&ctx.store, project, job_header(&job, job.len()), contents, &awaits_store);
    match count_in_child(&ctx.identity.executable, input).await {
        Ok(counts) => Ok(Ok(counts)),
        Err(_) if awaits_store.load(Ordering::Relaxed) => Err(store_unavailable()),
        // The remedies in the reason are those for a gate.
        Err(reason) => {
            tracing::warn!(%project, reason, "failed to count the rows of a dataset version");
            Ok(Err("reading its tables failed, or exceeded the limits of time and memory; the \
                    coordinator's log has the cause"
                .to_owned()))
        }
    }
}

/// Reads a job and its files from `input`, and counts the rows of each.
pub(super) fn count_job_rows(mut input: impl Read) -> Result<Vec<RowCount>, String> {
    let files: Vec<(String, u64)> = read_job(&mut input)?;
    let counts = files.iter().map(|(path, size)| {
        let bytes = read_exactly(&mut input, *size as usize)?;
        let file = TableFile::Memory(&bytes);
        Ok(match runyard_tables::read(path, file, ReadOptions::DATA, &mut NoColumns) {
            Ok(Contents::Table(report)) => Ok(Some(report.rows)),
            Ok(Contents::LeftOut(_)) => Ok(None),
            Err(error) => Err(error.to_string()),
        })
    });
    counts.collect()
}

/// Asks for no cell, so that the reader only counts.
struct NoColumns;

impl RowSink for NoColumns {
    fn add_column(&mut self, _column: Column<'_>) -> Result<bool, Stop> {
        Ok(false)
    }

    fn start_row(&mut self, _position: Position) -> Result<(), Stop> {
        Ok(())
    }

    fn cell(&mut self, _column: usize, _cell: Cell<'_>) -> Result<(), Stop> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_is_counted_whatever_the_others_hold() {
        let files = [("a.parquet", "no"), ("b.csv", "id,text\n1,\"x\ny\"\n2,z\n"), ("c", "text")];
        let job = Vec::from_iter(files.map(|(path, text)| (path, text.len() as u64)));
        let mut input = job_header(&job, files.len()).expect("it is small");
        input.extend(files.iter().flat_map(|(_, text)| text.bytes()));

        let counts = count_job_rows(input.as_slice()).expect("the input is complete");
        assert!(matches!(counts[..], [Err(_), Ok(Some(2)), Ok(None)]), "{counts:?}");
    }
}
