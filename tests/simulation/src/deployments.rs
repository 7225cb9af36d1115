//! Checks that the served model changes only as docs/design/testing.md allows: to a model that passed a gate,
//! for a user who may deploy; by following a manually overridden alias; or back to a revision that
//! has served.

use std::collections::BTreeSet;

use runyard_pipeline::{ModelAt, StageKind};
use runyard_state::entity::{Deployment, GateVerdict, Revision, RevisionSpec, RevisionState, Role};
use runyard_state::{Command, Deploy, RevisionStep, Rollback, State};
use runyard_types::{Digest, TaskKey};

use crate::admin_actions::has_role;
use crate::aliases;
use crate::summary::SimSummary;

/// The observed events that make a model eligible to serve.
#[derive(Debug, Default)]
pub(crate) struct ServingEligibility {
    /// Models that have passed a gate.
    passed: BTreeSet<Digest>,
    /// Every revision that has had all traffic, in the form in which it would be restarted.
    served: Vec<RevisionSpec>,
}

/// Returns the only deployment of the simulated pipelines.
pub(crate) fn deployment(state: &State) -> Option<&Deployment> {
    state.deployments.values().next().map(|deployment| &**deployment)
}

/// Returns whether the command may change which revision serves.
pub(crate) fn may_move(command: &Command) -> bool {
    goes_back(command) || matches!(command, Command::Deploy(_) | Command::AdvanceRevision(_))
}

/// Returns whether the command may cause a rollback: a manual rollback, a report from a gateway or
/// of a failed start, or the cancellation of a run during its rollout.
pub(crate) fn goes_back(command: &Command) -> bool {
    matches!(command, Command::Rollback(_) | Command::ReportRevision(_) | Command::CancelRun(_))
}

/// Checks that a leader that saw `state` was allowed to propose `deploy`.
pub(crate) fn check_asked(state: &State, deploy: &Deploy) -> Result<(), String> {
    let due = match &deploy.task {
        Some(task) => named_by(state, task)?,
        None => overridden(state)?,
    };
    match deploy.spec.model_root {
        root if Some(root) == due => Ok(()),
        root => Err(format!("{root} is to be deployed, and {:?} names {due:?}", deploy.task)),
    }
}

/// Returns the model that a deploy stage refers to, after checking that the run's owner may deploy.
fn named_by(state: &State, task: &TaskKey) -> Result<Option<Digest>, String> {
    let run = task.run().and_then(|run| state.run(&task.project, run));
    let (Some(run), Some(StageKind::Deploy(stage))) = (run, state.kind_of(task)) else {
        return Err(format!("{task} deploys, and is no deploy stage"));
    };
    if !has_role(state, run.owner(), Role::Operator) {
        return Err(format!("{task} deploys for {}, who may not", run.owner()));
    }
    let Some(model) = state.model(&task.project, &stage.model.name) else { return Ok(None) };
    let number = match &stage.model.at {
        ModelAt::Version(number) => Some(*number),
        ModelAt::Alias(alias) => model.aliases.get(alias).map(|alias| alias.version),
    };
    Ok(number.and_then(|number| model.version(number)).map(|version| version.root))
}

/// Returns the model to which the deployment's alias was manually set.
fn overridden(state: &State) -> Result<Option<Digest>, String> {
    let serving = deployment(state).and_then(|known| known.revision(known.serving?));
    if serving.is_none_or(|serving| serving.spec.alias.is_none()) {
        return Err("no stage asks for a revision, and nothing serves that follows an alias".into());
    }
    Ok(aliases::put_by_hand(state))
}

fn has_traffic(revision: &Revision) -> bool {
    matches!(revision.state, RevisionState::Canary | RevisionState::Serving)
}

impl ServingEligibility {
    /// Rebuilds eligibility from the state of a re-bootstrapped cluster, discarding anything that
    /// the cluster lost.
    pub(crate) fn of(state: &State) -> Self {
        let versions = state.models.values().flat_map(|model| &model.versions);
        let revisions = deployment(state).map_or(&[][..], Deployment::current);
        let served = revisions.iter().filter(|revision| revision.state.has_served());
        Self {
            passed: versions.map(|version| version.root).collect(),
            served: served.map(|revision| revision.spec.for_restart()).collect(),
        }
    }

    /// Returns whether a revision with this model has served.
    pub(crate) fn knows_served(&self, model: Digest) -> bool {
        self.served.iter().any(|spec| spec.model_root == model)
    }

    fn has_served(&self, revision: &Revision) -> bool {
        self.served.contains(&revision.spec.for_restart())
    }

    /// Checks that, across one log entry, the deployment changed only as the accepted commands
    /// (`taken`) allow.
    pub(crate) fn check_moves(
        &mut self,
        before: &State,
        taken: &[Command],
        after: &State,
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        for command in taken {
            if let Command::DecideGate(gate) = command
                && gate.verdict == GateVerdict::Pass
            {
                self.passed.extend(aliases::trained(&gate.task, after));
            }
        }
        let (was, is) = match (deployment(before), deployment(after)) {
            (None, None) => return Ok(()),
            (Some(_), None) => return Err("the deployment is gone, with its latch".into()),
            (Some(was), Some(is)) if std::ptr::eq(was, is) => return Ok(()),
            (was, Some(is)) => (was, is),
        };
        if was.is_some_and(|was| is.latch < was.latch) {
            return Err(format!("the latch of {} went back to {}", is.name, is.latch));
        }
        for revision in &is.revisions {
            let known = was.and_then(|was| was.revision(revision.number));
            match known {
                Some(known) if known.spec == revision.spec => {}
                Some(_) => return Err(format!("revision {} is another now", revision.number)),
                None => self.check_new(revision, taken, summary)?,
            }
            if has_traffic(revision) && known.is_none_or(|known| known.state != revision.state) {
                self.check_traffic(is, known, revision, taken)?;
            }
        }
        for command in taken {
            if let Command::Rollback(rollback) = command {
                self.check_rollback(was, rollback, is)?;
                summary.rolled_back += 1;
            }
        }
        self.note_serving(is)
    }

    fn check_new(
        &self,
        revision: &Revision,
        taken: &[Command],
        summary: &mut SimSummary,
    ) -> Result<(), String> {
        let Revision { number, spec, task, .. } = revision;
        let asks = |command: &Command| match command {
            Command::Deploy(deploy) => deploy.spec == *spec && deploy.task == *task,
            _ => false,
        };
        if !self.passed.contains(&spec.model_root) {
            return Err(format!("revision {number} has {}, which no gate passed", spec.model_root));
        }
        match (taken.iter().any(asks), task) {
            (true, Some(_)) => summary.deployed += 1,
            (true, None) => summary.followed += 1,
            (false, _) if taken.iter().any(goes_back) && self.has_served(revision) => {
                summary.started_anew += 1;
            }
            (false, _) => {
                return Err(format!("nobody asked for revision {number}, and it is no way back"));
            }
        }
        Ok(())
    }

    /// Checks that a revision gains traffic only as the next step of its rollout, or in a rollback
    /// to something that has served.
    fn check_traffic(
        &self,
        deployment: &Deployment,
        was: Option<&Revision>,
        revision: &Revision,
        taken: &[Command],
    ) -> Result<(), String> {
        let (number, was) = (revision.number, was.map(|was| was.state));
        let advances = |command: &Command| match command {
            Command::AdvanceRevision(step) => {
                step.revision == number
                    && matches!(step.to, RevisionStep::Canary | RevisionStep::Serving)
            }
            _ => false,
        };
        let is_right = match was {
            Some(RevisionState::Starting | RevisionState::Canary) => {
                number > deployment.latch && taken.iter().any(advances)
            }
            Some(RevisionState::Warm) | None => {
                taken.iter().any(goes_back) && self.has_served(revision)
            }
            Some(_) => false,
        };
        match is_right {
            true => Ok(()),
            false => Err(format!(
                "revision {number} was {was:?}, and is {} by {taken:?}",
                revision.state.as_str()
            )),
        }
    }

    /// Checks that a rollback to a named revision targets a revision that has served, and results
    /// in exactly that spec.
    fn check_rollback(
        &self,
        was: Option<&Deployment>,
        rollback: &Rollback,
        is: &Deployment,
    ) -> Result<(), String> {
        let Some(to) = rollback.to else { return Ok(()) };
        let wanted = was.and_then(|was| was.revision(to)).filter(|it| self.has_served(it));
        let Some(wanted) = wanted else {
            return Err(format!("a rollback to revision {to} was taken, and that never served"));
        };
        let next = is.rolling().or_else(|| is.revision(is.serving?));
        match next {
            Some(next) if next.spec.for_restart() == wanted.spec.for_restart() => Ok(()),
            _ => Err(format!("a rollback to revision {to} led to {next:?}")),
        }
    }

    /// Checks that the revision announced to gateways as serving is the only one in that state, and
    /// records it as having served.
    fn note_serving(&mut self, is: &Deployment) -> Result<(), String> {
        let serving = is.revisions.iter().filter(|one| one.state == RevisionState::Serving);
        let numbers: Vec<u32> = serving.map(|revision| revision.number).collect();
        if numbers != is.serving.as_slice() {
            return Err(format!("{:?} is to serve, and {numbers:?} do", is.serving));
        }
        let serving = is.serving.and_then(|number| is.revision(number));
        if let Some(new) = serving.filter(|serving| !self.has_served(serving)) {
            self.served.push(new.spec.for_restart());
        }
        Ok(())
    }
}
