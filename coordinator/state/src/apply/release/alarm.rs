//! Acts on an alarm that a gateway raises when it has no warm revision to roll back to.

use runyard_types::{DurationMs, OnAlarm};

use super::rollout::RevisionOf;
use crate::entity::{Alarm, RevisionState, WatchedData};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl State {
    pub(super) fn raise_alarm(
        &mut self,
        ctx: &mut ApplyContext,
        of @ (deployment, revision): RevisionOf<'_>,
        epoch: u32,
        reason: String,
        affected: u64,
    ) -> Result<(), CommandError> {
        let (project, name, number) = (&deployment.project, &deployment.name, revision.number);
        let progress = &revision.progress;
        let is_new = progress.alarm.is_none() && progress.watch_epoch == epoch;
        if !is_new || revision.state != RevisionState::Serving {
            return Err(CommandError::precondition("the alarm is already recorded, or outdated"));
        }
        let (now, at) = (self.clock.elapsed, self.clock.wall);
        let (response, action) = self.alarm_response(of);
        // An alarm that could not start a run gets another chance as soon as it can.
        let until = self.alarm_run_blocked_until(of).unwrap_or_else(|| cool_down_end(of, now));
        self.revision_progress_mut(of)?.alarm =
            Some(Alarm { reason: reason.clone(), action: action.clone(), at, until });
        let kind = EventKind::RevisionAlarm {
            deployment: name.clone(),
            revision: number,
            reason: reason.clone(),
            action,
        };
        self.emit(ctx, Some(project), kind);
        match response {
            OnAlarm::Notify => {}
            OnAlarm::Rollback => {
                self.record_gateway_rollback(ctx, (project, name), number, &reason, affected)?;
            }
            OnAlarm::Run => {
                self.deployment_mut(project, name)?.last_alarm_run = Some(now);
                let alarm = WatchedData::Alarm(name.clone());
                self.fire_data_triggers(ctx, project, &alarm, number.into(), &[]);
            }
        }
        Ok(())
    }

    pub(super) fn expire_alarm(
        &mut self,
        of @ (_, revision): RevisionOf<'_>,
        epoch: u32,
    ) -> Result<(), CommandError> {
        if revision.progress.alarm.is_none() || revision.progress.watch_epoch != epoch {
            return Err(CommandError::precondition("the alarm has already expired"));
        }
        let progress = self.revision_progress_mut(of)?;
        (progress.alarm, progress.watch_epoch) = (None, epoch.wrapping_add(1));
        Ok(())
    }

    /// Returns what can be done of what `on-alarm` asks for, and its description.
    fn alarm_response(&self, of @ (deployment, revision): RevisionOf<'_>) -> (OnAlarm, String) {
        let keeps_serving = |why: &str| (OnAlarm::Notify, format!("it keeps serving{why}"));
        let number = revision.number;
        if deployment.leaving == Some(number) {
            return keeps_serving(" until its rollback is complete");
        }
        match revision.spec.options.watch.on_alarm {
            OnAlarm::Notify => keeps_serving(""),
            // Drift in the requests affects every revision, and would unwind the whole history.
            OnAlarm::Rollback if deployment.is_restart(revision) => {
                keeps_serving(", because it is already the last good revision")
            }
            OnAlarm::Rollback => {
                let cold = self.earlier(deployment, number, None).map(|earlier| earlier.number);
                match deployment.successor(number).or(cold) {
                    target @ Some(_) if target == cold && deployment.rolling().is_some() => {
                        let action =
                            "it serves until the rollout in progress is promoted or rolled back";
                        (OnAlarm::Rollback, action.to_owned())
                    }
                    Some(_) => (OnAlarm::Rollback, "rolling back".to_owned()),
                    None => keeps_serving(", because there is no revision to roll back to"),
                }
            }
            OnAlarm::Run if self.alarm_run_blocked_until(of).is_some() => {
                keeps_serving(", and no run starts during the cool-down of the previous one")
            }
            OnAlarm::Run => {
                let alarm = WatchedData::Alarm(deployment.name.clone());
                let mut triggers = self.data_triggers_of(&deployment.project);
                match triggers.find(|(_, it)| it.declaration.watched.contains(&alarm)) {
                    Some((_, it)) => {
                        (OnAlarm::Run, format!("starting pipeline {}", it.declaration.pipeline))
                    }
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
    fn alarm_run_blocked_until(
        &self,
        of @ (deployment, revision): RevisionOf<'_>,
    ) -> Option<DurationMs> {
        let end = cool_down_end(of, deployment.last_alarm_run?);
        let runs = revision.spec.options.watch.on_alarm == OnAlarm::Run;
        (runs && end > self.clock.elapsed).then_some(end)
    }
}

fn cool_down_end((_, revision): RevisionOf<'_>, start: DurationMs) -> DurationMs {
    DurationMs(start.0.saturating_add(revision.spec.options.watch.cool_down.0))
}
