//! Remembers each day whose run has failed, until the day has run or that run is deleted.

use std::collections::BTreeMap;

use runyard_pipeline_model::StageKind;
use runyard_types::{ProjectName, RunName, StageName};

use crate::entity::{FailedDay, GateDecision, Run, RunState, Task};
use crate::state::State;

impl Run {
    /// Returns the stages whose failure makes the run fail.
    pub fn failed_stages(&self) -> impl Iterator<Item = &StageName> {
        let required_stages = self.stages.iter().filter(|(_, stage)| !stage.is_added_by_gate);
        required_stages.filter(|(_, stage)| stage.failed + stage.error > 0).map(|(name, _)| name)
    }

    /// Returns whether the run has failed only because a gate or an approver rejected it. `first_task`
    /// returns the first task of a stage.
    pub fn is_rejected<'a>(&self, first_task: impl Fn(&StageName) -> Option<&'a Task>) -> bool {
        let is_rejected = |name: &StageName| {
            let approval = self.approvals.get(name).and_then(|request| request.decision.as_ref());
            let stage = self.pipeline.stage(name.as_str());
            let gate = stage.filter(|stage| matches!(stage.kind, StageKind::Gate(_)));
            let decision = gate.and_then(|_| Some(first_task(name)?.gate.as_ref()?.decision));
            // `Rejected` is the gate's own verdict, and `Refused` an approver's.
            approval.is_some_and(|approval| !approval.approved)
                || matches!(decision, Some(GateDecision::Rejected | GateDecision::Refused))
        };
        let mut failed = self.failed_stages().peekable();
        self.state == RunState::Failed && failed.peek().is_some() && failed.all(is_rejected)
    }

    /// Returns whether the run stands for its day. One that may not promote stores no predictions.
    fn does_whole_day(&self) -> bool {
        self.policy.no_promote.is_none() && !self.policy.is_partial
    }

    fn changed_params(&self) -> BTreeMap<String, String> {
        let mut params = self.params.clone();
        params.retain(|name, value| !self.pipeline.is_default_value(name, value));
        params
    }
}

impl State {
    /// Returns the failed days of a project, each with its last run.
    pub fn failed_days<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = (&'a RunName, &'a FailedDay)> {
        let days = self.failed_days.iter().filter(move |((owner, _), _)| owner == project);
        days.map(|((_, run), day)| (run, day))
    }

    /// Records or forgets the day of a run that has just finished.
    pub(super) fn update_failed_days(&mut self, project: &ProjectName, name: &RunName) {
        let Some(run) = self.run(project, name).cloned() else { return };
        if !self.version_records_failed_days() || !run.does_whole_day() {
            return;
        }

        let params = run.changed_params();
        let failure = if self.has_run_its_day(&run) {
            None
        } else {
            // Without a date, the run is of no day, or leaves the record of its day as it is.
            let Some(date) = run.date() else { return };
            if self.has_run_meanwhile(&run, &params) {
                return;
            }
            let trigger = run.policy.trigger.as_deref();
            Some(FailedDay {
                date,
                params: params.clone(),
                file: trigger.map(|it| it.file.clone()).or_else(|| run.policy.dated_file.clone()),
                git_ref: trigger.map(|it| (it.repository.clone(), it.git_ref.clone())),
                is_release_requested: (run.policy.experiment.as_ref())
                    .is_some_and(|it| it.is_release_requested),
            })
        };

        let earlier = (self.failed_days(project))
            .find(|(other, day)| other.pipeline == name.pipeline && day.params == params)
            .map(|(other, _)| (project.clone(), other.clone()));
        if let Some(key) = earlier {
            self.failed_days.remove_mut(&key);
        }
        if let Some(failure) = failure {
            self.failed_days.insert_mut((project.clone(), name.clone()), failure);
        }
    }

    /// A verdict is a result, and so is a release that has given way to a newer one.
    fn has_run_its_day(&self, run: &Run) -> bool {
        let first_task = |stage: &StageName| {
            self.stage_tasks(&run.project, &run.name, stage).next().map(|it| &**it)
        };
        run.state == RunState::Succeeded
            || run.state == RunState::Cancelled && run.policy.was_superseded
            || run.is_rejected(first_task)
    }

    /// Returns whether another run has done the day since `run` was submitted, as for one that hung.
    fn has_run_meanwhile(&self, run: &Run, params: &BTreeMap<String, String>) -> bool {
        self.runs.values().any(|other| {
            (&other.project, &other.name.pipeline) == (&run.project, &run.name.pipeline)
                && other.ended_at > Some(run.created_at)
                && other.does_whole_day()
                && other.changed_params() == *params
                && self.has_run_its_day(other)
        })
    }
}
