//! Finds the times in which far fewer rows have a label than before. The labels that arrive first
//! are rarely a random sample: frauds are reported long before other payments are cleared.

use std::collections::BTreeMap;
use std::fmt;

use runyard_types::LabelSettings;

use crate::file_name::TimeSpan;
use crate::value::timestamp;

const PERIODS_MAX: usize = 4_096;
/// A labelled share is low if it is below this part of the older rows' share.
const LOW_SHARE_RATIO: f64 = 0.5;
/// Replaces `LOW_SHARE_RATIO` if there is a default label. The labelled share is then an outcome's
/// rate, which varies seasonally.
const LOW_REPORTED_RATIO: f64 = 0.1;
/// The minimum log-likelihood ratio for a significant change in the share.
const EVIDENCE_MIN: f64 = 20.0;
/// Minimum number of labels to set the usual share or end a gap. Fewer may be a trial or a burst of
/// frauds.
const LABELS_MIN: f64 = 100.0;

/// Counts rows and their stored labels over time, in bounded memory.
#[derive(Debug, Clone, Default)]
pub struct LabelCoverage {
    /// By time, shifted right by `period_bits`.
    periods: BTreeMap<u64, Counts>,
    period_bits: u32,
}

/// Consecutive rows that lack most of their labels.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LabelGap {
    span: TimeSpan,
    share: f64,
    usual_share: f64,
    has_default: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    rows: f64,
    labelled: f64,
    labelled_span: Option<TimeSpan>,
    unlabelled_span: Option<TimeSpan>,
}

impl LabelCoverage {
    /// Counts a row. The order of the rows does not matter.
    pub fn add(&mut self, time_ms: u64, has_label: bool) {
        let span = TimeSpan { first_ms: time_ms, last_ms: time_ms };
        let row = Counts {
            rows: 1.0,
            labelled: u8::from(has_label).into(),
            labelled_span: has_label.then_some(span),
            unlabelled_span: (!has_label).then_some(span),
        };
        self.periods.entry(time_ms >> self.period_bits).or_default().merge(&row);

        while self.periods.len() > PERIODS_MAX {
            self.period_bits += 1;
            for (period, counts) in std::mem::take(&mut self.periods) {
                self.periods.entry(period >> 1).or_default().merge(&counts);
            }
        }
    }

    /// Returns the gaps that may mislead, oldest first. Without `settings`, these are partly
    /// labelled. With a default label, they have almost no labels, as after a missed upload.
    pub fn gaps(&self, settings: Option<&LabelSettings>) -> Vec<LabelGap> {
        let (has_default, ratio) = match settings {
            None => (false, LOW_SHARE_RATIO),
            Some(LabelSettings { default: Some(_), .. }) => (true, LOW_REPORTED_RATIO),
            Some(_) => return Vec::new(),
        };

        let periods = Vec::from_iter(self.periods.values().copied());
        let mut segments = steady_segments(&periods).into_iter().peekable();
        let (mut gaps, mut older) = (Vec::new(), Counts::default());
        if has_default
            && let Some(length) = segments.peek().map(|first| first.len())
            && let Some(gap) = leading_gap(&periods[..length], &periods[length..])
        {
            gaps.push(gap);
            segments.next();
        }

        while let Some(segment) = segments.next() {
            let older_share = older.share();
            let is_low = |counts: Counts| counts.share() < ratio * older_share;
            if older.labelled < LABELS_MIN || !is_low(Counts::total(segment)) {
                older.merge(&Counts::total(segment));
                continue;
            }

            let mut gap = segment.to_vec();
            let goes_on = |counts: Counts| is_low(counts) || counts.labelled < LABELS_MIN;
            while let Some(next) = segments.next_if(|next| goes_on(Counts::total(next))) {
                gap.extend_from_slice(next);
            }

            let total = Counts::total(&gap);
            if is_low(total)
                && (has_default || is_partly_labelled(&gap))
                && let Some(span) = union(total.labelled_span, total.unlabelled_span)
            {
                gaps.push(LabelGap {
                    span,
                    share: total.share(),
                    usual_share: older_share,
                    has_default,
                });
            } else {
                older.merge(&total);
            }
        }
        gaps
    }
}

/// Returns the `oldest` rows as a gap if they have almost no labels, as after a backfill whose outcomes
/// were never sent.
fn leading_gap(oldest: &[Counts], newer: &[Counts]) -> Option<LabelGap> {
    let (oldest, newer) = (Counts::total(oldest), Counts::total(newer));
    let span = union(oldest.labelled_span, oldest.unlabelled_span)?;
    let (share, usual_share) = (oldest.share(), newer.share());

    // With many labels of their own, the oldest rows show a real rise of the outcome's rate.
    let is_gap = oldest.labelled < LABELS_MIN
        && newer.labelled >= LABELS_MIN
        && share < LOW_REPORTED_RATIO * usual_share;
    is_gap.then_some(LabelGap { span, share, usual_share, has_default: true })
}

/// Splits `periods` wherever the labelled share changes, by binary segmentation.
fn steady_segments(periods: &[Counts]) -> Vec<&[Counts]> {
    let (mut segments, mut pending) = (Vec::new(), vec![periods]);
    while let Some(part) = pending.pop() {
        match likeliest_change(part) {
            Some(position) => pending.extend([&part[position..], &part[..position]]),
            None => segments.push(part),
        }
    }
    segments
}

fn likeliest_change(periods: &[Counts]) -> Option<usize> {
    let (total, mut older) = (Counts::total(periods), Counts::default());
    let (mut likeliest, mut most_evidence) = (None, EVIDENCE_MIN);
    for (position, period) in periods.split_last()?.1.iter().enumerate() {
        older.merge(period);
        let (rows, labelled) = (total.rows - older.rows, total.labelled - older.labelled);
        let newer = Counts { rows, labelled, ..Counts::default() };

        let evidence = older.log_likelihood() + newer.log_likelihood() - total.log_likelihood();
        if evidence > most_evidence {
            (likeliest, most_evidence) = (Some(position + 1), evidence);
        }
    }
    likeliest
}

/// Returns whether there are labels among the unlabelled rows, and not only before or after them.
fn is_partly_labelled(periods: &[Counts]) -> bool {
    let Some(unlabelled) = Counts::total(periods).unlabelled_span else { return false };
    periods.iter().filter_map(|period| period.labelled_span).any(|span| overlap(span, unlabelled))
}

fn overlap(a: TimeSpan, b: TimeSpan) -> bool {
    a.first_ms <= b.last_ms && b.first_ms <= a.last_ms
}

fn union(a: Option<TimeSpan>, b: Option<TimeSpan>) -> Option<TimeSpan> {
    let (Some(a), Some(b)) = (a, b) else { return a.or(b) };
    Some(TimeSpan { first_ms: a.first_ms.min(b.first_ms), last_ms: a.last_ms.max(b.last_ms) })
}

impl Counts {
    fn total(periods: &[Self]) -> Self {
        let mut total = Self::default();
        periods.iter().for_each(|period| total.merge(period));
        total
    }

    fn merge(&mut self, other: &Self) {
        self.rows += other.rows;
        self.labelled += other.labelled;
        self.labelled_span = union(self.labelled_span, other.labelled_span);
        self.unlabelled_span = union(self.unlabelled_span, other.unlabelled_span);
    }

    fn share(&self) -> f64 {
        self.labelled / self.rows
    }

    fn log_likelihood(&self) -> f64 {
        let term = |count: f64| if count > 0.0 { count * (count / self.rows).ln() } else { 0.0 };
        term(self.labelled) + term(self.rows - self.labelled)
    }
}

impl LabelGap {
    /// Returns whether a row of this time is in the gap.
    pub fn contains(&self, time_ms: u64) -> bool {
        (self.span.first_ms..=self.span.last_ms).contains(&time_ms)
    }

    pub(crate) fn overlaps(&self, span: TimeSpan) -> bool {
        overlap(self.span, span)
    }
}

impl fmt::Display for LabelGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = if self.has_default {
            "and the others count as `capture.labels.default`; send any labels that are missing"
        } else {
            "so they may not be typical; set `capture.labels.delay` to the time that labels take"
        };
        write!(
            f,
            "only {:.2}% of the rows from {:.0} to {:.0} have a label, against {:.2}% otherwise, {ending}",
            100.0 * self.share,
            timestamp(self.span.first_ms),
            timestamp(self.span.last_ms),
            100.0 * self.usual_share
        )
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::DurationMs;

    use super::*;

    fn coverage(has_label: impl Fn(u64) -> bool) -> LabelCoverage {
        let mut coverage = LabelCoverage::default();
        (0..12_000).rev().for_each(|time_ms| coverage.add(time_ms, has_label(time_ms)));
        coverage
    }

    fn gaps(has_label: impl Fn(u64) -> bool) -> Vec<(u64, u64)> {
        let found = coverage(has_label).gaps(None);
        found.iter().map(|gap| (gap.span.first_ms, gap.span.last_ms)).collect()
    }

    #[test]
    fn gap_starts_at_the_first_fall_of_the_share() {
        assert_eq!(gaps(|time| time < 8_000 || time % 100 == 50), [(8_000, 11_999)]);
        assert_eq!(gaps(|time| time < 400 || (time < 6_000 && time % 4 == 1)), [(400, 11_999)]);
    }

    #[test]
    fn gap_ends_when_the_share_recovers_for_more_than_a_burst() {
        for (start, end) in [(4_000, 5_000), (1_000, 11_000)] {
            let found = gaps(|time| !(start..end).contains(&time) || time % 100 == 50);
            assert_eq!(found, [(start, end - 1)]);
        }
        assert_eq!(gaps(|time| time < 8_000 || (9_000..9_040).contains(&time)), [(8_000, 11_999)]);
    }

    #[test]
    fn steady_share_has_no_gap_even_if_it_is_low_or_pauses() {
        assert!(gaps(|time| time % 100 == 1).is_empty());
        assert!(gaps(|time| time < 20 || time % 20 == 1).is_empty(), "a trial, then a sample");
        assert!(gaps(|time| (2_000..8_001).contains(&time)).is_empty());
        assert!(gaps(|time| !(2_001..7_999).contains(&time)).is_empty());
        assert!(gaps(|_| false).is_empty());
    }

    #[test]
    fn missed_upload_is_a_gap_if_its_rows_get_the_default() {
        let missed = coverage(|time| time % 10 == 0 && !(6_000..9_000).contains(&time));
        let mut settings = LabelSettings { delay: DurationMs(1), default: None, within: None };
        assert!(missed.gaps(Some(&settings)).is_empty());

        settings.default = Some("0".to_owned());
        let found = missed.gaps(Some(&settings));
        assert!(found[0].contains(7_000) && !found[0].contains(9_100), "{found:?}");

        let found = coverage(|time| time % 10 == 0 && time >= 3_000).gaps(Some(&settings));
        assert!(found[0].contains(0) && !found[0].contains(3_100), "a backfill: {found:?}");
    }
}
