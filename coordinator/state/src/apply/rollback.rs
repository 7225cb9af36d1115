//! Going back: by a gateway's watch, or by a person.

use runyard_types::{DeploymentName, ProjectName};

use crate::command::Rollback;
use crate::entity::{Deployment, Revision, RevisionState, VersionStatus};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

impl State {
    pub(crate) fn rollback(
        &mut self,
        ctx: &mut ApplyContext,
        command: &Rollback,
    ) -> Result<CommandReply, CommandError> {
        let Rollback { project, deployment: name, to, principal, reason } = command;
        let deployment = self
            .deployment(project, name)
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();
        let from = match deployment.rolling() {
            Some(rolling) => rolling.number,
            None => deployment.serving.ok_or_else(|| {
                CommandError::precondition(format!(
                    "{name} serves nothing that could be rolled back"
                ))
            })?,
        };
        let is_way_back = deployment.rolling().is_some_and(|it| is_way_back(&deployment, it));
        if is_way_back || deployment.made_room.is_some() {
            // What it was to replace goes on, or is started anew: as after a failed start.
            let standing = deployment.standing().map(|standing| standing.number);
            if to.is_some() && *to != standing {
                return Err(no_way_back(name, standing, *to));
            }
            if let Some(left) = deployment.leaving.filter(|_| is_way_back || to.is_some()) {
                // Whoever takes a rollback back has nothing against that one any more.
                self.deployment_mut(project, name)?.leaving = None;
                self.mark_version(project, name, left, VersionStatus::Served);
            }
            let why = format!("rolled back by {principal}: {reason}");
            self.fail_start(ctx, (project, name), from, ("rollback", &why))?;
            return Ok(CommandReply::Revision(from));
        }
        let target = deployment.successor(from);
        let is_up = |number: u32| {
            let revision = deployment.revision(number).filter(|_| number < from);
            Some(number) == target || revision.is_some_and(|r| r.state == RevisionState::Warm)
        };
        let Some(wanted) = to.or(target).filter(|wanted| is_up(*wanted)) else {
            // A canary goes back to what serves beside it, and to nothing else that is not there.
            let earlier = self.earlier(&deployment, from, *to);
            let earlier = earlier
                .filter(|_| deployment.rolling().is_none())
                .ok_or_else(|| no_way_back(name, target, *to))?;
            let bad = deployment.revision(from).unwrap_or(earlier);
            self.start_earlier(ctx, (project, name), (bad, earlier), principal, reason, 0)?;
            return Ok(CommandReply::Revision(from));
        };
        if to.is_some() {
            // Whoever names a revision wants just that, whatever was said of it.
            self.deployment_mut(project, name)?.leaving = None;
        }
        let beside = target.filter(|beside| deployment.rolling().is_some() && wanted != *beside);
        let names = (project, name);
        match beside {
            None => self.go_back(ctx, names, (from, wanted), principal, reason, 0)?,
            // Further back than to what serves beside the canary: that goes as well, and first, for the canary's
            // model may be the wanted one's.
            Some(serving) => {
                self.go_back(ctx, names, (serving, wanted), principal, reason, 0)?;
                self.go_back(ctx, names, (from, wanted), principal, reason, 0)?;
            }
        }
        Ok(CommandReply::Revision(from))
    }

    /// Takes in that a gateway has gone back from a revision by itself. What it went back to may be gone meanwhile,
    /// if the gateway was cut off: then an earlier one is started anew.
    pub(super) fn follow_back(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        from: u32,
        reason: &str,
        affected: u64,
    ) -> Result<(), CommandError> {
        let (project, name) = names;
        let by = "the gateway's watch";
        let Some(deployment) = self.deployment(project, name).cloned() else { return Ok(()) };
        let Some(bad) = deployment.revision(from) else { return Ok(()) };
        if let Some(to) = deployment.successor(from) {
            return self.go_back(ctx, names, (from, to), by, reason, affected);
        }
        if let Some(earlier) = self.earlier(&deployment, from, None) {
            if deployment.rolling().is_none() {
                return self.start_earlier(ctx, names, (bad, earlier), by, reason, affected);
            }
            self.pass_verdict(ctx, names, bad, earlier);
        }
        // The next one is on its way, or there is none.
        let entity = self.deployment_mut(project, name)?;
        entity.latch = entity.latch.max(from);
        entity.leaving = Some(from);
        let why = format!("{by}: {reason}; it serves until another revision does");
        self.set_revision_state(ctx, project, name, from, bad.state, &why);
        Ok(())
    }

    /// Goes back to a revision whose replicas are gone: it is started anew, and `bad` serves until it is ready.
    pub(super) fn start_earlier(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        (bad, earlier): (&Revision, &Revision),
        by: &str,
        reason: &str,
        affected: u64,
    ) -> Result<(), CommandError> {
        let ((project, name), from) = (names, bad.number);
        self.pass_verdict(ctx, names, bad, earlier);
        let key = (project.clone(), name.clone());
        let number = self.new_revision(ctx, key, earlier.spec.anew(), None)?;
        let entity = self.deployment_mut(project, name)?;
        entity.latch = entity.latch.max(from);
        entity.leaving = Some(from);
        let how = format!(
            "revision {} is started anew as {number}; {from} serves until it is ready",
            earlier.number
        );
        let reason = if reason.is_empty() { how } else { format!("{reason} ({how})") };
        let kind = EventKind::RolledBack {
            deployment: name.clone(),
            from,
            to: Some(number),
            by: by.to_owned(),
            reason,
            affected,
        };
        self.emit(ctx, Some(project), kind);
        Ok(())
    }

    /// Takes `from` out of service for good, and gives its traffic to what served before. If that was rolled back from
    /// as well, another one is to take over.
    pub(super) fn go_back(
        &mut self,
        ctx: &mut ApplyContext,
        names: (&ProjectName, &DeploymentName),
        (from, to): (u32, u32),
        by: &str,
        reason: &str,
        affected: u64,
    ) -> Result<(), CommandError> {
        let (project, name) = names;
        let deployment = self
            .deployment(project, name)
            .ok_or_else(|| CommandError::not_found("deployment", name))?
            .clone();
        let known = |number: u32| {
            let missing = || CommandError::not_found("revision", format!("{number} of {name}"));
            deployment.revision(number).ok_or_else(missing)
        };
        let (bad, good) = (known(from)?, known(to)?);
        let both_bad = deployment.leaving == Some(to);
        let entity = self.deployment_mut(project, name)?;
        entity.latch = entity.latch.max(from);
        (entity.serving, entity.made_room) = (Some(to), None);
        entity.leaving = entity.leaving.filter(|_| both_bad);
        self.emit(
            ctx,
            Some(project),
            EventKind::RolledBack {
                deployment: name.clone(),
                from,
                to: Some(to),
                by: by.to_owned(),
                reason: reason.to_owned(),
                affected,
            },
        );
        if good.state == RevisionState::Warm {
            self.set_revision_state(
                ctx,
                project,
                name,
                to,
                RevisionState::Serving,
                "took over again",
            );
        }
        match self.measure(&deployment, good, bad) {
            Some(measure) => self.pass_verdict(ctx, names, bad, measure),
            // All that has served was rolled back from. The alias stays: it could only name another bad one.
            None => {
                self.mark_version(project, name, from, VersionStatus::RolledBack);
                self.retire_alike(ctx, names, bad, good);
            }
        }
        self.give_up_revision(ctx, project, name, from, RevisionState::RolledBack, reason)?;
        if both_bad { self.go_on_without(ctx, names, from, "rollback") } else { Ok(()) }
    }

    /// Marks the model of `bad`, and moves the alias that it follows back to that of `good`, so that the next candidate
    /// is not judged against the bad one. Where code or settings alone were changed, the model is not what was bad.
    pub(super) fn pass_verdict(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): (&ProjectName, &DeploymentName),
        bad: &Revision,
        good: &Revision,
    ) {
        self.mark_version(project, name, bad.number, VersionStatus::RolledBack);
        // The last word, where both have the same.
        self.mark_version(project, name, good.number, VersionStatus::Served);
        let by = format!("rollback of {name} revision {}", bad.number);
        self.move_alias_back(ctx, project, (&bad.spec, &good.spec), &by);
        self.retire_alike(ctx, (project, name), bad, good);
    }

    /// Stops what else is warm with the model of `bad`: gateways would go back to it by themselves.
    fn retire_alike(
        &mut self,
        ctx: &mut ApplyContext,
        (project, name): (&ProjectName, &DeploymentName),
        bad: &Revision,
        good: &Revision,
    ) {
        let model =
            |revision: &Revision| (revision.spec.model.clone(), revision.spec.model_version);
        let is_alike = |other: &&Revision| {
            other.state == RevisionState::Warm
                && other.number != bad.number
                && model(other) == model(bad)
                && model(other) != model(good)
        };
        let Some(deployment) = self.deployment(project, name) else { return };
        let alike: Vec<u32> =
            deployment.revisions.iter().filter(is_alike).map(|other| other.number).collect();
        for number in alike {
            let why = format!("its model was rolled back with revision {}", bad.number);
            let to = RevisionState::Retired;
            self.set_revision_state(ctx, project, name, number, to, &why);
            self.stop_replicas(ctx, project, name, number, &why);
        }
    }

    /// What takes the place of a revision that was rolled back from, when `ended` does not: what is warm, else an
    /// earlier one that is started anew.
    ///
    /// None after a way back that failed: what is bad answers at least. And none that has not come to serve when it
    /// was last started: it may fail again and again, perhaps with nothing else up.
    pub(super) fn instead<'a>(
        &self,
        deployment: &'a Deployment,
        bad: &Revision,
        ended: &Revision,
    ) -> Option<&'a Revision> {
        let warm = deployment.successor(bad.number).and_then(|warm| deployment.revision(warm));
        if warm.is_some() || is_way_back(deployment, ended) {
            return warm;
        }
        self.proven(deployment, bad.number).find(|earlier| has_served_last(deployment, earlier))
    }

    /// What the next candidate is judged against when `ended` does not take the place of `standing`: that one. If it
    /// is being left, what is to follow it, else the newest that was good; itself only where nothing was said of its
    /// model. None if all were rolled back from.
    pub(super) fn measure<'a>(
        &self,
        deployment: &'a Deployment,
        standing: &'a Revision,
        ended: &Revision,
    ) -> Option<&'a Revision> {
        if deployment.leaving != Some(standing.number) {
            return Some(standing);
        }
        let is_other = |earlier: &&Revision| earlier.spec.anew() != ended.spec.anew();
        self.instead(deployment, standing, ended)
            .or_else(|| self.proven(deployment, standing.number).find(is_other))
            .or_else(|| Some(standing).filter(|it| !self.is_known_as_bad(deployment, it)))
    }

    /// The revision before `from` that can be started anew: the one wanted, else the newest that is proven.
    fn earlier<'a>(
        &self,
        deployment: &'a Deployment,
        from: u32,
        wanted: Option<u32>,
    ) -> Option<&'a Revision> {
        match wanted {
            Some(wanted) => retired(deployment, from).find(|earlier| earlier.number == wanted),
            None => self.proven(deployment, from).next(),
        }
    }

    /// The revisions before `from` that have served, are not just what it is, and have a model that was not rolled
    /// back from; the newest first.
    fn proven<'a>(
        &self,
        deployment: &'a Deployment,
        from: u32,
    ) -> impl Iterator<Item = &'a Revision> {
        let bad = deployment.revision(from).map(|bad| bad.spec.anew());
        retired(deployment, from).filter(move |earlier| {
            bad.as_ref() != Some(&earlier.spec.anew()) && !self.is_known_as_bad(deployment, earlier)
        })
    }

    fn is_known_as_bad(&self, deployment: &Deployment, revision: &Revision) -> bool {
        let model = self.model(&deployment.project, &revision.spec.model);
        let version = model.and_then(|model| model.version(revision.spec.model_version));
        version.is_some_and(|version| version.status == VersionStatus::RolledBack)
    }
}

/// The revisions before `from` that have served and are gone, the newest first.
fn retired(deployment: &Deployment, from: u32) -> impl Iterator<Item = &Revision> {
    let newest_first = deployment.current().iter().rev();
    newest_first
        .filter(move |earlier| earlier.number < from && earlier.state == RevisionState::Retired)
}

/// Whether all that a revision is has come to serve when it was last started, under whatever number.
fn has_served_last(deployment: &Deployment, revision: &Revision) -> bool {
    let spec = revision.spec.anew();
    let mut newest_first = deployment.current().iter().rev();
    newest_first.find(|other| other.spec.anew() == spec).is_some_and(|last| last.state.has_served())
}

/// Whether a revision is an earlier one, started anew to take the place of the one that is being left.
fn is_way_back(deployment: &Deployment, revision: &Revision) -> bool {
    let Some(left) = deployment.leaving.filter(|_| revision.task.is_none()) else { return false };
    let mut earlier = deployment.current().iter().filter(|earlier| earlier.number < left);
    earlier.any(|earlier| {
        earlier.state == RevisionState::Retired && earlier.spec.anew() == revision.spec
    })
}

fn no_way_back(name: &DeploymentName, target: Option<u32>, to: Option<u32>) -> CommandError {
    let can = target.map_or_else(|| "none".to_owned(), |target| format!("revision {target}"));
    CommandError::precondition(match to {
        Some(to) => format!(
            "revision {to} of {name} has not served, or was rolled back; {can} can be rolled back to"
        ),
        None => {
            format!(
                "no earlier revision of {name} has served that differs from this one and was not rolled back; deploy an earlier version instead"
            )
        }
    })
}
