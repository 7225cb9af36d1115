//! An in-memory buffer of the agent's own recent log lines, which users read through the
//! coordinator.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use runyard_proto::v1::LogPart;
use runyard_support::wall_ms;
use tokio::sync::watch;

/// Buffer capacity in bytes. The oldest lines are dropped first.
const CAPACITY_BYTES: usize = 1 << 20;
/// Longer events are truncated to this many bytes.
const EVENT_BYTES_MAX: usize = 16 << 10;

/// A writer that buffers the agent's log, one event per write. Clones share the buffer.
#[derive(Debug, Clone)]
pub struct AgentLogBuffer(Arc<LogBufferShared>);

#[derive(Debug)]
struct LogBufferShared {
    lines: Mutex<BufferedLines>,
    /// Notified on each event.
    written: watch::Sender<()>,
}

#[derive(Debug)]
struct BufferedLines {
    parts: VecDeque<LogPart>,
    bytes: usize,
    end_offset: u64,
}

impl Default for AgentLogBuffer {
    fn default() -> Self {
        // A reader that follows across a restart accepts only offsets beyond its position. Deriving
        // the first offset from the clock puts it past anything the old process reached, provided
        // that it logged under 1 MB/s.
        let end_offset = wall_ms().saturating_mul(1_000);
        let lines = Mutex::new(BufferedLines { parts: VecDeque::new(), bytes: 0, end_offset });
        Self(Arc::new(LogBufferShared { lines, written: watch::Sender::new(()) }))
    }
}

impl AgentLogBuffer {
    /// Returns the buffered events at or after `offset`.
    pub(crate) fn events_from(&self, offset: u64) -> Vec<LogPart> {
        let lines = self.lines();
        let first_index = lines.parts.partition_point(|part| part.offset < offset);
        lines.parts.range(first_index..).cloned().collect()
    }

    /// Returns a receiver that is notified on each event.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.written.subscribe()
    }

    fn lines(&self) -> MutexGuard<'_, BufferedLines> {
        self.0.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl io::Write for AgentLogBuffer {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let mut data = event[..event.len().min(EVENT_BYTES_MAX)].to_vec();
        if data.len() < event.len() {
            data.extend_from_slice("…\n".as_bytes());
        }

        let mut lines = self.lines();
        let (offset, len) = (lines.end_offset, data.len());
        let data = Bytes::from(data);
        lines.parts.push_back(LogPart {
            offset,
            at_ms: wall_ms(),
            stderr: true,
            data,
            cut_bytes: 0,
        });
        lines.end_offset += len as u64;
        lines.bytes += len;

        while lines.bytes > CAPACITY_BYTES
            && let Some(oldest) = lines.parts.pop_front()
        {
            lines.bytes -= oldest.data.len();
        }
        drop(lines);

        self.0.written.send_replace(());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn text(parts: &[LogPart]) -> String {
        parts.iter().map(|part| String::from_utf8_lossy(&part.data).into_owned()).collect()
    }

    #[test]
    fn agent_log_is_shared_by_clones_and_readable_from_an_offset() {
        let log = AgentLogBuffer::default();
        let mut writer = log.clone();
        writer.write_all(b"one\n").expect("kept");
        writer.write_all(b"two\n").expect("kept");
        let all = log.events_from(0);
        assert_eq!(text(&all), "one\ntwo\n");
        let next = all[0].offset + all[0].data.len() as u64;
        assert_eq!(text(&log.events_from(next)), "two\n");
        assert_eq!(text(&log.events_from(next + 4)), "");
    }

    #[test]
    fn agent_log_bounds_event_size_and_total_size() {
        let log = AgentLogBuffer::default();
        let mut writer = log.clone();
        writer.write_all(&vec![b'x'; 1 << 20]).expect("cut");
        let cut = log.events_from(0);
        assert!(cut[0].data.len() < EVENT_BYTES_MAX + 8 && cut[0].data.ends_with(b"\n"));
        for n in 0..20_000 {
            writer.write_all(format!("{n:0100}\n").as_bytes()).expect("kept");
        }
        let retained = log.events_from(0);
        let bytes: usize = retained.iter().map(|part| part.data.len()).sum();
        assert!(bytes <= CAPACITY_BYTES && bytes > CAPACITY_BYTES / 2, "{bytes}");
        assert!(text(&retained).ends_with("19999\n"));
    }
}
