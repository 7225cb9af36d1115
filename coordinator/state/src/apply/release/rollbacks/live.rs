//! Records the leader's looks at captured traffic, and raises the alarms that they find.

use super::alarm::AlarmReport;
use crate::command::RecordLook;
use crate::entity::{Ancestor, Deployment, LiveBasis, ReplacedFall, Revision, RevisionState};
use crate::error::CommandError;
use crate::state::{ApplyContext, State};

/// The number of a deployment's newest models whose training summaries stay for a rollback.
const TRAINING_SUMMARIES_MAX: usize = 10;

impl State {
    /// Returns what a look at `deployment` would now depend on, or `None` if there is nothing to look at.
    pub fn live_basis(&self, deployment: &Deployment) -> Option<LiveBasis> {
        let serving = deployment.serving_revision()?;
        let watch = &serving.spec.options.watch;
        if watch.quality.is_none() && watch.drift.is_none() {
            return None;
        }

        let capture = self.recording_capture(&deployment.project, &deployment.name)?;
        let settings = &capture.settings;
        let labels_sent_at = match &capture.label_delivery {
            Some(delivery) if settings.has_default_label() => Some(delivery.at),
            _ => None,
        };
        Some(LiveBasis {
            revision: serving.number,
            dataset: settings.to.clone(),
            version: self.dataset(&deployment.project, &settings.to)?.latest()?.number,
            key: settings.key.clone(),
            columns: settings.columns.clone(),
            labels: settings.labels.clone(),
            labels_sent_at,
            is_training_data_erased: self.is_training_data_erased(deployment, serving),
        })
    }

    /// Returns the `earlier_looks` of the next look at `deployment`.
    pub fn earlier_looks(&self, deployment: &Deployment) -> u64 {
        match deployment.latest_look().filter(|_| self.version_watches_replaced_models()) {
            Some(look) if deployment.look_at_serving_model().is_some() => look.earlier_looks,
            Some(look) => look.earlier_looks.saturating_add(look.number),
            None => 0,
        }
    }

    /// Returns the revisions whose rows count for the model of `serving`.
    ///
    /// One that was rolled back or is rolling out is left out, because its server may give wrong
    /// answers. Those with another server count until they have had a part in an alarm for a fall.
    /// Without their rows, a bad model would never be found if servers change faster than labels arrive.
    pub fn watched_revisions<'a>(
        &self,
        deployment: &'a Deployment,
        serving: &Revision,
    ) -> Vec<&'a Revision> {
        let revisions = Vec::from_iter(deployment.revisions_with_model_of(serving));
        // While a model is replaced, the rows that showed its fall stay in the series.
        let is_serving = deployment.serving == Some(serving.number);
        let fallen = Vec::from_iter(revisions.iter().filter(|it| {
            let past = &it.progress.past_live_alarms;
            past.has_fall || (past.has_replaced_fall && is_serving)
        }));
        let is_suspect = |revision: &Revision| {
            fallen.iter().any(|fallen| {
                revision.number <= fallen.number
                    || self.has_same_server(deployment, revision, fallen)
            })
        };

        let counts = |revision: &&Revision| {
            revision.state.has_served()
                && (!is_suspect(revision) || self.has_same_server(deployment, revision, serving))
        };
        revisions.iter().copied().filter(counts).collect()
    }

    /// Returns whether two revisions of one model are known to run it in the same way.
    fn has_same_server(&self, deployment: &Deployment, one: &Revision, other: &Revision) -> bool {
        let sources = |revision| Some(self.revision_sources(deployment, revision)?.1);
        match sources(one).zip(sources(other)) {
            // The sources have an image's tag, and a spec has its digest.
            Some((first, second)) => {
                first == second
                    && one.spec.image == other.spec.image
                    && one.spec.python == other.spec.python
            }
            None => one.spec.for_restart() == other.spec.for_restart(),
        }
    }

    /// Returns whether the model of `revision` was made from a dataset version that has been erased. A
    /// summary of its training data would hold values from that version.
    pub(crate) fn is_training_data_erased(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> bool {
        let is_erased = |ancestor: &Ancestor| {
            let Ancestor::Dataset { name, version } = ancestor else { return false };
            let dataset = self.dataset(&deployment.project, name);
            dataset.and_then(|dataset| dataset.version(*version)).is_some_and(|it| it.is_erased())
        };
        let model = self.model(&deployment.project, &revision.spec.model);
        let version = model.and_then(|model| model.recorded_version(revision.spec.model_version));
        version.is_some_and(|version| version.made_from.iter().any(is_erased))
    }

    pub(in crate::apply::release) fn record_look(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        command: RecordLook,
    ) -> Result<(), CommandError> {
        let RecordLook { look, training_summary } = command;
        // Newer rows or labels do not outdate a look, or a busy deployment would never get one.
        let LiveBasis { version, labels_sent_at, .. } = look.basis;
        let is_current = self
            .live_basis(deployment)
            .is_some_and(|basis| LiveBasis { version, labels_sent_at, ..basis } == look.basis);
        if !is_current
            || look.basis.revision != revision.number
            || look.number != deployment.next_look_number()
        {
            return Err(CommandError::precondition("the look is already recorded, or outdated"));
        }

        if let Some(fall) = &look.replaced_fall {
            self.report_replaced_fall(ctx, deployment, revision, fall)?;
        }

        let stored = self.deployment_mut(&deployment.project, &deployment.name)?;
        stored.live = Some(Box::new(look));
        if training_summary.is_none() {
            return Ok(());
        }

        let mut kept = 1;
        for other in stored.revisions.iter_mut().rev() {
            let summary = &mut other.progress.training_summary;
            if other.number == revision.number {
                *summary = training_summary;
            } else if other.spec.model_root == revision.spec.model_root
                || kept == TRAINING_SUMMARIES_MAX
            {
                *summary = None;
            } else {
                kept += usize::from(summary.is_some());
            }
        }
        Ok(())
    }

    fn report_replaced_fall(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        serving: &Revision,
        fall: &ReplacedFall,
    ) -> Result<(), CommandError> {
        let mut is_new = false;
        for replaced in fall.revisions.iter().filter_map(|number| deployment.revision(*number)) {
            let past = &mut self.revision_progress_mut(deployment, replaced)?.past_live_alarms;
            is_new |= !past.has_any_fall();
            past.has_replaced_fall = true;
        }
        if is_new {
            self.raise_alarm_for_replaced(ctx, deployment, serving, fall.reason.clone())?;
        }
        Ok(())
    }

    pub(in crate::apply::release) fn forget_look(
        &mut self,
        deployment: &Deployment,
    ) -> Result<(), CommandError> {
        if deployment.live.is_none() || self.live_basis(deployment).is_some() {
            return Err(CommandError::precondition("there is no look, or it is still wanted"));
        }
        self.deployment_mut(&deployment.project, &deployment.name)?.live = None;
        Ok(())
    }

    pub(in crate::apply::release) fn raise_live_alarm(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        epoch: u32,
    ) -> Result<(), CommandError> {
        let due = deployment.live.as_deref().zip(deployment.finding_to_raise(revision));
        let Some((look, finding)) = due.filter(|_| revision.state == RevisionState::Serving) else {
            return Err(CommandError::precondition("no live alarm is due"));
        };

        let cause = finding.cause();
        let mut past = revision.progress.past_live_alarms.clone();
        past.has_fall |= !finding.is_drift;
        // A finding whose run has to wait raises its alarm again after the cool-down.
        if self.alarm_run_blocked_until(deployment, revision, cause).is_none() {
            past.rows_added.insert(look.basis.dataset.clone(), look.rows_added);
            if !finding.is_drift {
                past.labels_added.insert(look.basis.dataset.clone(), look.labels_added);
            }
        }

        let report = AlarmReport {
            epoch,
            reason: finding.reason.clone(),
            affected_requests: 0,
            fails_nearly_all: false,
            cause,
            metric: finding.metric.clone(),
        };
        self.raise_alarm(ctx, deployment, revision, report)?;
        self.revision_progress_mut(deployment, revision)?.past_live_alarms = past;
        Ok(())
    }
}
