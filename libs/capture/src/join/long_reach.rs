//! Finds the dated labels that reach so far back that the capture seems to lack `labels.within`.

use runyard_tables::quote_cell;

use crate::file_name::TimeSpan;
use crate::labels::Entry;

/// The times of the rows that have each dated label.
#[derive(Debug)]
pub(super) struct LabelledSpans {
    delay_ms: u64,
    /// By entry.
    spans: Vec<Option<TimeSpan>>,
}

impl LabelledSpans {
    pub(super) fn new(delay_ms: u64, entries: usize) -> Self {
        Self { delay_ms, spans: vec![None; entries] }
    }

    pub(super) fn add_row(&mut self, entry: usize, time_ms: u64) {
        let span =
            self.spans[entry].get_or_insert(TimeSpan { first_ms: time_ms, last_ms: time_ms });
        span.first_ms = span.first_ms.min(time_ms);
        span.last_ms = span.last_ms.max(time_ms);
    }

    /// Returns a warning if the rows of a label span more than the delay.
    pub(super) fn warning(&self, entries: &[Entry]) -> Option<String> {
        let spans = entries.iter().zip(&self.spans).filter_map(|(it, span)| Some((it, (*span)?)));
        let mut long = spans.filter(|(_, span)| span.last_ms - span.first_ms > self.delay_ms);
        let (entry, span) = long.next()?;
        Some(format!(
            "labels whose rows span more than `delay`: {}, such as that of {} (rows from {span}); \
             if an outcome counts only for some time before it, as in \"leaves within 30 days\", set \
             `capture.labels.within`, and send all labels again",
            1 + long.count(),
            quote_cell(&entry.id)
        ))
    }
}
