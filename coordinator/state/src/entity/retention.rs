//! How long each project keeps the data of finished work, and how much of it has expired.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use rpds::RedBlackTreeMapSync;
use runyard_types::{DurationMs, ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 86_400_000;

/// A kind of data that has its own retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetainedData {
    /// A finished run's outputs, code and inputs.
    Outputs,
    Checkpoints,
    /// Logs and metric series.
    Logs,
    /// The outputs that stage cache entries name.
    Cache,
    /// What unsuccessful attempts left at the paths of their outputs. Needs state version 5.
    Partial,
}

impl RetainedData {
    pub const ALL: [Self; 5] =
        [Self::Outputs, Self::Checkpoints, Self::Logs, Self::Cache, Self::Partial];

    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Outputs => "outputs",
            Self::Checkpoints => "checkpoints",
            Self::Logs => "logs",
            Self::Cache => "cache",
            Self::Partial => "partial",
        }
    }

    /// Returns the period with which a new cluster starts. `apply` stores it, so a change needs a
    /// new state version.
    pub(crate) fn initial_period(self) -> RetentionPeriod {
        let days = match self {
            Self::Outputs => 90,
            Self::Checkpoints | Self::Partial => 14,
            Self::Logs => 365,
            Self::Cache => 30,
        };
        RetentionPeriod::For(DurationMs(days * DAY_MS))
    }
}

/// How long data is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionPeriod {
    /// The data never expires.
    Never,
    For(DurationMs),
}

impl RetentionPeriod {
    /// Returns the length of the period, or `None` if data never expires.
    pub fn duration(self) -> Option<DurationMs> {
        match self {
            Self::Never => None,
            Self::For(duration) => Some(duration),
        }
    }
}

impl fmt::Display for RetentionPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Never => f.write_str("never"),
            Self::For(DurationMs(ms)) if ms > 0 && ms % DAY_MS == 0 => {
                write!(f, "{}d", ms / DAY_MS)
            }
            Self::For(duration) => duration.fmt(f),
        }
    }
}

impl FromStr for RetentionPeriod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "never" => Ok(Self::Never),
            _ => DurationMs::parse(text).map(Self::For).map_err(|_| {
                format!(
                    "invalid retention `{text}`: write a duration such as 90d or 12h, or `never`"
                )
            }),
        }
    }
}

/// The retention of all projects. Empty before state version 4, which means that nothing expires.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRetention {
    /// The periods of projects that have none of their own. A missing kind never expires.
    pub(crate) defaults: BTreeMap<RetainedData, RetentionPeriod>,
    pub(crate) projects: RedBlackTreeMapSync<ProjectName, ProjectRetention>,
    pub(crate) clock: Option<ExpiryClock>,
}

/// The time against which data expires. It follows the leader's wall clock at a limited speed, so
/// that a clock that jumps ahead does not expire everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExpiryClock {
    pub(crate) wall: TimestampMs,
    /// When it was last advanced, on the state's monotonic clock.
    pub(crate) elapsed: DurationMs,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProjectRetention {
    pub(crate) periods: BTreeMap<RetainedData, RetentionPeriod>,
    pub(crate) expired: BTreeMap<RetainedData, ExpiryMark>,
}

/// How far one kind of data has expired. It only moves forward, so a longer retention never revives
/// data that may have been collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryMark {
    /// The data of work that ended before this time has expired.
    pub before: TimestampMs,
    /// The retention that last moved the mark.
    pub period: DurationMs,
}

impl ClusterRetention {
    /// Returns the period of all projects that have none of their own.
    pub fn default_period(&self, data: RetainedData) -> RetentionPeriod {
        self.defaults.get(&data).copied().unwrap_or(RetentionPeriod::Never)
    }

    /// Returns the period that was set for `project` itself, if any.
    pub fn project_period(
        &self,
        project: &ProjectName,
        data: RetainedData,
    ) -> Option<RetentionPeriod> {
        self.projects.get(project)?.periods.get(&data).copied()
    }

    /// Returns the period that applies to `project`.
    pub fn period(&self, project: &ProjectName, data: RetainedData) -> RetentionPeriod {
        self.project_period(project, data).unwrap_or_else(|| self.default_period(data))
    }

    /// Returns how far `data` has expired, or `None` if no retention has ever applied to it.
    pub fn expiry_mark(&self, project: &ProjectName, data: RetainedData) -> Option<ExpiryMark> {
        self.projects.get(project)?.expired.get(&data).copied()
    }

    /// Returns whether the data of work that ended at `ended` has expired.
    pub fn has_expired(
        &self,
        project: &ProjectName,
        data: RetainedData,
        ended: TimestampMs,
    ) -> bool {
        self.expiry_mark(project, data).is_some_and(|mark| ended < mark.before)
    }

    /// Explains why data is gone, as a clause that follows its subject: `expired under …`.
    pub fn describe_expiry(&self, project: &ProjectName, data: RetainedData) -> String {
        let period = self.expiry_mark(project, data).map(|mark| RetentionPeriod::For(mark.period));
        format!(
            "expired under the retention for {} of project {project} ({}; see `runyard storage \
             retention`)",
            data.as_str(),
            period.unwrap_or_else(|| self.period(project, data))
        )
    }
}
