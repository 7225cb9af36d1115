//! Copies a server's output from its spool to the text file that its stage prints, for workers that
//! an agent of release 0.6 started. The shim of a later worker reads that spool itself.
//!
//! The text depends only on the spool, so a restarted agent writes the same bytes to the same offsets.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use runyard_runtime::spool::{RecordBody, SpoolReader};
use runyard_text::SERVER_PREFIX;

/// Bytes read from the spool at a time.
const READ_BYTES: usize = 256 << 10;
/// Size limit for the relayed text. It is below the part of a spool that its quota never drops.
const TEXT_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug)]
pub(super) struct LogRelay {
    reader: SpoolReader,
    path: PathBuf,
    /// The text that belongs at `offset`, and is not written yet.
    pending: Vec<u8>,
    offset: u64,
    is_in_line: bool,
}

impl LogRelay {
    pub(super) fn new(spool: PathBuf, path: PathBuf) -> Self {
        let reader = SpoolReader::open(spool);
        Self { reader, path, pending: Vec::new(), offset: 0, is_in_line: false }
    }

    /// Copies the new output. After an error, the next call tries again. Blocks.
    pub(super) fn advance(mut self) -> Self {
        if let Err(error) = self.copy() {
            tracing::debug!(%error, "failed to copy the output of an evaluation server");
        }
        self
    }

    fn copy(&mut self) -> std::io::Result<()> {
        while self.offset < TEXT_BYTES_MAX {
            if self.pending.is_empty() {
                self.read()?;
            }
            if self.pending.is_empty() {
                break;
            }

            let file = std::fs::File::options().write(true).open(&self.path)?;
            file.write_all_at(&self.pending, self.offset)?;
            self.offset += std::mem::take(&mut self.pending).len() as u64;
        }
        Ok(())
    }

    fn read(&mut self) -> std::io::Result<()> {
        for record in self.reader.poll_new(READ_BYTES).map_err(std::io::Error::other)? {
            let RecordBody::Data(data) = record.body else { continue };
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                if !self.is_in_line {
                    self.pending.extend_from_slice(SERVER_PREFIX.as_bytes());
                }
                self.pending.extend_from_slice(part);
                self.is_in_line = !part.ends_with(b"\n");
            }
        }
        if self.offset + self.pending.len() as u64 >= TEXT_BYTES_MAX {
            self.pending.extend_from_slice(b"\nrunyard: the server's further output is omitted\n");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use runyard_runtime::SpoolLimits;
    use runyard_runtime::spool::{OutputStream, SpoolWriter};

    use super::*;

    #[test]
    fn each_line_is_copied_once_despite_a_write_error_and_a_restart() {
        let dir = tempfile::tempdir().expect("a folder");
        let log = dir.path().join("log");
        let start = || LogRelay::new(dir.path().to_owned(), log.clone()).advance();
        let mut spool = SpoolWriter::new(dir.path(), SpoolLimits::default());

        spool.write(OutputStream::Stdout, 1, b"one\ntw");
        let relay = start();
        fs_err::write(&log, "").expect("it is created");
        relay.advance();
        assert_eq!(fs_err::read_to_string(&log).expect("text"), "server | one\nserver | tw");

        spool.write(OutputStream::Stdout, 2, b"o\n");
        start();
        assert_eq!(fs_err::read_to_string(&log).expect("text"), "server | one\nserver | two\n");
    }
}
