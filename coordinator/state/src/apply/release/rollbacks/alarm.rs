//! Acts on an alarm that a gateway raises when it has no warm revision to roll back to, or that the
//! leader finds in captured traffic.
//!
//! An unproven revision, and one that fails nearly all requests, is rolled back whatever `on-alarm`
//! says. Drift of captured requests never rolls back, nor does the fall of a replaced model.
//!
//! A *warm* revision is an earlier one whose replicas still run. A revision's *epoch* increases
//! when a gateway's alarm expires, which makes gateways start their tests again.

use runyard_types::{DurationMs, OnAlarm};

use super::rollback::{GATEWAY_WATCH, QUALITY_WATCH, RollbackDetails};
use crate::entity::{Alarm, AlarmCause, Deployment, Revision, RevisionState, WatchedData};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

/// What is reported with an alarm.
pub(in crate::apply::release) struct AlarmReport {
    pub(crate) epoch: u32,
    pub(crate) reason: String,
    pub(crate) affected_requests: u64,
    pub(crate) fails_nearly_all: bool,
    pub(crate) cause: AlarmCause,
    pub(crate) metric: Option<String>,
}

impl State {
    pub(in crate::apply::release) fn raise_alarm(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        revision: &Revision,
        report: AlarmReport,
    ) -> Result<(), CommandError> {
        let AlarmReport { epoch, reason, affected_requests, fails_nearly_all, cause, metric } =
            report;
        let Deployment { project, name, .. } = deployment;
        let number = revision.number;
        let progress = &revision.progress;
        let is_new = revision.takes_alarm(fails_nearly_all) && progress.watch_epoch == epoch;
        if !is_new || revision.state != RevisionState::Serving {
            return Err(CommandError::precondition("the alarm is already recorded, or outdated"));
        }

        let now = self.clock.elapsed;
        let respond = |on_alarm| self.alarm_response(deployment, revision, on_alarm, cause);
        let (response, action_text) = match respond(OnAlarm::Rollback) {
            rollback @ (OnAlarm::Rollback, _) if fails_nearly_all || progress.is_unproven => {
                rollback
            }
            _ => respond(revision.spec.options.watch.on_alarm),
        };

        // An alarm that could not start a run gets another chance as soon as it can.
        let until = self
            .alarm_run_blocked_until(deployment, revision, cause)
            .unwrap_or_else(|| cool_down_end(revision, now));
        self.revision_progress_mut(deployment, revision)?.alarm = Some(Alarm {
            reason: reason.clone(),
            action: action_text.clone(),
            at: self.clock.wall,
            until,
            fails_nearly_all,
            cause: match (cause, response) {
                (AlarmCause::Drift, OnAlarm::Run) => AlarmCause::DriftWithRun,
                _ => cause,
            },
            metric,
        });

        let kind = EventKind::RevisionAlarm {
            deployment: name.clone(),
            revision: number,
            reason: reason.clone(),
            action: action_text,
        };
        self.emit(ctx, Some(project), kind);

        match response {
            OnAlarm::Notify => {}
            OnAlarm::Rollback => {
                let by = if cause == AlarmCause::Gateway { GATEWAY_WATCH } else { QUALITY_WATCH };
                let details = RollbackDetails { by, reason: &reason, affected_requests };
                self.roll_back_automatically(ctx, (project, name), number, details)?;
            }
            OnAlarm::Run => {
                self.deployment_mut(project, name)?.last_alarm_run = Some(now);
                let alarm = WatchedData::Alarm(name.clone());
                let causing_pipelines = &[];
                self.fire_data_triggers(ctx, project, &alarm, number.into(), causing_pipelines);
            }
        }
        Ok(())
    }

    /// Only notifies, regardless of `on-alarm`. The serving revision's own alarm stays recorded.
    pub(super) fn raise_alarm_for_replaced(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        serving: &Revision,
        reason: String,
    ) -> Result<(), CommandError> {
        let action = "it keeps serving, because the fall is that of a replaced model".to_owned();
        let alarm = Alarm {
            reason: reason.clone(),
            action: action.clone(),
            at: self.clock.wall,
            until: cool_down_end(serving, self.clock.elapsed),
            fails_nearly_all: false,
            cause: AlarmCause::ReplacedModel,
            metric: None,
        };
        let recorded = &mut self.revision_progress_mut(deployment, serving)?.alarm;
        if recorded.as_ref().is_none_or(|recorded| recorded.cause == alarm.cause) {
            *recorded = Some(alarm);
        }

        let (name, revision) = (deployment.name.clone(), serving.number);
        let kind = EventKind::RevisionAlarm { deployment: name, revision, reason, action };
        self.emit(ctx, Some(&deployment.project), kind);
        Ok(())
    }

    pub(in crate::apply::release) fn expire_alarm(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
        epoch: u32,
    ) -> Result<(), CommandError> {
        if revision.progress.alarm.is_none() || revision.progress.watch_epoch != epoch {
            return Err(CommandError::precondition("the alarm has already expired"));
        }

        let progress = self.revision_progress_mut(deployment, revision)?;
        // Otherwise lasting drift would discard the gateways' evidence, and renew their false-alarm rate.
        if progress.alarm.take().is_some_and(|alarm| alarm.cause == AlarmCause::Gateway) {
            progress.watch_epoch = epoch.wrapping_add(1);
        }
        Ok(())
    }

    /// Returns the action to take and its description. It is `Notify` if `on_alarm` is not possible.
    fn alarm_response(
        &self,
        deployment: &Deployment,
        revision: &Revision,
        on_alarm: OnAlarm,
        cause: AlarmCause,
    ) -> (OnAlarm, String) {
        let keeps_serving = |suffix: &str| (OnAlarm::Notify, format!("it keeps serving{suffix}"));
        let number = revision.number;
        if deployment.rolling_back_from == Some(number) {
            return keeps_serving(" until its rollback is complete");
        }

        match on_alarm {
            OnAlarm::Notify => keeps_serving(""),
            OnAlarm::Rollback if cause == AlarmCause::Drift => {
                keeps_serving(", because drift affects every revision")
            }
            OnAlarm::Rollback
                if cause == AlarmCause::Quality && deployment.kept_model_in(revision) =>
            {
                keeps_serving(", because the revision before it had the same model")
            }
            // Drift in the requests affects every revision, and would unwind the whole history.
            OnAlarm::Rollback if deployment.is_restart(revision) => {
                keeps_serving(", because it is already the last good revision")
            }
            OnAlarm::Rollback => {
                let requested_target = None;
                let retired = self
                    .retired_rollback_target(deployment, number, requested_target)
                    .map(|earlier| earlier.number);
                match deployment.rollback_successor(number).or(retired) {
                    target @ Some(_)
                        if target == retired
                            && deployment.rolling_revision().is_some()
                            && !deployment.pins_on_rollback(revision) =>
                    {
                        let action =
                            "it serves until the rollout in progress is promoted or rolled back";
                        (OnAlarm::Rollback, action.to_owned())
                    }
                    Some(_) => (OnAlarm::Rollback, "rolling back".to_owned()),
                    None => keeps_serving(", because there is no revision to roll back to"),
                }
            }
            OnAlarm::Run if self.alarm_run_blocked_until(deployment, revision, cause).is_some() => {
                keeps_serving(", and no run starts during the cool-down of the previous one")
            }
            OnAlarm::Run => {
                let alarm = WatchedData::Alarm(deployment.name.clone());
                let mut triggers = self.data_triggers_of(&deployment.project);
                match triggers.find(|(_, trigger)| trigger.declaration.watched.contains(&alarm)) {
                    Some((_, trigger)) => (
                        OnAlarm::Run,
                        format!("starting pipeline {}", trigger.declaration.pipeline),
                    ),
                    None => keeps_serving(
                        ", and no run starts, because `runyard triggers ls` has no pipeline for it; \
                         run the whole pipeline once",
                    ),
                }
            }
        }
    }

    /// Returns the end of the cool-down after the last run that an alarm started, if that keeps
    /// this revision's alarm from starting one.
    pub(super) fn alarm_run_blocked_until(
        &self,
        deployment: &Deployment,
        revision: &Revision,
        cause: AlarmCause,
    ) -> Option<DurationMs> {
        // Drift shows before labels arrive, so its run may have had nothing to learn from.
        let recorded = revision.progress.alarm.as_ref().map(|alarm| alarm.cause);
        if cause == AlarmCause::Quality && recorded == Some(AlarmCause::DriftWithRun) {
            return None;
        }

        let end = cool_down_end(revision, deployment.last_alarm_run?);
        let starts_run = revision.spec.options.watch.on_alarm == OnAlarm::Run;
        (starts_run && end > self.clock.elapsed).then_some(end)
    }
}

impl Revision {
    /// Returns whether an alarm would be recorded. The cool-down of one from captured traffic hides
    /// no gateway's, and none hides that the revision fails nearly all requests.
    pub fn takes_alarm(&self, fails_nearly_all: bool) -> bool {
        let recorded = self.progress.alarm.as_ref();
        recorded.is_none_or(|recorded| {
            recorded.cause != AlarmCause::Gateway || fails_nearly_all && !recorded.fails_nearly_all
        })
    }
}

impl Deployment {
    /// Returns whether the last revision that served before `revision` had the same model.
    fn kept_model_in(&self, revision: &Revision) -> bool {
        let mut earlier = self.current_revisions().iter().rev();
        let previous = earlier.find(|it| it.number < revision.number && it.state.has_served());
        previous.is_some_and(|previous| previous.spec.model_root == revision.spec.model_root)
    }
}

fn cool_down_end(revision: &Revision, start: DurationMs) -> DurationMs {
    DurationMs(start.0.saturating_add(revision.spec.options.watch.cool_down.0))
}
