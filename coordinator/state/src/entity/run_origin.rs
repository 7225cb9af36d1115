//! The commit, date, data and submission of a run, which decide whether it is older than another.

use std::collections::BTreeMap;

use runyard_types::{DatasetName, Name, RunName};
use serde::{Deserialize, Serialize};

/// The nearest ancestors of a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitAncestry {
    /// The first 32 bits of each ancestor's ID.
    ancestors: Vec<u32>,
    /// The committer's time in seconds since the Unix epoch, or 0 if it is unknown.
    committed_at: u64,
    /// If the history goes on beyond `ancestors`, the earliest time among the known commits.
    /// 0 if `ancestors` is the whole history.
    horizon: u64,
}

impl CommitAncestry {
    /// Maximum number of ancestors that a run records.
    pub const ANCESTORS_MAX: usize = 256;

    /// Builds the ancestry from the IDs and times of a commit and its ancestors, newest first.
    pub fn from_log<'a>(log: impl IntoIterator<Item = (&'a str, u64)>, is_shallow: bool) -> Self {
        let log: Vec<_> = log.into_iter().take(Self::ANCESTORS_MAX + 1).collect();
        let is_partial = is_shallow || log.len() > Self::ANCESTORS_MAX;
        let earliest = log.iter().map(|(_, time)| *time).min().unwrap_or(0);

        Self {
            ancestors: log.iter().skip(1).filter_map(|(id, _)| id_prefix(id)).collect(),
            committed_at: log.first().map_or(0, |(_, time)| *time),
            horizon: if is_partial { earliest } else { 0 },
        }
    }

    /// Returns whether `commit` is one of the recorded ancestors.
    pub fn contains(&self, commit: &str) -> bool {
        id_prefix(commit).is_some_and(|prefix| self.ancestors.contains(&prefix))
    }
}

fn id_prefix(commit: &str) -> Option<u32> {
    u32::from_str_radix(commit.get(..8)?, 16).ok()
}

/// What is kept of a run that changed an alias, a deployment or a latest version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOrigin {
    pub run: RunName,
    /// The run's place in the order of submission. 0 before state version 5.
    #[serde(rename = "submission")]
    pub submission_number: u64,
    /// Empty outside a repository.
    pub commit: String,
    pub ancestry: CommitAncestry,
    /// The newest version of each dataset that the run read by number or as `latest`.
    pub datasets: BTreeMap<DatasetName, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<RunDate>,
}

/// The day that a run works on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunDate {
    /// The parameter that holds it.
    pub param: Name,
    /// `YYYY-MM-DD`.
    pub day: String,
    /// Whether the run had no date, and keeps that of the release which it replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inherited: bool,
}

impl RunOrigin {
    /// Gives a run without a date that of `previous`, so that earlier days remain older.
    pub(crate) fn replacing(mut self, previous: Option<&Self>) -> Self {
        if self.date.is_none() {
            let date = previous.and_then(|it| it.date.clone());
            self.date = date.map(|date| RunDate { is_inherited: true, ..date });
        }
        self
    }

    /// Returns whether this run's commit comes after that of `other`.
    pub(crate) fn descends_from(&self, other: &Self) -> bool {
        // A commit that is older than all recorded ancestors counts as one of them, but only within
        // a pipeline. Another pipeline may come from another repository, whose times say nothing.
        let is_beyond_horizon = self.run.pipeline == other.run.pipeline
            && (1..self.ancestry.horizon).contains(&other.ancestry.committed_at)
            && !other.ancestry.contains(&self.commit);
        self.commit != other.commit && (self.ancestry.contains(&other.commit) || is_beyond_horizon)
    }
}
