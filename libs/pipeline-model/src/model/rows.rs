//! The `rows:` of an input, which selects labelled rows of a captured dataset by their time.

use std::collections::BTreeMap;
use std::fmt;

use runyard_types::{DurationMs, LabelSettings, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::model::Preparation;

/// Which labelled rows an input takes. Both spans count back from the newest labelled row. The
/// default takes all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RowSelector {
    /// The newest rows, which are left out.
    pub skip_last: Option<RowSpan>,
    /// The rows before these are left out.
    pub last: Option<RowSpan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclude_keys: Option<ExcludedKeys>,
    /// If set, selects the rows with at least this score instead of the labelled rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_score: Option<FeedbackScore>,
}

/// A score of the feedback route, in millionths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeedbackScore(i64);

impl FeedbackScore {
    /// Returns `None` if the score would have to be rounded.
    pub fn new(score: f64) -> Option<Self> {
        Some(Self((score * 1e6).round() as i64)).filter(|it| it.to_f64() == score)
    }

    pub fn to_f64(self) -> f64 {
        self.0 as f64 / 1e6
    }
}

/// The labelled rows outside a selection with which it must share no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExcludedKeys {
    Older,
    Newer,
}

impl ExcludedKeys {
    /// Returns the word in a pipeline file.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Older => "older",
            Self::Newer => "newer",
        }
    }
}

/// What a selection needs to know of its dataset. It is fixed at submission, so that a run's
/// training and test rows are cut alike, also in a retry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedCapture {
    pub labels: Option<LabelSettings>,
    /// The capture's `key`, if the selection excludes keys.
    pub key: Option<String>,
    /// When the rows' age is taken: at the version's creation, or earlier if labels were overdue.
    pub version_time_ms: u64,
}

/// An amount of the newest labelled rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowSpan {
    Duration(DurationMs),
    /// A share of the labelled rows, of which [`RowSpan::WHOLE`] is all.
    Share(u32),
    Count(u64),
}

impl RowSpan {
    /// The share that stands for 100%.
    pub const WHOLE: u32 = 1_000_000;
}

/// Formats as in a pipeline file, without rounding.
impl fmt::Display for RowSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 4] =
            [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];

        match *self {
            Self::Duration(DurationMs(ms)) => {
                let exact_unit = UNITS.into_iter().find(|(size, _)| ms.is_multiple_of(*size));
                let (size, unit) = exact_unit.unwrap_or((1, "ms"));
                write!(f, "{}{unit}", ms / size)
            }
            Self::Share(share) => write!(f, "{}%", f64::from(share) / f64::from(Self::WHOLE / 100)),
            Self::Count(count) => write!(f, "{count}"),
        }
    }
}

/// Formats as in a pipeline file, such as `rows: { last: 7d }`.
impl fmt::Display for RowSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = [
            self.min_score.map(|score| format!("min-score: {}", score.to_f64())),
            self.skip_last.map(|span| format!("skip-last: {span}")),
            self.last.map(|span| format!("last: {span}")),
            self.exclude_keys.map(|keys| format!("exclude-keys: {}", keys.as_str())),
        ];
        match Vec::from_iter(entries.into_iter().flatten()).as_slice() {
            [] => f.write_str("rows: labelled"),
            entries => write!(f, "rows: {{ {} }}", entries.join(", ")),
        }
    }
}

/// What a select stage found, if it found any row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SelectedRows {
    pub count: u64,
    /// The time of the oldest row's request.
    pub oldest: TimestampMs,
    pub newest: TimestampMs,
}

impl SelectedRows {
    /// Returns the values with which the stage reports this.
    pub fn to_values(self) -> [(&'static str, u64); 3] {
        [
            (Preparation::ROWS_VALUE, self.count),
            (Preparation::OLDEST_VALUE, self.oldest.0),
            (Preparation::NEWEST_VALUE, self.newest.0),
        ]
    }

    /// Reads the values of a select stage's result.
    pub fn from_values(values: &BTreeMap<String, String>) -> Option<Self> {
        let number = |key: &str| values.get(key)?.parse::<u64>().ok();
        Some(Self {
            count: number(Preparation::ROWS_VALUE)?,
            oldest: TimestampMs(number(Preparation::OLDEST_VALUE)?),
            newest: TimestampMs(number(Preparation::NEWEST_VALUE)?),
        })
    }
}

/// Formats as `12 rows from 2026-03-01T08:00:00Z to 2026-03-08T07:59:10Z`.
impl fmt::Display for SelectedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [oldest, newest] = [self.oldest, self.newest].map(|time| {
            let seconds = i64::try_from(time.0 / 1_000).unwrap_or(i64::MAX);
            jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX)
        });
        let noun = if self.count == 1 { "row" } else { "rows" };
        write!(f, "{} {noun} from {oldest} to {newest}", self.count)
    }
}
