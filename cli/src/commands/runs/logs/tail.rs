//! Implements `--tail`. The coordinator sends at least the requested number of lines per worker,
//! and the client trims the excess. A progress bar counts as one line, in its last state.
//!
//! In a record, `cut_bytes` counts output that was dropped, and `end` marks the end of the log.

use std::collections::{BTreeMap, VecDeque};

use runyard_output::TailScreen;
use runyard_proto::v1::LogRecord;

/// Buffers the log's backlog and keeps only the last lines of each worker.
#[derive(Debug)]
pub(crate) struct TailFilter {
    lines: usize,
    tails: BTreeMap<String, WorkerTail>,
}

/// The buffered tail of one worker's log.
#[derive(Debug)]
struct WorkerTail {
    /// The last records as they arrived. Once the log has redrawn a line, as progress bars do, only the
    /// last record is kept and `screen` supplies the lines.
    records: VecDeque<LogRecord>,
    /// Number of newlines in `records`.
    newlines: usize,
    /// The last lines after all redraws, each tagged with its record's `(offset, at_ms, stderr)`.
    screen: TailScreen<(u64, u64, bool)>,
    /// The offset and size of the last gap in the log, where output was dropped.
    gap: Option<(u64, u64)>,
}

impl TailFilter {
    /// Creates a filter that keeps the last `lines` lines of each worker.
    pub(crate) fn new(lines: u64) -> Self {
        Self { lines: usize::try_from(lines).unwrap_or(usize::MAX), tails: BTreeMap::new() }
    }

    /// Returns `true` if no record has been buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.tails.is_empty()
    }

    /// Buffers a backlog record.
    pub(crate) fn push(&mut self, record: LogRecord) {
        let tail = self.tails.entry(record.worker.clone()).or_insert_with(|| WorkerTail {
            records: VecDeque::new(),
            newlines: 0,
            screen: TailScreen::new(self.lines, usize::MAX),
            gap: None,
        });

        tail.screen.push(&record.data, &(record.offset, record.at_ms, record.stderr));
        if record.cut_bytes > 0 {
            tail.gap = Some((record.offset, record.cut_bytes));
        }
        if tail.screen.has_redraws() {
            tail.records.clear();
            tail.newlines = 0;
        }
        tail.newlines += count_newlines(&record);
        tail.records.push_back(record);

        // Drop the oldest record once the later ones hold enough lines, not counting a partial
        // line.
        while let Some(first) = tail.records.front()
            && tail.records.len() > 1
            && tail.newlines - count_newlines(first) > self.lines
        {
            tail.newlines -= count_newlines(first);
            tail.records.pop_front();
        }
    }

    /// Removes and returns the last lines of every worker, ordered by worker key.
    pub(crate) fn take(&mut self) -> Vec<LogRecord> {
        let lines = self.lines;
        std::mem::take(&mut self.tails)
            .into_values()
            .flat_map(|tail| tail.last_lines(lines))
            .collect()
    }
}

impl WorkerTail {
    /// Returns one record for each line of the screen.
    fn screen_records(mut self) -> VecDeque<LogRecord> {
        let last = self.records.pop_back().unwrap_or_default();
        let template = LogRecord { data: Default::default(), cut_bytes: 0, ..last };
        let record = |data: Vec<u8>, (offset, at_ms, stderr): (u64, u64, bool)| LogRecord {
            data: data.into(),
            offset,
            at_ms,
            stderr,
            end: false,
            ..template.clone()
        };

        let lines = self.screen.finish().into_iter();
        let mut records: VecDeque<_> = lines.map(|line| record(line.bytes, line.tag)).collect();
        if let Some((offset, bytes)) = self.gap
            && let Some(after_gap @ 1..) = records.iter().position(|line| line.offset >= offset)
        {
            records[after_gap].cut_bytes = bytes;
        }

        match records.back_mut() {
            Some(line) => line.end = template.end,
            None => records.push_back(template),
        }
        records
    }

    fn last_lines(mut self, lines: usize) -> VecDeque<LogRecord> {
        if self.screen.has_redraws() {
            return self.screen_records();
        }

        // A final line without a newline counts as a line.
        let last = self.records.iter().rev().find_map(|record| record.data.last());
        let unfinished = usize::from(last.is_some_and(|last| *last != b'\n'));
        let mut surplus = (self.newlines + unfinished).saturating_sub(lines);
        while surplus > 0 {
            let Some(first) = self.records.front_mut() else { break };
            match first.data.iter().position(|b| *b == b'\n') {
                Some(newline) => {
                    first.data = first.data.slice(newline + 1..);
                    first.offset += newline as u64 + 1;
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

fn count_newlines(record: &LogRecord) -> usize {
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
    fn progress_bar_is_one_line_and_crlf_is_kept() {
        let bars = "\router\n\rinner\x1b[A".repeat(100);
        let parts = ["old\nstart\n", bars.as_str(), "\rdone\n", "\r1%\r2%\nError\n"];
        assert_eq!(last(4, &parts), "start\ndone\n2%\nError\n");
        assert_eq!(last(2, &["a\r\nb\r", "\nc\r\n"]), "b\r\nc\r\n");
    }

    #[test]
    fn tail_filter_memory_is_bounded() {
        let mut tail = TailFilter::new(3);
        for _ in 0..10_000 {
            let data = bytes::Bytes::from_static(b"line\n");
            tail.push(LogRecord { worker: "w".into(), data, ..Default::default() });
        }
        assert!(tail.tails["w"].records.len() <= 4);
    }
}
