//! Checks the traffic workload after every accepted command, against a ledger of those commands.

use std::collections::{BTreeSet, VecDeque};

use runyard_state::entity::{Dataset, Fingerprint, ReplayOutcome, RevisionState};
use runyard_state::{Command, EventKind, RevisionUpdate, State};
use runyard_types::{Digest, ProjectName, TimestampMs};

use super::serving::deployment;
use super::{CHURN, TRAFFIC};
use crate::releases::name;
use crate::state_machine::AppliedCommand;
use crate::summary::ReleaseCounts;

/// What the oracle remembers of the log so far.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrafficOracle {
    /// The segments that were ever accepted.
    received: BTreeSet<Digest>,
    /// Those that have neither become rows nor been discarded, with their numbers of records and the
    /// time of the newest.
    pending: VecDeque<(Digest, u64, TimestampMs)>,
    /// The tables of predictions that were accepted since all rows were last removed.
    tables: BTreeSet<Fingerprint>,
    rows_added: u64,
    highest_version: u64,
    /// The revisions whose replay has ended without stopping their rollout.
    replayed: BTreeSet<u32>,
    /// Whether the latest look found drift.
    has_drift: bool,
}

/// Returns whether the traffic workload has begun in this state.
pub(crate) fn has_begun(state: &State) -> bool {
    state.models.keys().any(|(_, model)| model.as_str() == CHURN)
}

fn dataset(state: &State) -> Option<&Dataset> {
    state.dataset(&ProjectName::default_project(), &name(TRAFFIC))
}

impl TrafficOracle {
    /// Checks and records the next accepted command.
    pub(crate) fn check(
        &mut self,
        applied: &AppliedCommand,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        self.check_segments(applied, counts)?;
        self.check_versions(applied, counts)?;
        self.check_replays(applied, counts)?;
        super::publish::check(applied, counts)?;
        self.check_alarms(applied, counts)
    }

    /// Checks that every segment becomes rows exactly once, unless it expires or a user removes all rows.
    fn check_segments(
        &mut self,
        applied: &AppliedCommand,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        match applied.change() {
            Command::AddCaptureSegment(_) | Command::AddPredictions(_)
                if deployment(&applied.before).is_none_or(|it| it.is_removed()) =>
            {
                return Err("a segment was accepted for a removed deployment".to_owned());
            }
            Command::AddCaptureSegment(add) => match add.blob {
                Some(blob) if self.received.insert(blob) => {
                    let capture = applied.before.captures.values().next();
                    if capture.is_none_or(|it| add.newest >= it.removal.before) {
                        self.pending.push_back((blob, add.records, add.newest));
                    }
                }
                _ => counts.count("segment uploaded again"),
            },
            Command::AddPredictions(add) if self.tables.insert(add.table) => {
                self.pending.extend(add.segments.iter().map(|it| (it.blob, it.records, it.newest)));
            }
            Command::CommitCapture(commit) => {
                let latest = dataset(&applied.before).and_then(Dataset::latest);
                if commit.base != latest.map_or(0, |latest| latest.number) {
                    return Err(format!(
                        "a version was made from the outdated version {}",
                        commit.base
                    ));
                }
                for blob in &commit.consumed {
                    let first = self.pending.pop_front().filter(|(first, ..)| first == blob);
                    self.rows_added +=
                        first.ok_or("a segment became rows twice, or out of turn")?.1;
                    counts.count("segment became rows");
                }
            }
            Command::RemoveDataset(removal) | Command::EraseDataset(removal)
                if removal.dataset.as_str() == TRAFFIC && removal.version.is_none() =>
            {
                self.pending.clear();
                self.tables.clear();
            }
            _ => {}
        }

        let capture = applied.after.captures.values().next();
        self.pending.retain(|(.., newest)| capture.is_none_or(|it| *newest >= it.expired_before));
        let pending = capture.iter().flat_map(|capture| &capture.pending);
        let rows_added = capture.map_or(0, |capture| capture.rows_added);
        if !pending.map(|it| (it.blob, it.records, it.newest)).eq(self.pending.iter().copied())
            || rows_added != self.rows_added
        {
            return Err(format!("a segment was lost or counted twice: {capture:?}, not {self:?}"));
        }
        Ok(())
    }

    /// Checks that no number is reused, that no earlier version becomes the latest again, and that only an
    /// alias or an unfinished run postpones expiry.
    fn check_versions(
        &mut self,
        applied: &AppliedCommand,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        let AppliedCommand { before, after, result, .. } = applied;
        for event in &result.events {
            if let EventKind::DatasetVersionAdded { dataset, version, .. } = &event.kind
                && dataset.as_str() == TRAFFIC
                && std::mem::replace(&mut self.highest_version, *version) >= *version
            {
                return Err(format!("the version number {version} was used again"));
            }
        }

        let Some(dataset) = dataset(after) else { return Ok(()) };
        if dataset.latest().is_some_and(|latest| latest.number != self.highest_version) {
            return Err(format!("an earlier version than {} is the latest", self.highest_version));
        }
        let [old_cutoff, cutoff] = [before, after].map(|state| {
            let capture = state.capture(&dataset.project, &dataset.name);
            capture.map(|it| it.expired_before).unwrap_or_default()
        });
        if cutoff < old_cutoff {
            return Err("expired rows have come back".to_owned());
        }
        if !matches!(applied.change(), Command::ExpireCaptures(_)) {
            return Ok(());
        }

        if dataset.versions.iter().any(|version| version.is_expired()) {
            counts.count("captured version expired");
        }
        // A version is spared for a moment after it was superseded.
        let is_recent = |number: u64| {
            let successor = dataset.versions.iter().find(|later| later.number > number);
            successor.is_none_or(|successor| successor.created_at >= cutoff)
        };
        for version in dataset.live_versions().filter(|version| !is_recent(version.number)) {
            let unfinished = after.runs.values().filter(|run| !run.state.is_final());
            let is_held = dataset.aliases.values().any(|alias| alias.version == version.number)
                || unfinished
                    .flat_map(|run| run.pinned.values())
                    .any(|pin| pin.root == version.root);
            let oldest = version.captured.and_then(|captured| captured.current.oldest);
            if is_held {
                counts.count("expiry postponed");
            } else if oldest.is_some_and(|oldest| oldest < cutoff) {
                return Err(format!("version {} has outlived its rows", version.number));
            }
        }
        Ok(())
    }

    /// Checks that a revision with `replay` takes traffic from another only after its replay let it.
    fn check_replays(
        &mut self,
        applied: &AppliedCommand,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        if let Command::UpdateRevision(command) = applied.change()
            && let RevisionUpdate::FinishReplay { replay } = &command.update
        {
            if matches!(replay.outcome, ReplayOutcome::Failed | ReplayOutcome::Interrupted) {
                counts.count("replay stopped a rollout");
            } else {
                self.replayed.insert(command.revision);
            }
        }

        let Some((old, new)) = deployment(&applied.before).zip(deployment(&applied.after)) else {
            return Ok(());
        };
        let has_traffic = |state| matches!(state, RevisionState::Canary | RevisionState::Serving);
        for revision in new.revisions.iter().filter(|it| it.spec.options.replay.is_some()) {
            let was_starting =
                old.revision(revision.number).is_none_or(|it| it.state == RevisionState::Starting);
            if was_starting && has_traffic(revision.state) && old.serving.is_some() {
                if !self.replayed.contains(&revision.number) {
                    return Err(format!(
                        "revision {} got traffic before its replay",
                        revision.number
                    ));
                }
                counts.count("traffic after a replay");
            }
        }
        Ok(())
    }

    /// Checks that an alarm for drift or for a replaced model rolls nothing back, although `on-alarm` says so.
    fn check_alarms(
        &mut self,
        applied: &AppliedCommand,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        let Command::UpdateRevision(command) = applied.change() else { return Ok(()) };
        let [old, new] = [&applied.before, &applied.after].map(|state| {
            deployment(state).map(|it| {
                (it.serving, it.rolling_back_from, it.highest_rolled_back, it.revisions.len())
            })
        });
        if let RevisionUpdate::RecordLook(record) = &command.update {
            self.has_drift = record.look.findings.first().is_some_and(|finding| finding.is_drift);
            if record.look.replaced_fall.is_some() && old != new {
                return Err(format!("a replaced model's fall changed {old:?} to {new:?}"));
            }
        }
        if !matches!(command.update, RevisionUpdate::RaiseLiveAlarm { .. }) {
            return Ok(());
        }

        match (self.has_drift, old == new) {
            (true, true) => counts.count("alarm for drift"),
            (true, false) => return Err(format!("an alarm for drift changed {old:?} to {new:?}")),
            (false, true) => {}
            (false, false) => counts.count("rolled back for live quality"),
        }
        Ok(())
    }
}
