//! Tests windows and searches on logs that are cut into records and segments at any place.

use std::cell::Cell;
use std::collections::HashMap;

use runyard_blobs::segment::{Segment, SegmentRecord, SegmentRef, SegmentWriter};
use runyard_types::Digest;

use super::assembler::LogLine;
use super::index::LINE_BYTES_MAX;
use super::*;

/// A log in memory that counts how many sealed segments are loaded.
#[derive(Default)]
struct TestLog {
    sealed: Vec<SegmentRef>,
    live: Vec<Segment>,
    blobs: HashMap<Digest, Bytes>,
    loads: Cell<usize>,
}

impl TestLog {
    /// Cuts `text` into records and segments of the given sizes. The last segment is live.
    fn of(text: &[u8], record_bytes: usize, segment_bytes: usize) -> Self {
        let mut log = Self::default();
        for part in text.chunks(segment_bytes) {
            log.seal(part.chunks(record_bytes).map(|data| (data, 0)));
        }
        let last = log.sealed.pop().map(|it| Segment::open(log.blobs[&it.digest].clone()));
        log.live.extend(last.map(|opened| opened.expect("a segment")));
        log
    }

    /// Appends a segment. Each record is its data and its dropped bytes, and its time is its offset.
    fn seal<'a>(&mut self, records: impl IntoIterator<Item = (&'a [u8], u64)>) {
        let from = self.sealed.last().map_or(0, |last| last.to);
        let mut writer = SegmentWriter::new(from).expect("a writer");
        for (data, cut_bytes) in records {
            let (offset, data) = (writer.end(), Bytes::copy_from_slice(data));
            let record = SegmentRecord {
                offset,
                at_ms: offset,
                stderr: false,
                data,
                dropped_bytes: cut_bytes,
            };
            writer.push(&record).expect("in order");
        }
        let (to, lines) = (writer.end(), writer.lines());
        let bytes = writer.finish().expect("a segment");
        let digest = Digest::of(&bytes);
        self.sealed.push(SegmentRef { from, to, digest, lines, last_at_ms: 0 });
        self.blobs.insert(digest, bytes);
    }

    fn read<T>(&self, read: impl FnOnce(&LogIndex<'_>) -> Result<T, Status>) -> T {
        let load = |digest: Digest| {
            self.loads.set(self.loads.get() + 1);
            Ok(self.blobs[&digest].clone())
        };
        read(&LogIndex::new(&self.sealed, self.live.clone(), &load)).expect("it reads")
    }

    fn texts(&self, from: u64, count: usize) -> Vec<String> {
        self.read(|log| log.window(from, count)).into_iter().map(|line| line.text).collect()
    }
}

#[test]
fn line_numbers_do_not_depend_on_segments_or_on_later_output() {
    let text = "one\n\n€ two\r\n\n\n10%\r50%\r100%\r\nlast";
    let lines = ["one", "", "€ two", "", "", "100%", "last"];
    for (record, segment) in [(1, 1), (1, 4), (2, 5), (3, 100), (100, 100)] {
        let log = TestLog::of(text.as_bytes(), record, segment);
        for from in 0..10 {
            let expected: Vec<_> = lines.iter().copied().skip(from).take(3).collect();
            assert_eq!(log.texts(from as u64, 3), expected, "{record} {segment} from {from}");
        }
        for end in 0..=text.len() {
            let written = &text.as_bytes()[..end];
            let log = TestLog::of(written, record, segment);
            let (total, shown) = (log.read(|log| log.line_count()), log.texts(0, 100));
            assert_eq!(total, written.split_inclusive(|byte| *byte == b'\n').count() as u64);
            assert_eq!(shown.len() as u64, total);
            let finished = shown.len().saturating_sub(1);
            assert_eq!(shown[..finished], lines[..finished]);
        }
    }
}

#[test]
fn window_in_a_long_log_loads_only_its_segments() {
    let text: String = (0..200_000).map(|n| format!("line {n:06}\n")).collect();
    // Each segment has three blocks and 50,000 lines.
    let log = TestLog::of(text.as_bytes(), 4_001, 600_000);
    for (from, loads) in [(0, 1), (71_000, 1), (99_990, 2), (100_000, 2), (199_990, 0)] {
        log.loads.set(0);
        let expected = (from..200_000).take(2_000).map(|n| format!("line {n:06}"));
        assert_eq!(log.texts(from, 2_000), expected.collect::<Vec<_>>());
        assert_eq!(log.loads.get(), loads, "from {from}");
    }
}

#[test]
fn long_line_is_cut_with_a_mark_and_its_middle_is_not_read() {
    let long = "€".repeat(1_000_000);
    let bar: String = (0..=300_000).map(|n| format!("\r{n:06} it")).collect();
    let log = TestLog::of(format!("a\n{long}\n{bar}\nz\n").as_bytes(), 1_000, 20_000);
    let cut = format!("{} [… 2.9 MB more in this line]", "€".repeat(LINE_BYTES_MAX / 3));
    assert_eq!(log.texts(0, 9), ["a", cut.as_str(), "300000 it", "z"]);
    assert!(log.loads.get() < 8, "{} of {} segments", log.loads.get(), log.sealed.len());
}

#[test]
fn dropped_output_is_marked_and_adds_no_line() {
    let mut log = TestLog::default();
    log.seal([(&b"a\nb"[..], 2_000), (b"c\n", 0), (b"", 5_000)]);
    let marked = ["a", "bc [… 2 kB of log output dropped]", " [… 5 kB of log output dropped]"];
    assert_eq!(log.texts(0, 9), marked);
    assert_eq!(log.read(|log| log.line_count()), 3);
    assert_eq!(log.read(|log| log.window(2, 1))[0].at_ms, 2_005);
}

#[test]
fn server_lines_can_be_hidden_and_do_not_displace_the_error() {
    let requests = "server | \"POST / HTTP/1.1\" 200\n".repeat(300);
    let text = format!("server | up\nasking\n{requests}KeyError\n{requests}");
    let log = TestLog::of(text.as_bytes(), 7, 999);
    let texts = |lines: Vec<LogLine>| lines.into_iter().map(|line| line.text).collect::<Vec<_>>();
    let failure = log.read(|log| log.failure(log.line_count()?, 8));
    assert_eq!(texts(failure), ["server | up", "asking", "KeyError"]);

    let load = |digest: Digest| Ok(log.blobs[&digest].clone());
    let hidden =
        LogIndex::new(&log.sealed, log.live.clone(), &load).without_server().expect("small");
    assert_eq!(hidden.line_count().expect("it reads"), 2);
    assert_eq!(texts(hidden.window(1, 9).expect("it reads")), ["KeyError"]);
    assert_eq!(hidden.search("error", 0, 9).expect("it reads"), (vec![1], None));
}

#[test]
fn search_ignores_case_and_colours_and_continues_without_gaps() {
    let far = format!("{}error: x", "y".repeat(2 * LINE_BYTES_MAX));
    let text = format!("Error: X\nno\n\x1b[31mERROR\x1b[0m: x\nerror: x\rgone\n{far}\nerror: x");
    let log = TestLog::of(text.as_bytes(), 5, 999);
    for limit in [1, 2, 100] {
        let (mut all, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let (found, then) = log.read(|log| log.search("eRRor: x", from, limit));
            assert!(found.len() <= limit && then.is_none_or(|then| then > from));
            all.extend(found);
            next = then;
        }
        assert_eq!(all, [0, 2, 4, 5]);
    }
}
