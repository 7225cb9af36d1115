//! Finds the dated labels that reach so far back that the capture needs `labels.within`.

use runyard_tables::quote_cell;
use runyard_types::DurationMs;

use crate::file_name::TimeSpan;
use crate::labels::Entry;

/// The longest span without `labels.delay`. A label's time is often only a date.
const SPAN_MAX_DEFAULT: DurationMs = DurationMs(86_400_000);

/// The times of the rows that have each dated label.
#[derive(Debug)]
pub(super) struct LabelledSpans {
    /// How far apart the rows of one label may be.
    pub(super) span_max: DurationMs,
    /// By entry.
    spans: Vec<Option<TimeSpan>>,
}

impl LabelledSpans {
    pub(super) fn new(entries: usize) -> Self {
        Self { span_max: SPAN_MAX_DEFAULT, spans: vec![None; entries] }
    }

    pub(super) fn add_row(&mut self, entry: usize, time_ms: u64) {
        let span =
            self.spans[entry].get_or_insert(TimeSpan { first_ms: time_ms, last_ms: time_ms });
        span.first_ms = span.first_ms.min(time_ms);
        span.last_ms = span.last_ms.max(time_ms);
    }

    /// Returns the cause and the remedy if the rows of a label are too far apart.
    pub(super) fn describe(&self, entries: &[Entry]) -> Option<String> {
        let spans = entries.iter().zip(&self.spans).filter_map(|(it, span)| Some((it, (*span)?)));
        let mut long = spans.filter(|(_, span)| span.last_ms - span.first_ms > self.span_max.0);
        let (entry, span) = long.next()?;
        Some(format!(
            "labels whose rows span more than {}: {}, such as that of {} (rows from {span}), so old \
             rows would get later outcomes; set `capture.labels.within` to the time for which an \
             outcome counts, as in \"leaves within 30 days\", or to `all`, and deploy that",
            self.span_max,
            1 + long.count(),
            quote_cell(&entry.id)
        ))
    }
}
