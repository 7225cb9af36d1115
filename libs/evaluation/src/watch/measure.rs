//! What a watched signal of a revision measures, and which shifts of its distribution are tested. A
//! [`Shift`] is the claim that an event, such as a slow response, has become more or less frequent.

use std::cmp::{Ordering, Reverse};
use std::collections::VecDeque;

use runyard_types::{FeedbackWatch, FieldWatch, LatencyWatch, WatchSettings};
use serde::{Deserialize, Serialize};

use super::event::{Event, LABEL_GROUPS, Shift, WatchValue, format_rounded};

/// A slowdown that is accepted in addition to the tolerance, because running on another node can
/// cause it.
const LATENCY_SLACK_MS: f64 = 1.0;
/// Maximum number of a field's values whose shares are tested individually.
const FREQUENT_VALUES_MAX: usize = 12;
/// Minimum share of a value that is tested individually.
const FREQUENT_SHARE_MIN: f64 = 0.02;
/// The part of its rate by which scores above the median may become rarer, unless the user has stated
/// a tolerance. At a rate of 20%, this equals the default of two points.
const RARE_RATE_TOLERANCE: f64 = 0.1;

/// How much more often a value may agree with a shift.
#[derive(Debug, Clone, Copy)]
pub(super) enum ShareTolerance {
    /// By this share of all values.
    Absolute(f64),
    /// By this part of the old revision's share of values that disagree.
    Relative(f64),
}

/// Identifies a signal other than errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalKey<'a> {
    Latency,
    FirstByte,
    Feedback,
    /// A field, by its path.
    Field(&'a str),
}

/// A signal with its settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Measure {
    Latency(LatencyWatch),
    FirstByte(LatencyWatch),
    Feedback(FeedbackWatch),
    Field(FieldWatch),
}

impl SignalKey<'_> {
    /// Returns the name in reports.
    pub fn name(self) -> String {
        match self {
            Self::Latency => "latency".into(),
            Self::FirstByte => "first-byte".into(),
            Self::Feedback => "feedback".into(),
            Self::Field(path) => format!("field {path}"),
        }
    }
}

impl Measure {
    pub(super) fn all(settings: &WatchSettings) -> impl Iterator<Item = Self> {
        let fixed = [
            settings.latency.map(Self::Latency),
            settings.first_byte.map(Self::FirstByte),
            settings.effective_feedback().map(Self::Feedback),
        ];
        fixed.into_iter().flatten().chain(settings.fields.iter().cloned().map(Self::Field))
    }

    pub(super) fn key(&self) -> SignalKey<'_> {
        match self {
            Self::Latency(_) => SignalKey::Latency,
            Self::FirstByte(_) => SignalKey::FirstByte,
            Self::Feedback(_) => SignalKey::Feedback,
            Self::Field(field) => SignalKey::Field(&field.path),
        }
    }

    /// Returns the settings if the signal is a time.
    pub(super) fn timing_settings(&self) -> Option<LatencyWatch> {
        match self {
            Self::Latency(timing) | Self::FirstByte(timing) => Some(*timing),
            Self::Feedback(_) | Self::Field(_) => None,
        }
    }

    /// Returns whether a sample that was frozen for `other` is valid for this measure.
    pub(super) fn accepts_samples_of(&self, other: &Self) -> bool {
        self == other || matches!((self, other), (Self::Feedback(_), Self::Feedback(_)))
    }

    /// Returns the accepted change in an event's share. A time's tolerance is part of its event.
    pub(super) fn tolerance(&self, event: &Event) -> ShareTolerance {
        let absolute = |permille: u16| ShareTolerance::Absolute(f64::from(permille) / 1e3);
        match (self, event) {
            (Self::Latency(_) | Self::FirstByte(_), _) => absolute(0),
            (Self::Feedback(feedback), Event::AtMost(_)) if feedback.is_tolerance_assumed => {
                ShareTolerance::Relative(RARE_RATE_TOLERANCE)
            }
            (Self::Feedback(feedback), _) => absolute(feedback.tolerance_permille),
            (Self::Field(field), _) => absolute(field.tolerance_permille),
        }
    }

    /// Chooses the shifts to test from a sample of the old revision.
    pub(super) fn choose_shifts(&self, sample: &[&WatchValue]) -> Vec<Shift> {
        let numbers = sorted_numbers(sample);
        let rising = |event| Shift { event, rises: true };
        match self {
            Self::Latency(timing) | Self::FirstByte(timing) => {
                let factor = 1.0 + f64::from(timing.tolerance_permille) / 1e3;
                let slow_event =
                    |old_ms| Event::Slow { old_ms, new_ms: old_ms * factor + LATENCY_SLACK_MS };
                quantile(&numbers, timing.quantile_permille)
                    .map(slow_event)
                    .map(rising)
                    .into_iter()
                    .collect()
            }
            Self::Feedback(_) => {
                // Scores above the median are rare only if many equal it, as when few users click.
                // This event sees them even if the sample has none.
                let usual = quantile(&numbers, 500).map(Event::AtMost);
                usual.into_iter().chain(below_deciles(&numbers, 0..=10)).map(rising).collect()
            }
            Self::Field(_) => field_shifts(sample, &numbers),
        }
    }

    /// Summarizes a sample that is not empty, such as `p95 120.0 ms`.
    pub(super) fn summary(&self, sample: &[&WatchValue]) -> String {
        let numbers = sorted_numbers(sample);
        let quantile_at = |permille| quantile(&numbers, permille).unwrap_or_default();

        if let Some(LatencyWatch { quantile_permille, .. }) = self.timing_settings() {
            let percent = f64::from(quantile_permille) / 10.0;
            return format!("p{percent} {:.1} ms", quantile_at(quantile_permille));
        }
        if let Self::Feedback(_) = self {
            let mean = numbers.iter().map(|number| number / numbers.len() as f64).sum();
            return format!("mean {}", format_rounded(mean));
        }

        match by_frequency(sample).first() {
            Some((value, count))
                if numbers.len() * 2 <= sample.len() || count * 5 > sample.len() =>
            {
                format!("{value} in {} %", count * 100 / sample.len())
            }
            _ => format!("median {}", format_rounded(quantile_at(500))),
        }
    }
}

fn field_shifts(sample: &[&WatchValue], numbers: &[f64]) -> Vec<Shift> {
    let count_min = (sample.len() as f64 * FREQUENT_SHARE_MIN).max(2.0);
    let frequent: Vec<WatchValue> = by_frequency(sample)
        .into_iter()
        .filter(|(value, count)| *count as f64 >= count_min && **value != WatchValue::Missing)
        .take(FREQUENT_VALUES_MAX)
        .map(|(value, _)| value.clone())
        .collect();

    let values = frequent.iter().cloned().chain([WatchValue::Missing]).map(Event::Equal);
    let events = below_deciles(numbers, 1..=9).into_iter().chain(values);
    let mut shifts = Vec::new();
    if sample.iter().any(|value| matches!(value, WatchValue::Label(_))) {
        let event = |group| Event::RareLabel { group, frequent: frequent.clone() };
        shifts.extend((0..LABEL_GROUPS).map(|group| Shift { event: event(group), rises: true }));
    }

    // Of shifts with equal evidence the last explains an alarm, so the most specific come last.
    for event in events {
        shifts.extend([false, true].map(|rises| Shift { event: event.clone(), rises }));
    }
    shifts
}

fn below_deciles(sorted: &[f64], deciles: impl Iterator<Item = u16>) -> Vec<Event> {
    let limits = deciles.filter_map(|decile| quantile(sorted, decile * 100));
    let mut events: Vec<Event> = limits.map(Event::Below).collect();
    events.dedup();
    events
}

/// Returns the index of a quantile among `len` sorted values.
pub(super) fn quantile_index(len: usize, permille: u16) -> usize {
    (len * usize::from(permille) / 1_000).min(len.saturating_sub(1))
}

fn quantile(sorted: &[f64], permille: u16) -> Option<f64> {
    sorted.get(quantile_index(sorted.len(), permille)).copied()
}

fn sorted_numbers(sample: &[&WatchValue]) -> Vec<f64> {
    let mut numbers: Vec<f64> = sample.iter().filter_map(|value| value.number()).collect();
    numbers.sort_unstable_by(f64::total_cmp);
    numbers
}

/// Returns the distinct values with their counts, the most frequent first.
fn by_frequency<'a>(sample: &[&'a WatchValue]) -> Vec<(&'a WatchValue, usize)> {
    let mut sorted = sample.to_vec();
    sorted.sort_unstable_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    let mut counts: Vec<_> = sorted
        .chunk_by(|a, b| a == b)
        .map(|equal_values| (equal_values[0], equal_values.len()))
        .collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts
}

/// The latest `MAX` values of a signal.
#[derive(Debug, Clone, Default)]
pub(super) struct LatestValues<const MAX: usize>(VecDeque<WatchValue>);

impl<const MAX: usize> LatestValues<MAX> {
    pub(super) fn push(&mut self, value: &WatchValue) {
        if self.0.len() == MAX {
            self.0.pop_front();
        }
        self.0.push_back(value.clone());
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns up to `count` values, the latest first.
    pub(super) fn last(&self, count: usize) -> Vec<&WatchValue> {
        self.0.iter().rev().take(count).collect()
    }
}
