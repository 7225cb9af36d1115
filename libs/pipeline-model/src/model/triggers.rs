//! The `triggers:` and `concurrency:` blocks: what starts a run, and which runs may overlap.

use std::collections::BTreeMap;

use runyard_types::{DatasetName, DurationMs, Name};
use serde::{Deserialize, Serialize};

use crate::model::ModelRef;

/// The events that start a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Triggers {
    pub push: Option<PushTrigger>,
    pub pull_request: Option<PullRequestTrigger>,
    pub schedule: Vec<Schedule>,
    /// The datasets whose new versions start a run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dataset: Vec<DatasetName>,
    /// The conditions of those among `dataset` that have any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dataset_conditions: BTreeMap<DatasetName, TriggerConditions>,
    /// The model aliases whose moves start a run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub model: Vec<ModelRef>,
}

impl Triggers {
    /// Returns the `params` of the push trigger, the pull request trigger and each schedule.
    pub fn param_sets(&self) -> impl Iterator<Item = &BTreeMap<String, String>> {
        let push = self.push.iter().map(|trigger| &trigger.params);
        let pull_request = self.pull_request.iter().map(|trigger| &trigger.params);
        push.chain(pull_request).chain(self.schedule.iter().map(|schedule| &schedule.params))
    }

    /// Returns the parameter that the schedules set to a date.
    pub fn date_param(&self) -> Option<&Name> {
        self.schedule.iter().find_map(|schedule| Some(&schedule.date.as_ref()?.param))
    }

    /// Returns whether no event starts a run.
    pub fn is_empty(&self) -> bool {
        self.push.is_none()
            && self.pull_request.is_none()
            && self.schedule.is_empty()
            && !self.watches_data()
    }

    /// Returns whether there is a trigger that fires only for a connected repository.
    pub fn need_repository(&self) -> bool {
        self.push.is_some() || self.pull_request.is_some() || !self.schedule.is_empty()
    }

    /// Returns whether a dataset or a model alias starts a run.
    pub fn watches_data(&self) -> bool {
        !self.dataset.is_empty() || !self.model.is_empty()
    }
}

/// What must all hold before a new version of a dataset starts a run. Each counts from the version that
/// last started one, and 0 is no condition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerConditions {
    pub min_new_rows: u64,
    /// Corrected labels count too. Only a captured dataset has labels.
    pub min_new_labels: u64,
    pub cool_down: DurationMs,
}

/// Starts a run for the new head of a branch or tag.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushTrigger {
    /// Branch patterns. If `branches` and `tags` are both empty, every branch matches.
    pub branches: Vec<String>,
    pub tags: Vec<String>,
    /// Path patterns, relative to the repository's root. Empty matches any change.
    pub paths: Vec<String>,
    pub params: BTreeMap<String, String>,
}

/// Starts a run for the new head of an open pull request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequestTrigger {
    /// Patterns for the base branch. Empty matches any branch.
    pub branches: Vec<String>,
    /// Path patterns, relative to the repository's root. Empty matches any change.
    pub paths: Vec<String>,
    /// Whether drafts start runs.
    pub drafts: bool,
    pub forks: Forks,
    pub start: Start,
    pub params: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Checkout::is_head")]
    pub checkout: Checkout,
}

/// Which files the run of a pull request gets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Checkout {
    #[default]
    Head,
    /// The head, merged into the base branch.
    Merge,
}

impl Checkout {
    fn is_head(&self) -> bool {
        *self == Self::Head
    }
}

/// What happens to a pull request from a fork.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Forks {
    Never,
    /// Each commit waits for approval.
    #[default]
    Ask,
    Allow,
}

/// What a pull request needs before its run starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Start {
    #[default]
    Always,
    /// The pull request must have this label.
    Label(String),
    /// A user with write access must comment `/runyard run`.
    Comment,
}

/// Starts a run for the head of the default branch at fixed times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// A cron expression with five fields.
    pub cron: String,
    /// The IANA name of the time zone in which `cron` is read.
    pub tz: String,
    pub missed: Missed,
    pub params: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<ScheduleDate>,
}

/// The parameter that a schedule sets to the date of each firing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleDate {
    pub param: Name,
    /// The calendar days to subtract.
    pub days_before: u32,
}

/// What happens to the firings of a schedule that were missed during an outage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Missed {
    /// One run makes up for all of them.
    #[default]
    Once,
    Skip,
}

/// Keeps the runs of a group from overlapping.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Concurrency {
    /// A template for the group's name. It may use `params`, `git` and `trigger`.
    pub group: String,
    pub if_running: IfRunning,
}

/// What happens to a new run whose concurrency group has an unfinished run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IfRunning {
    /// The new run waits for the earlier ones.
    #[default]
    Queue,
    /// The new run is not created.
    Skip,
    /// The earlier runs are cancelled.
    Replace,
}
