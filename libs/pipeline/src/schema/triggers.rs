//! The schema of the events that start a run.

use std::collections::BTreeMap;

use schemars::JsonSchema;

use super::data::DatasetTriggers;
use super::{OneOrMany, Scalar};

schema_alternatives! {
    /// One schedule or a list of up to 16.
    enum Schedules { One(Schedule), Many(Vec<Schedule>), }
}

schema_keywords! {
    enum Checkout { Head, Merge, }
    enum Forks { Never, Ask, Allow, }
    enum Start { Always, Label, Comment, }
    enum Missed { Once, Skip, }
}

schema_maps! {
    /// In `branches`, `tags` and `paths`, `*` and `?` do not match `/`, but `**` does. A pattern
    /// that starts with `!` excludes what it matches, and the last matching pattern decides. Each
    /// list can have up to 100 patterns.
    struct Triggers {
        /// Starts a run for the new head of a branch or tag. Leave it empty to match every branch.
        push: Option<Push>,
        /// Starts a run for the new head of an open pull request. Leave it empty for the defaults.
        /// These settings are read from the base branch.
        pull_request as "pull_request": Option<PullRequest>,
        /// Starts runs for the head of the default branch at fixed times.
        schedule: Option<Schedules>,
        /// Up to 16 datasets. A new version of one starts a run, once its conditions hold.
        dataset: Option<DatasetTriggers>,
        /// Up to 16 model aliases, as `NAME@ALIAS`. Moving one starts a run.
        model: Option<OneOrMany>,
    }
    struct Push {
        /// Patterns for branch names, such as `main` or `release/*`. Default: every branch, or none
        /// if `tags` is set.
        branches: Option<OneOrMany>,
        /// Patterns for tag names, such as `v*`. Default: no tags.
        tags: Option<OneOrMany>,
        /// Patterns for files, relative to the repository's root. A run starts only if a matching
        /// file changed. Default: any change.
        paths: Option<OneOrMany>,
        /// Parameter values for these runs. Must include every parameter that has no default.
        params: Option<BTreeMap<String, Scalar>>,
    }
    struct PullRequest {
        /// Patterns for the base branch. Default: every branch.
        branches: Option<OneOrMany>,
        /// Patterns for files, relative to the repository's root. A run starts only if the pull
        /// request changes a matching file. Default: any change.
        paths: Option<OneOrMany>,
        /// Whether a run gets the pull request's `head` as it is, or its `merge` into the base branch.
        /// The status is set on the head either way. Default: `merge`.
        checkout: Option<Checkout>,
        /// Whether draft pull requests start runs. Default: false.
        drafts: Option<bool>,
        /// Whether pull requests from forks start runs. With `ask`, each commit waits for approval.
        /// A fork's run gets no secrets and no mounts. Default: `ask`.
        forks: Option<Forks>,
        /// When a run starts: `always`, once the pull request has the `label`, or after a `/runyard
        /// run` comment by someone with write access. Default: `always`.
        start: Option<Start>,
        /// The label that `start: label` waits for. Default: `runyard`.
        label: Option<String>,
        /// Parameter values for these runs. Must include every parameter that has no default.
        params: Option<BTreeMap<String, Scalar>>,
    }
    struct ScheduleDate {
        /// The string parameter that gets the date, as `YYYY-MM-DD` in the schedule's time zone.
        param: String,
        /// The days to subtract, such as 1 for yesterday. Default: 0.
        days_before: Option<u32>,
    }
    struct Schedule {
        /// Five fields (minute, hour, day of month, month, day of week) such as `"0 3 * * *"`, or
        /// `"@hourly"`, `"@daily"`, `"@weekly"`, `"@monthly"` or `"@yearly"`.
        cron: String,
        /// The IANA time zone of `cron`, such as `Europe/Berlin`. A fixed time that a
        /// daylight-saving change skips fires at the end of the gap, and one that repeats fires
        /// once. Default: `UTC`.
        tz: Option<String>,
        /// Whether firings that were missed during an outage start one run (`once`) or none
        /// (`skip`). With `date`, `once` starts one for each day. Default: `once`.
        missed: Option<Missed>,
        /// Sets a parameter to the date for which the schedule fires. See [Runs by the day](days.md).
        date: Option<ScheduleDate>,
        /// Parameter values for these runs. Must include every parameter that has no default.
        params: Option<BTreeMap<String, Scalar>>,
    }
}
