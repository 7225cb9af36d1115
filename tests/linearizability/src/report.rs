//! Human-readable reports of a check's results.

use std::fmt;

use crate::check::{CheckLimits, Verdict, in_parallel};
use crate::explain::Counterexample;
use crate::history::{CallOutcome, History, HistoryEvent};
use crate::runyard::objects;

/// Maximum timeline rows for conflicting operations (few, unless the explanation timed out) and for
/// other operations.
const WITH_MAX: usize = 20;
const AROUND_MAX: usize = 10;

/// The result of checking a history.
#[derive(Debug)]
pub struct HistoryReport<'a> {
    history: &'a History,
    /// Number of aliases, runs and run number sequences that were checked.
    pub objects: usize,
    /// Objects that are not linearizable, with their counterexamples.
    pub invalid: Vec<(String, Counterexample<String>)>,
    /// Objects that could not be decided within the limits.
    pub timed_out: Vec<String>,
}

impl History {
    /// Checks whether the history is linearizable: whether all responses fit one sequential order
    /// that respects real time.
    pub fn check(&self, limits: CheckLimits) -> HistoryReport<'_> {
        let objects = objects(self);
        let verdicts = in_parallel(&objects, limits, |object, limits, deadline| {
            object.check(limits, deadline)
        });
        let mut report = HistoryReport {
            history: self,
            objects: objects.len(),
            invalid: vec![],
            timed_out: vec![],
        };
        for (object, verdict) in objects.into_iter().zip(verdicts) {
            match verdict {
                Verdict::Valid => {}
                Verdict::Invalid(clash) => report.invalid.push((object.name, clash)),
                Verdict::TimedOut => report.timed_out.push(object.name),
            }
        }
        report
    }
}

impl HistoryReport<'_> {
    /// Returns whether every object was decided and is linearizable.
    pub fn is_valid(&self) -> bool {
        self.invalid.is_empty() && self.timed_out.is_empty()
    }
}

impl fmt::Display for HistoryReport<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operations = self.history.events.len();
        let word = match (self.invalid.is_empty(), self.timed_out.is_empty()) {
            (false, _) => "invalid",
            (true, false) => "timed out",
            (true, true) => "valid",
        };
        let objects = if self.objects == 1 { "object" } else { "objects" };
        writeln!(f, "{word}: {operations} operations on {} {objects}", self.objects)?;
        for name in &self.timed_out {
            writeln!(f, "\n{name}: not decided in time")?;
        }
        for (name, clash) in &self.invalid {
            writeln!(f, "\n{name}: its operations have no order")?;
            self.explain(f, clash)?;
        }
        Ok(())
    }
}

impl HistoryReport<'_> {
    fn explain(&self, f: &mut fmt::Formatter<'_>, clash: &Counterexample<String>) -> fmt::Result {
        let state = clash.state.as_deref().unwrap_or("unknown");
        writeln!(f, "  the first {} answers have one, after which it is: {state}", clash.fitting)?;
        match clash.with.len() {
            0 => writeln!(f, "  the next (!) fits nowhere, whatever the others did:")?,
            _ => writeln!(
                f,
                "  the next (!) fits nowhere beside these (*), whatever the others did:"
            )?,
        }
        // The operations that started last are the most informative.
        let last = |ids: &[usize], count| ids[ids.len().saturating_sub(count)..].to_vec();
        let mut rows = last(&clash.with, WITH_MAX);
        rows.extend(last(&clash.around, AROUND_MAX));
        let more = clash.with.len() + clash.around.len() - rows.len();
        rows.push(clash.culprit);
        rows.sort_unstable();
        self.timeline(f, clash, &rows)?;
        match more {
            0 => Ok(()),
            more => writeln!(f, "  and {more} more"),
        }
    }

    /// Writes one row per operation, with its invocation time and a bar: `[--]` from invocation to
    /// response, or `[--?` if it was still pending at the culprit's response. Each invocation and
    /// response has its own column, so the bars show order, not duration.
    fn timeline(
        &self,
        f: &mut fmt::Formatter<'_>,
        clash: &Counterexample<String>,
        rows: &[usize],
    ) -> fmt::Result {
        let events = &self.history.events;
        let last = answered_at(&events[clash.culprit]).unwrap_or(u64::MAX);
        let end = |event: &HistoryEvent| answered_at(event).filter(|at| *at <= last);
        // At equal times, invocations sort first, so the operations count as concurrent.
        let mut moments: Vec<(u64, bool)> = Vec::new();
        for event in rows.iter().map(|row| &events[*row]) {
            moments.push((event.called_at_ns, false));
            moments.extend(end(event).map(|at| (at, true)));
        }
        moments.sort_unstable();
        moments.dedup();
        let column = |moment| 2 * moments.partition_point(|other| *other < moment);
        let width = 2 * moments.len();
        for row in rows {
            let event = &events[*row];
            let mark = match *row {
                row if row == clash.culprit => '!',
                row if clash.with.contains(&row) => '*',
                _ => ' ',
            };
            let (from, (to, close)) = (
                column((event.called_at_ns, false)),
                end(event).map_or((width, '?'), |at| (column((at, true)), ']')),
            );
            let later = if end(event) == answered_at(event) { "" } else { "later: " };
            let bar = format!("{:from$}[{:-<dashes$}{close}", "", "", dashes = to - from - 1);
            writeln!(
                f,
                "  {mark} {:>9.3} s  client {:<3} {bar:<width$}  {} -> {later}{}",
                event.called_at_ns as f64 / 1e9,
                event.client,
                event.call,
                event.end,
                width = width + 1
            )?;
        }
        Ok(())
    }
}

fn answered_at(event: &HistoryEvent) -> Option<u64> {
    match &event.end {
        CallOutcome::Answered { at_ns, .. } => Some(*at_ns),
        CallOutcome::Unknown { .. } | CallOutcome::Failed { .. } => None,
    }
}
