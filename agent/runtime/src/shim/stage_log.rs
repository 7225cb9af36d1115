//! Merges a stage's stdout, its stderr and its server's output into one log, in which no line has
//! output of two of them.

use std::path::Path;

use runyard_text::SERVER_PREFIX;

use crate::clock::{boottime_ms, utc_ms};
use crate::secrets::SecretMasker;
use crate::spool::{OutputStream, RecordBody, SpoolReader, SpoolWriter};

/// How often the server's output is copied while the stage prints nothing, and how long it waits
/// for the end of one of the stage's lines.
const SERVER_POLL_MS: u64 = 100;
/// Bytes of the server's output that are copied at a time.
const SERVER_READ_BYTES: usize = 4 << 20;
/// Size limit for the server's output. It is below the part of a spool that its quota never drops.
const SERVER_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogSource {
    Stage(OutputStream),
    Server,
}

/// Writes a worker's log.
#[derive(Debug)]
pub(super) struct StageLog {
    pub(super) spool: SpoolWriter,
    last_source: LogSource,
    last_byte: u8,
    server: Option<ServerOutput>,
}

#[derive(Debug)]
struct ServerOutput {
    reader: SpoolReader,
    /// Masks the stage's secrets. The server's shim has masked only the server's.
    masker: Option<SecretMasker>,
    read_at_ms: u64,
}

impl StageLog {
    pub(super) fn new(spool: SpoolWriter) -> Self {
        Self { spool, last_source: LogSource::Server, last_byte: b'\n', server: None }
    }

    /// Starts to copy the spool in `dir`, which need not exist yet.
    pub(super) fn follow_server(&mut self, dir: &Path, masker: Option<SecretMasker>) {
        self.server = Some(ServerOutput { reader: SpoolReader::open(dir), masker, read_at_ms: 0 });
    }

    /// Returns the time after which [`Self::copy_server_output`] is due again.
    pub(super) fn server_poll_ms(&self) -> Option<u64> {
        self.server.as_ref().map(|_| SERVER_POLL_MS)
    }

    /// Returns the stream of the stage that is in the middle of a line.
    pub(super) fn open_stream(&self) -> Option<OutputStream> {
        match self.last_source {
            LogSource::Stage(stream) if !is_line_end(self.last_byte) => Some(stream),
            LogSource::Stage(_) | LogSource::Server => None,
        }
    }

    /// Appends output of the stage.
    pub(super) fn write(&mut self, stream: OutputStream, at_ms: u64, data: &[u8]) {
        self.append(LogSource::Stage(stream), at_ms, data);
    }

    /// Copies what the server has written so far. Call it before the stage's output is read, which
    /// puts the two in order.
    pub(super) fn copy_server_output(&mut self) {
        let Some(server) = &self.server else { return };
        if self.open_stream().is_none() || boottime_ms() >= server.read_at_ms + SERVER_POLL_MS {
            self.copy_server_part();
        }
    }

    /// Copies the rest of the server's output, and writes the end record.
    pub(super) fn finish(&mut self) {
        while self.copy_server_part() {}
        self.stop_following_server();
        self.spool.finish(utc_ms());
    }

    /// Returns whether there may be more. After an error, the next call tries again.
    fn copy_server_part(&mut self) -> bool {
        let Some(server) = &mut self.server else { return false };
        server.read_at_ms = boottime_ms();
        let mut data = Vec::new();
        for record in server.reader.poll_new(SERVER_READ_BYTES).unwrap_or_default() {
            if let RecordBody::Data(bytes) = record.body {
                data.extend(bytes);
            }
        }
        let may_have_more = data.len() >= SERVER_READ_BYTES;
        let (has_ended, is_full) =
            (server.reader.ended(), server.reader.offset() >= SERVER_BYTES_MAX);
        if let Some(masker) = &mut server.masker {
            data = masker.push(&data);
        }

        self.append(LogSource::Server, utc_ms(), &data);
        if has_ended || is_full {
            self.stop_following_server();
        }
        if is_full {
            self.append(LogSource::Server, utc_ms(), b"\n[runyard omits further output]\n");
        }
        may_have_more
    }

    fn stop_following_server(&mut self) {
        if let Some(mut masker) = self.server.take().and_then(|server| server.masker) {
            self.append(LogSource::Server, utc_ms(), &masker.finish());
        }
    }

    fn append(&mut self, source: LogSource, at_ms: u64, data: &[u8]) {
        let Some(&last_byte) = data.last() else { return };
        if source != self.last_source && !is_line_end(self.last_byte) {
            // The newline is in neither stream, so that a search of one sees what the stage wrote.
            self.spool.write(OutputStream::Shim, at_ms, b"\n");
            self.last_byte = b'\n';
        }

        match source {
            LogSource::Stage(stream) => self.spool.write(stream, at_ms, data),
            LogSource::Server => {
                // A spool's records are no larger than one read from a pipe.
                for part in with_prefixes(data, self.last_byte).chunks(64 << 10) {
                    self.spool.write(OutputStream::Stderr, at_ms, part);
                }
            }
        }
        (self.last_source, self.last_byte) = (source, last_byte);
    }
}

/// A carriage return counts, because the text after it replaces the line.
fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Marks each line, and each state of a progress bar, as the server's. `previous` is the byte before
/// `data`.
fn with_prefixes(data: &[u8], mut previous: u8) -> Vec<u8> {
    let mut text = Vec::with_capacity(data.len());
    for &byte in data {
        // A line end after a carriage return must not replace the text with a bare prefix.
        if previous == b'\n' || (previous == b'\r' && !is_line_end(byte)) {
            text.extend_from_slice(SERVER_PREFIX.as_bytes());
        }
        text.push(byte);
        previous = byte;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::StageSecrets;
    use crate::spec::SpoolLimits;

    fn spool() -> (tempfile::TempDir, SpoolWriter) {
        let dir = tempfile::tempdir().expect("a folder");
        let writer = SpoolWriter::new(dir.path(), SpoolLimits::default());
        (dir, writer)
    }

    fn text(dir: &Path, stream: Option<OutputStream>) -> String {
        let mut records = SpoolReader::open(dir).poll_new(1 << 20).expect("readable");
        records.retain(|record| stream.is_none_or(|stream| stream == record.stream));
        let bytes = records.into_iter().flat_map(|record| match record.body {
            RecordBody::Data(bytes) => bytes,
            _ => Vec::new(),
        });
        String::from_utf8(bytes.collect()).expect("text")
    }

    #[test]
    fn one_stream_never_continues_the_line_of_another_and_keeps_its_own_bytes() {
        let (dir, writer) = spool();
        let mut log = StageLog::new(writer);
        log.write(OutputStream::Stdout, 1, b"load");
        log.write(OutputStream::Stdout, 1, b"ing");
        log.write(OutputStream::Stderr, 1, b"Traceback\n");
        log.write(OutputStream::Stdout, 1, b" done\n");
        assert_eq!(text(dir.path(), None), "loading\nTraceback\n done\n");
        assert_eq!(text(dir.path(), Some(OutputStream::Stdout)), "loading done\n");
        assert_eq!(text(dir.path(), Some(OutputStream::Stderr)), "Traceback\n");
    }

    #[test]
    fn server_lines_are_marked_masked_and_in_order_with_those_of_the_stage() {
        let ((dir, writer), (server_dir, mut server)) = (spool(), spool());
        let mut log = StageLog::new(writer);
        log.follow_server(server_dir.path(), StageSecrets::default().masker(&["hunter2".into()]));

        server.write(OutputStream::Stdout, 1, b"1%\r2%\r");
        log.copy_server_output();
        server.write(OutputStream::Stdout, 1, b"\nkey hunter2\ntw");
        log.copy_server_output();
        log.write(OutputStream::Stderr, 2, b"KeyError\n50%");
        server.write(OutputStream::Stdout, 3, b"o\n");
        log.finish();
        let lines = "server | 1%\rserver | 2%\r\nserver | key ***\nserver | tw\nKeyError\n50%\nserver | o\n";
        assert_eq!(text(dir.path(), None), lines);
    }
}
