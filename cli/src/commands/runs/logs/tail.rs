//! Implements `--tail`. The coordinator sends at least the requested number of lines per worker,
//! and the client trims the excess.

use std::collections::{BTreeMap, VecDeque};

use runyard_proto::v1::LogRecord;

/// Buffers the log's backlog and keeps only the last lines of each worker.
#[derive(Debug)]
pub(crate) struct TailFilter {
    lines: usize,
    kept: BTreeMap<String, WorkerTail>,
}

/// The buffered tail of one worker's log.
#[derive(Debug, Default)]
struct WorkerTail {
    records: VecDeque<LogRecord>,
    /// Number of newlines in `records`.
    ends: usize,
}

impl TailFilter {
    /// Creates a filter that keeps the last `lines` lines of each worker.
    pub(crate) fn new(lines: u64) -> Self {
        Self { lines: usize::try_from(lines).unwrap_or(usize::MAX), kept: BTreeMap::new() }
    }

    /// Returns `true` if no record has been buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Buffers a backlog record.
    pub(crate) fn push(&mut self, record: LogRecord) {
        let kept = self.kept.entry(record.worker.clone()).or_default();
        kept.ends += ends(&record);
        kept.records.push_back(record);
        // Drop the oldest record once the later ones hold enough lines, not counting a partial
        // line.
        while let Some(first) = kept.records.front()
            && kept.records.len() > 1
            && kept.ends - ends(first) > self.lines
        {
            kept.ends -= ends(first);
            kept.records.pop_front();
        }
    }

    /// Removes and returns the last lines of every worker, ordered by worker key.
    pub(crate) fn take(&mut self) -> Vec<LogRecord> {
        let lines = self.lines;
        std::mem::take(&mut self.kept).into_values().flat_map(|kept| kept.cut(lines)).collect()
    }
}

impl WorkerTail {
    fn cut(mut self, lines: usize) -> VecDeque<LogRecord> {
        // A final line without a newline counts as a line.
        let last = self.records.iter().rev().find_map(|record| record.data.last());
        let unfinished = usize::from(last.is_some_and(|last| *last != b'\n'));
        let mut surplus = (self.ends + unfinished).saturating_sub(lines);
        while surplus > 0 {
            let Some(first) = self.records.front_mut() else { break };
            match first.data.iter().position(|b| *b == b'\n') {
                Some(at) => {
                    first.data = first.data.slice(at + 1..);
                    first.offset += at as u64 + 1;
                    surplus -= 1;
                }
                // A record without a newline is dropped along with the rest of its line, unless it
                // ends the log.
                None if first.end => break,
                None => drop(self.records.pop_front()),
            }
        }
        self.records
    }
}

fn ends(record: &LogRecord) -> usize {
    record.data.iter().filter(|b| **b == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last(lines: u64, parts: &[&str]) -> String {
        let mut tail = TailFilter::new(lines);
        for part in parts {
            let data = bytes::Bytes::copy_from_slice(part.as_bytes());
            tail.push(LogRecord { worker: "w".into(), data, ..Default::default() });
        }
        let text = tail.take().iter().flat_map(|record| record.data.to_vec()).collect::<Vec<u8>>();
        String::from_utf8(text).expect("UTF-8")
    }

    #[test]
    fn tail_keeps_exactly_last_lines_for_any_record_boundaries() {
        let text = "one\ntwo\nthree\nfour\nfive";
        for lines in 1..=5 {
            let expected: Vec<&str> = text.split('\n').rev().take(lines).collect();
            let expected: Vec<&str> = expected.into_iter().rev().collect();
            for cut in 0..=text.len() {
                for cut2 in cut..=text.len() {
                    let parts = [&text[..cut], &text[cut..cut2], &text[cut2..]];
                    assert_eq!(last(lines as u64, &parts), expected.join("\n"), "{parts:?}");
                }
            }
        }
        assert_eq!(last(9, &["a\nb\n"]), "a\nb\n");
        assert_eq!(last(1, &["a\n", "b\n"]), "b\n");
    }

    #[test]
    fn tail_filter_memory_is_bounded() {
        let mut tail = TailFilter::new(3);
        for _ in 0..10_000 {
            let data = bytes::Bytes::from_static(b"line\n");
            tail.push(LogRecord { worker: "w".into(), data, ..Default::default() });
        }
        assert!(tail.kept["w"].records.len() <= 4);
    }
}
