//! Expires the superseded versions of captured datasets, drops those that nothing refers to, and has the
//! rules for removing them by hand.
//!
//! The latest version never expires. The leader supersedes it with one that lacks the expired rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_types::{DatasetName, DurationMs, ProjectName, TimestampMs};

use super::capture::expire_pending;
use crate::command::ExpireData;
use crate::entity::{
    Ancestor, Capture, Dataset, DatasetVersion, RowRemoval, VersionRemoval, WatchedData,
};
use crate::error::CommandError;
use crate::state::{CommandReply, State};

/// How long a superseded version that nothing refers to stays, so that users can still name it.
const SUPERSEDED_LIFETIME_MS: u64 = 600_000;
/// The most later versions that such a version can have. This holds while the state's wall clock, which
/// never goes back, stands still.
const LATER_VERSIONS_MAX: usize = 600;
/// The upper bound of [`slack_ms`].
const SLACK_MAX_MS: u64 = 60_000;

/// What refers to the versions of one captured dataset.
#[derive(Debug, Default)]
struct VersionUses {
    /// The versions whose expiry is postponed, each with what postpones it.
    holds: BTreeMap<u64, String>,
    /// The versions whose record must stay, including the held ones.
    mentioned: BTreeSet<u64>,
}

impl VersionUses {
    fn hold(&mut self, number: u64, holder: impl FnOnce() -> String) {
        self.mentioned.insert(number);
        self.holds.entry(number).or_insert_with(holder);
    }
}

/// Returns the version of `dataset` that `ancestor` is, or was selected from.
fn version_of(dataset: &DatasetName, ancestor: &Ancestor) -> Option<u64> {
    if let Ancestor::Selection(selection) = ancestor {
        return (selection.dataset == *dataset).then_some(selection.version);
    }
    let Ancestor::Dataset { name, version } = ancestor else { return None };
    (name == dataset).then_some(*version)
}

/// Adds the versions of `dataset` among `ancestors` and behind their checkpoints.
fn add_versions(dataset: &DatasetName, ancestors: &[Ancestor], numbers: &mut BTreeSet<u64>) {
    for ancestor in ancestors {
        numbers.extend(version_of(dataset, ancestor));
        if let Ancestor::Checkpoint { trained_on, .. } = ancestor {
            add_versions(dataset, trained_on, numbers);
        }
    }
}

fn has_row_before(version: &DatasetVersion, cutoff: TimestampMs) -> bool {
    version.captured.and_then(|it| it.current.oldest).is_some_and(|oldest| oldest < cutoff)
}

fn has_pending_before(capture: &Capture, cutoff: TimestampMs) -> bool {
    capture.pending.iter().any(|segment| segment.newest < cutoff)
        || capture.waiting_labels.is_some_and(|waiting| waiting.newest < cutoff)
}

fn cutoff_at(capture: &Capture, now: TimestampMs) -> TimestampMs {
    TimestampMs(now.0.saturating_sub(capture.settings.keep.0)).max(capture.expired_before)
}

/// Returns how late expiry may be. It spaces the commands that only move the cutoff, and lets a submission
/// that has just pinned the latest version commit although a new one came first.
fn slack_ms(capture: &Capture) -> u64 {
    SLACK_MAX_MS.min(capture.settings.keep.0 / 10)
}

impl State {
    pub(crate) fn expire_captures(&mut self, command: &ExpireData) -> CommandReply {
        let now = self.advance_expiry_clock(self.clock.unadjusted_wall, self.clock.elapsed);
        self.expire_captured_rows(&command.project, now, self.clock.wall);
        CommandReply::Done
    }

    /// Returns the projects in which `ExpireCaptures` has work to do at this time.
    pub fn projects_with_rows_to_expire(
        &self,
        wall: TimestampMs,
        elapsed: DurationMs,
    ) -> BTreeSet<&ProjectName> {
        let now = self.expiry_time(wall, elapsed);
        let is_due = |capture: &Capture| {
            let dataset = self.dataset(&capture.project, &capture.settings.to);
            let (cutoff, wall) = (cutoff_at(capture, now), wall.max(self.clock.wall));

            let has_expired = has_pending_before(capture, cutoff)
                || dataset.and_then(Dataset::latest).is_some_and(|it| has_row_before(it, cutoff));
            let is_lagging = has_expired && cutoff.0 - capture.expired_before.0 > slack_ms(capture);
            is_lagging
                || dataset.is_some_and(|it| self.after_expiry(capture, it, cutoff, wall).is_some())
        };
        self.captures.values().filter(|it| is_due(it)).map(|it| &it.project).collect()
    }

    /// Expires what is past `keep` at `now` on the expiry clock. `wall` is the state's wall time.
    pub(super) fn expire_captured_rows(
        &mut self,
        project: &ProjectName,
        now: TimestampMs,
        wall: TimestampMs,
    ) {
        let captures = self.captures.values().filter(|capture| capture.project == *project);
        for capture in captures.cloned().collect::<Vec<_>>() {
            let (name, cutoff) = (&capture.settings.to, cutoff_at(&capture, now));
            self.move_cutoff(project, name, cutoff);

            let dataset = self.dataset(project, name);
            if let Some(dataset) =
                dataset.and_then(|it| self.after_expiry(&capture, it, cutoff, wall))
            {
                self.move_firings_to_latest(&dataset);
                self.datasets.insert_mut((project.clone(), name.clone()), Arc::new(dataset));
            }
        }
    }

    fn move_cutoff(&mut self, project: &ProjectName, name: &DatasetName, cutoff: TimestampMs) {
        if let Some(capture) = self.capture_mut(project, name) {
            capture.expired_before = capture.expired_before.max(cutoff);
            expire_pending(capture);
        }
    }

    /// Returns the dataset with its due versions expired or dropped, or `None` if none is due.
    fn after_expiry(
        &self,
        capture: &Capture,
        dataset: &Dataset,
        cutoff: TimestampMs,
        wall: TimestampMs,
    ) -> Option<Dataset> {
        // The last version stays in any case, so that its number is not reused.
        let last = dataset.versions.last().filter(|_| dataset.versions.len() > 1)?;
        let uses = self.uses_of_versions(capture, dataset);
        let now_ms = cutoff.0.saturating_add(capture.settings.keep.0);
        let successors = dataset.versions.iter().skip(1);
        let later_counts = (1..dataset.versions.len()).rev();

        let mut kept = Vec::new();
        let mut is_changed = false;
        for ((version, successor), later_count) in
            dataset.versions.iter().zip(successors).zip(later_counts)
        {
            let is_stale = later_count > LATER_VERSIONS_MAX
                || wall.0.saturating_sub(successor.created_at.0) >= SUPERSEDED_LIFETIME_MS;
            // The selections of archived runs are released through the record of an erasure.
            if is_stale && !uses.mentioned.contains(&version.number) && !version.is_erased() {
                is_changed = true;
                continue;
            }

            let superseded_ms = now_ms.checked_sub(successor.created_at.0);
            let mut version = version.clone();
            if version.removed.is_none()
                && superseded_ms.is_none_or(|ms| ms >= slack_ms(capture))
                && has_row_before(&version, cutoff)
                && !uses.holds.contains_key(&version.number)
            {
                version.removed = Some(VersionRemoval::by_expiry(wall));
                is_changed = true;
            }
            kept.push(version);
        }

        let versions = kept.into_iter().chain([last.clone()]);
        is_changed.then(|| Dataset { versions: versions.collect(), ..dataset.clone() })
    }

    fn uses_of_versions(&self, capture: &Capture, dataset: &Dataset) -> VersionUses {
        let Dataset { project, name, .. } = dataset;
        let mut uses = VersionUses::default();
        for (alias, target) in &dataset.aliases {
            uses.hold(target.version, || format!("the alias `{alias}`"));
        }

        for model in self.models.values().filter(|model| model.project == *project) {
            let removed = model.removed.values().map(|removed| (&removed.version, false));
            for (version, is_live) in model.versions.iter().map(|it| (it, true)).chain(removed) {
                let judged_on = version.judged_on.as_deref().unwrap_or_default();
                add_versions(name, &version.made_from, &mut uses.mentioned);
                add_versions(name, judged_on, &mut uses.mentioned);

                if is_live && capture.settings.keep_for_models {
                    let data = version.made_from.iter().chain(judged_on);
                    for number in data.filter_map(|ancestor| version_of(name, ancestor)) {
                        uses.hold(number, || format!("model {}@{}", model.name, version.number));
                    }
                }
            }
        }

        for other in self.datasets.values().filter(|other| other.project == *project) {
            for version in &other.versions {
                add_versions(name, &version.made_from, &mut uses.mentioned);
            }
        }

        for run in self.runs.values().filter(|run| run.project == *project) {
            let read = run.dataset_versions();
            let data = read.iter().chain(run.drift_reference_data());
            for number in data.filter_map(|ancestor| version_of(name, ancestor)) {
                if run.state.is_final() {
                    uses.mentioned.insert(number);
                } else {
                    uses.hold(number, || format!("run {}", run.name));
                }
            }
        }

        let watched = WatchedData::Dataset(name.clone());
        let firings = self.data_triggers_of(project).flat_map(|(_, trigger)| &trigger.pending);
        uses.mentioned.extend(firings.filter(|it| it.data == watched).map(|it| it.version));
        uses
    }

    /// Makes the pending firings of expired versions start their runs on the latest version. A firing can
    /// wait for any time, so it must not postpone expiry.
    fn move_firings_to_latest(&mut self, dataset: &Dataset) {
        let Some(latest) = dataset.latest() else { return };
        let watched = WatchedData::Dataset(dataset.name.clone());
        let is_expired = |data: &WatchedData, number| {
            *data == watched && dataset.version(number).is_some_and(DatasetVersion::is_expired)
        };

        for (key, trigger) in self.data_triggers.triggers.clone().iter() {
            let mut pending = trigger.pending.iter();
            if key.0 == dataset.project
                && pending.any(|firing| is_expired(&firing.data, firing.version))
                && let Some(trigger) = self.data_triggers.triggers.get_mut(key)
            {
                for firing in &mut Arc::make_mut(trigger).pending {
                    if is_expired(&firing.data, firing.version) {
                        firing.version = latest.number;
                    }
                }
            }
        }
    }

    /// Returns the superseded versions of a captured dataset that would have expired, each with what
    /// postpones that, such as `run retrain-7`.
    pub fn postponed_expiries(&self, dataset: &Dataset) -> BTreeMap<u64, String> {
        let Some(capture) = self.capture(&dataset.project, &dataset.name) else {
            return BTreeMap::new();
        };
        let superseded = dataset.live_versions().rev().skip(1);
        let overdue = superseded.filter(|version| has_row_before(version, capture.expired_before));

        let mut holds = self.uses_of_versions(capture, dataset).holds;
        overdue.filter_map(|version| holds.remove_entry(&version.number)).collect()
    }

    /// Checks that removing the version `selected` would not make an older one of a captured dataset the
    /// latest, whose rows and labels the next version would then start from.
    pub(super) fn check_captured_removal(
        &self,
        dataset: &Dataset,
        selected: Option<u64>,
    ) -> Result<(), CommandError> {
        let Dataset { project, name, .. } = dataset;
        let latest = dataset.latest().map(|latest| latest.number);
        match selected {
            Some(number) if selected == latest && self.capture(project, name).is_some() => {
                Err(CommandError::precondition(format!(
                    "cannot remove only {name}@{number}: the next version of a captured dataset is made \
                     from the latest, and the earlier ones have the same rows; remove all rows with \
                     `runyard datasets rm {name} --all`, or shorten `capture.keep`"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Drops what else holds the rows of a captured dataset whose versions are all being removed.
    pub(super) fn discard_captured_rows(&mut self, project: &ProjectName, name: &DatasetName) {
        let Some(capture) = self.capture_mut(project, name) else { return };
        capture.pending.clear();
        (capture.tables, capture.due_segments) = (Vec::new(), 0);
        capture.waiting_labels = None;
        capture.ended_at = None;

        // The cutoff keeps out the earlier requests that gateways have yet to upload. It follows the expiry
        // clock, so that a leader's clock that is ahead does not keep out all later ones.
        let wall = self.clock.unadjusted_wall;
        let versions = self.dataset(project, name).into_iter().flat_map(|it| &it.versions);
        let newest = versions.filter_map(|version| version.captured?.current.newest).max();
        let past_newest = TimestampMs(newest.map_or(0, |newest| newest.0.saturating_add(1)));
        let cutoff = self.expiry_time(wall, self.clock.elapsed).max(past_newest.min(wall));
        let last = self.dataset(project, name).and_then(|dataset| dataset.versions.last());
        let last_version = last.map_or(0, |version| version.number);

        if !self.version_replaces_rows() {
            self.move_cutoff(project, name, cutoff);
        } else if let Some(capture) = self.capture_mut(project, name) {
            capture.removal =
                RowRemoval { before: capture.removal.before.max(cutoff), last_version };
        }
    }
}
