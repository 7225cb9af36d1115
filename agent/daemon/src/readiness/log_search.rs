//! Searches a worker's output for a text, which may be split across writes.

use runyard_runtime::WorkerDir;
use runyard_runtime::spool::{OutputStream, RecordBody, SpoolReader};
use runyard_support::error_chain;

/// Bytes read from the spool at a time.
const READ_BYTES: usize = 256 << 10;
/// Reads per call, so that a worker that never stops writing cannot hold a thread.
const READS_MAX: usize = 256;

/// A search that continues where its last call ended.
#[derive(Debug)]
pub(super) struct LogSearch {
    reader: SpoolReader,
    stdout: StreamSearch,
    stderr: StreamSearch,
}

impl LogSearch {
    /// Starts after the notices that the shim writes first, which are not the replica's output.
    pub(super) fn open(worker: &WorkerDir) -> Result<Self, String> {
        let notices = worker.spec().map_err(|error| error_chain(&error))?.log_notices;
        let start: usize = notices.iter().map(|line| "runyard: \n".len() + line.len()).sum();
        Ok(Self {
            reader: SpoolReader::open(worker.path().join("spool")).read_from(start as u64),
            stdout: StreamSearch::default(),
            stderr: StreamSearch::default(),
        })
    }

    /// Reads the new output and returns whether `text` has appeared. Blocks.
    pub(super) fn finds(&mut self, text: &str) -> Result<bool, String> {
        for _ in 0..READS_MAX {
            let records = self.reader.poll_new(READ_BYTES).map_err(|error| error_chain(&error))?;
            if records.is_empty() {
                break;
            }

            for record in records {
                let RecordBody::Data(data) = record.body else {
                    // A match cannot span a gap.
                    (self.stdout, self.stderr) = Default::default();
                    continue;
                };
                let stream = match record.stream {
                    OutputStream::Stdout => &mut self.stdout,
                    OutputStream::Stderr => &mut self.stderr,
                    OutputStream::Shim => continue,
                };
                if stream.finds(text, &data) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// The end of one stream, no longer than the text, in which a match may have begun.
#[derive(Debug, Default)]
struct StreamSearch(Vec<u8>);

impl StreamSearch {
    fn finds(&mut self, text: &str, chunk: &[u8]) -> bool {
        self.0.extend_from_slice(chunk);
        let has_match = String::from_utf8_lossy(&self.0).contains(text);
        self.0.drain(..self.0.len().saturating_sub(text.len()));
        has_match
    }
}

#[cfg(test)]
mod tests {
    use runyard_runtime::SpoolLimits;
    use runyard_runtime::spool::SpoolWriter;

    use super::*;

    #[test]
    fn text_is_found_although_the_other_stream_interrupts_its_line() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut spool = SpoolWriter::new(dir.path(), SpoolLimits::default());
        spool.write(OutputStream::Stdout, 1, b"loading...");
        spool.write(OutputStream::Shim, 2, b"\n");
        spool.write(OutputStream::Stderr, 2, b"warning\n");
        spool.write(OutputStream::Stdout, 3, b" done\n");

        let (stdout, stderr) = Default::default();
        let mut search = LogSearch { reader: SpoolReader::open(dir.path()), stdout, stderr };
        assert_eq!(search.finds("loading... done"), Ok(true));
    }

    #[test]
    fn text_is_found_with_its_last_byte_however_the_output_is_split() {
        let output = "modèle pas prêt; modèle prêt".as_bytes();
        for size in 1..=output.len() {
            let mut search = StreamSearch::default();
            let found = output.chunks(size).position(|chunk| search.finds("modèle prêt", chunk));
            assert_eq!(found, Some((output.len() - 1) / size), "chunks of {size}");
        }
    }
}
