//! What serves changes only as DESIGN §6.10 allows: to a model that a gate has passed, for somebody who may deploy; after an
//! alias that somebody has overridden; or back to what has served.

use std::collections::BTreeSet;

use runyard_pipeline::{ModelAt, StageKind};
use runyard_state::entity::{Deployment, GateVerdict, Revision, RevisionSpec, RevisionState, Role};
use runyard_state::{Command, Deploy, RevisionStep, Rollback, State};
use runyard_types::{Digest, TaskKey};

use crate::admin_actions::has_role;
use crate::aliases;
use crate::summary::SimSummary;

/// What gives a right to serve, as it was seen to happen.
#[derive(Debug, Default)]
pub(crate) struct ServingEligibility {
    /// Models that gates have passed.
    passed: BTreeSet<Digest>,
    /// All that has had the whole traffic, in the form in which it is started anew.
    served: Vec<RevisionSpec>,
}

/// The simulated pipelines have one.
pub(crate) fn deployment(state: &State) -> Option<&Deployment> {
    state.deployments.values().next().map(|deployment| &**deployment)
}

/// Whether the command is one of those that may change what serves.
pub(crate) fn may_move(command: &Command) -> bool {
    goes_back(command) || matches!(command, Command::Deploy(_) | Command::AdvanceRevision(_))
}

/// A person, a gateway's word or a failed start, or the end of the run that was rolling something out.
pub(crate) fn goes_back(command: &Command) -> bool {
    matches!(command, Command::Rollback(_) | Command::ReportRevision(_) | Command::CancelRun(_))
}

/// A leader that saw this state had a right to ask for the revision.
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

/// The model that a deploy stage names.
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

/// The model at which a person has put the alias that the deployment follows.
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
    /// Of a group that begins anew: what it has forgotten never was.
    pub(crate) fn of(state: &State) -> Self {
        let versions = state.models.values().flat_map(|model| &model.versions);
        let revisions = deployment(state).map_or(&[][..], Deployment::current);
        let served = revisions.iter().filter(|revision| revision.state.has_served());
        Self {
            passed: versions.map(|version| version.root).collect(),
            served: served.map(|revision| revision.spec.anew()).collect(),
        }
    }

    /// Whether a revision with this model has served.
    pub(crate) fn knows_served(&self, model: Digest) -> bool {
        self.served.iter().any(|spec| spec.model_root == model)
    }

    fn has_served(&self, revision: &Revision) -> bool {
        self.served.contains(&revision.spec.anew())
    }

    /// From one entry to the next the deployment changed as these commands, which were `taken`, had a right to change it.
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

    /// A revision gets traffic, or more of it: as the next step of its rollout, or because it has served.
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

    /// Whoever names a revision names one that has served, and gets just that.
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
            Some(next) if next.spec.anew() == wanted.spec.anew() => Ok(()),
            _ => Err(format!("a rollback to revision {to} led to {next:?}")),
        }
    }

    /// Gateways are told of one revision that serves, and it is the one that was checked.
    fn note_serving(&mut self, is: &Deployment) -> Result<(), String> {
        let serving = is.revisions.iter().filter(|one| one.state == RevisionState::Serving);
        let numbers: Vec<u32> = serving.map(|revision| revision.number).collect();
        if numbers != is.serving.as_slice() {
            return Err(format!("{:?} is to serve, and {numbers:?} do", is.serving));
        }
        let serving = is.serving.and_then(|number| is.revision(number));
        if let Some(new) = serving.filter(|serving| !self.has_served(serving)) {
            self.served.push(new.spec.anew());
        }
        Ok(())
    }
}
