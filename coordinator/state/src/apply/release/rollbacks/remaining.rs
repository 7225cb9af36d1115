//! Names the deployments that still serve a release that was rolled back or has failed, each with
//! the command that takes it back.
//!
//! Every rollback that is suggested names its target, and has passed a dry run. Weights are
//! *withdrawn* if a rollback or a cancelled canary keeps them out. A `root` is their digest.

use runyard_types::{DeploymentName, Digest, ModelName, Parent, ProjectName, RunName};

use super::rollback_target::is_recreated_by_rollback;
use crate::command::{Command, Rollback};
use crate::entity::{Deployment, ReleaseOutcome, Revision, RevisionSpec, RevisionState, RunState};
use crate::state::State;

/// Whose releases a user asks about.
#[derive(Debug, Clone, Copy)]
pub enum ReleaseSubject<'a> {
    Run(&'a RunName),
    Deployment(&'a DeploymentName),
    Model(&'a ModelName),
}

impl State {
    /// Returns two lines for each deployment that still serves a stopped release of `subject`. The second
    /// starts with the command, so that wrapping does not break it.
    pub fn describe_remaining_deployments(
        &self,
        project: &ProjectName,
        subject: ReleaseSubject<'_>,
    ) -> Vec<String> {
        let lines = self.deployments_in(project).filter_map(|deployment| {
            live_revisions(deployment).find_map(|live| {
                let cause = self.describe_stop(project, live)?;
                let is_named = self.concerns(project, subject, live);
                is_named.then(|| self.describe_remaining(deployment, live, &cause))
            })
        });
        lines.flatten().collect()
    }

    /// Returns the two lines about `deployment` itself, if it still serves a stopped release, and
    /// whether that release or its weights were taken back, rather than having failed elsewhere.
    pub fn describe_stopped_release(&self, deployment: &Deployment) -> Option<([String; 2], bool)> {
        let project = &deployment.project;
        live_revisions(deployment).find_map(|live| {
            let cause = self.describe_stop(project, live)?;
            let is_taken_back = self.rolled_back_in(project, live).is_some()
                || self.has_withdrawn_weights(project, live);
            Some((self.describe_remaining(deployment, live, &cause), is_taken_back))
        })
    }

    fn describe_remaining(
        &self,
        deployment: &Deployment,
        live: &Revision,
        cause: &str,
    ) -> [String; 2] {
        let project = &deployment.project;
        let verb = if live.state.is_rolling() { "is rolling out" } else { "still serves" };
        let Revision { number, spec: RevisionSpec { model, model_version, .. }, .. } = live;
        let withdrawn = self.name_weights(project, live, |it| self.is_withdrawn(project, it));
        let what = match self.releasing_run(project, live) {
            _ if !withdrawn.is_empty() => format!("{withdrawn} (revision {number})"),
            Some(run) => {
                format!("the release of {run} (revision {number}, {model}@{model_version})")
            }
            None => format!("{model}@{model_version} (revision {number})"),
        };
        let finding = format!("{} {verb} {what}, {cause}", deployment.name);
        [finding, self.advise_leaving(deployment, live)]
    }

    /// Returns two lines if the rollback of revision `from` has left the weights as they were.
    pub fn describe_kept_weights(&self, deployment: &Deployment, from: u32) -> Option<[String; 2]> {
        let (left, restored) = (deployment.revision(from)?, deployment.restored_or_serving()?);
        let undoes_rollback = left.state == RevisionState::Failed && left.may_be_restart();
        if undoes_rollback || !left.has_weights_of(restored) {
            return None;
        }

        let models = self.name_weights(&deployment.project, restored, |_| true);
        let target = self.suggested_target(deployment, restored, |it| !it.has_weights_of(restored));
        Some([
            format!("this keeps the weights of {models}, and undoes only other changes"),
            self.advise_rollback(deployment, restored, target),
        ])
    }

    /// Returns the revision to which a rollback takes the deployment to be rid of the weights `root`.
    pub fn rollback_target_without(&self, deployment: &Deployment, root: Digest) -> Option<u32> {
        let current = deployment.rolling_revision().or(deployment.serving_revision())?;
        Some(self.suggested_target(deployment, current, |it| !it.has_weights(root))?.number)
    }

    /// Says why `live` should perhaps not serve, if there is a reason.
    fn describe_stop(&self, project: &ProjectName, live: &Revision) -> Option<String> {
        if let Some(name) = self.rolled_back_in(project, live) {
            return Some(format!("which was rolled back in {name}"));
        }

        // A release that is under way with withdrawn weights has been approved.
        let outcome = self.release_of(project, live).map(|release| &release.outcome);
        if outcome != Some(&ReleaseOutcome::Open) && self.has_withdrawn_weights(project, live) {
            let mut roots = live.spec.models().map(|(_, root)| root);
            return Some(if roots.any(|root| self.are_weights_rolled_back(project, root)) {
                "whose weights were rolled back".to_owned()
            } else {
                "whose canary was cancelled in another deployment".to_owned()
            });
        }
        if matches!(outcome, Some(ReleaseOutcome::Superseded(_))) {
            return None;
        }

        let mut attempts = self.last_attempts(project, live);
        if let Some((other, _)) = attempts.find(|(_, it)| it.state == RevisionState::Failed) {
            return Some(format!("which did not go live in {}", other.name));
        }

        // A later run that finds the revision unchanged becomes its origin, and so vouches for it.
        let run = self.run(project, self.releasing_run(project, live)?)?;
        let origin = live.release.as_ref().and_then(|release| release.origin.as_ref());
        if origin.is_some_and(|origin| origin.run != run.name) || run.policy.was_superseded {
            None
        } else if run.cancelled.is_some() {
            Some("whose run was cancelled".to_owned())
        } else {
            matches!(run.state, RunState::Failed | RunState::Error)
                .then(|| "whose run failed".to_owned())
        }
    }

    /// Returns a deployment that has rolled back the release of `revision`, and has had none since.
    fn rolled_back_in<'a>(
        &'a self,
        project: &'a ProjectName,
        revision: &'a Revision,
    ) -> Option<&'a DeploymentName> {
        let mut attempts = self.last_attempts(project, revision);
        let (deployment, _) =
            attempts.find(|(other, it)| self.is_release_rolled_back(other, it))?;
        Some(&deployment.name)
    }

    /// Returns each deployment's last revision of the release of `revision`, unless a later release
    /// has gone live there. The restarts of rollbacks are no releases.
    fn last_attempts<'a>(
        &'a self,
        project: &'a ProjectName,
        revision: &'a Revision,
    ) -> impl Iterator<Item = (&'a Deployment, &'a Revision)> {
        self.deployments_in(project).filter_map(move |deployment| {
            let is_same = |other: &Revision| self.is_same_release(project, revision, other);
            let last = deployment.current_revisions().iter().rfind(|other| {
                let is_live =
                    other.state.has_served() && !self.is_release_rolled_back(deployment, other);
                !other.may_be_restart() && (is_same(other) || is_live)
            })?;
            is_same(last).then_some((&**deployment, last))
        })
    }

    /// Returns whether `subject` has or had the release of `live`, or its withdrawn weights.
    fn concerns(
        &self,
        project: &ProjectName,
        subject: ReleaseSubject<'_>,
        live: &Revision,
    ) -> bool {
        self.deployments_in(project).any(|deployment| {
            deployment.current_revisions().iter().any(|revision| {
                let mut models = revision.spec.models();
                let is_of_subject = match subject {
                    ReleaseSubject::Run(run) => self.releasing_run(project, revision) == Some(run),
                    ReleaseSubject::Deployment(name) => deployment.name == *name,
                    ReleaseSubject::Model(name) => models.any(|(model, _)| model.name == *name),
                };
                is_of_subject
                    && (self.is_same_release(project, live, revision)
                        || live.spec.models().any(|(_, root)| {
                            revision.has_weights(root) && self.is_withdrawn(project, root)
                        }))
            })
        })
    }

    /// Says how to take `live` out of service. If only some of its models are withdrawn, a rollback must
    /// not take the others with it.
    fn advise_leaving(&self, deployment: &Deployment, live: &Revision) -> String {
        let project = &deployment.project;
        let target =
            self.suggested_target(deployment, live, |it| !self.is_same_release(project, live, it));

        let (withdrawn, others): (Vec<_>, Vec<_>) =
            live.spec.models().partition(|(_, root)| self.is_withdrawn(project, *root));
        let keeps_others =
            target.is_some_and(|it| others.iter().all(|other| it.has_weights(other.1)));
        let have_aliases_left = !withdrawn.is_empty()
            && withdrawn.iter().all(|(alias, _)| {
                self.model_at(project, alias).is_some_and(|it| !self.is_withdrawn(project, it.root))
            });
        let deploy_task = deployment.revisions.iter().rev().find_map(|it| it.task.as_ref());

        match deploy_task.map(|task| &task.parent) {
            Some(Parent::Stage { run, stage })
                if !keeps_others
                    && have_aliases_left
                    && self.rolled_back_in(project, live).is_none() =>
            {
                format!(
                    "`runyard run --only {stage}` with pipeline {} deploys the aliases as they are now; \
                     no earlier revision differs in that model alone",
                    run.pipeline
                )
            }
            _ => self.advise_rollback(deployment, live, target),
        }
    }

    /// Gives the command that goes from `current` to `target`, and says all that it changes.
    fn advise_rollback(
        &self,
        deployment: &Deployment,
        current: &Revision,
        target: Option<&Revision>,
    ) -> String {
        let Deployment { project, name, .. } = deployment;
        let Some(target) = target else {
            return format!(
                "`runyard deploy get {name}` lists its revisions; a rollback can return to no other now"
            );
        };

        let mut effect = self.name_weights(project, target, |root| !current.has_weights(root));
        if effect.is_empty() {
            effect = "its earlier server".to_owned();
        }
        let dropped = self.name_weights(project, current, |root| {
            let mut models = current.spec.models().filter(|(_, it)| *it == root);
            models.any(|(model, _)| target.spec.models().all(|(it, _)| it.name != model.name))
        });
        if !dropped.is_empty() {
            effect += &format!(", without {dropped}");
        }
        if let Some(other) = deployment.rolling_revision().filter(|it| it.number != current.number)
        {
            effect += &format!(", and ends the rollout of revision {}", other.number);
        }
        if current.is_staging() && deployment.pins_on_rollback(current) {
            effect += ", and pins it; otherwise the next release replaces this staging revision";
        }
        format!("`runyard rollback {name} --to {}` returns {name} to {effect}", target.number)
    }

    /// Returns the last good revision before `current` that `is_wanted` selects, if a rollback to it
    /// would be accepted now.
    pub(super) fn suggested_target<'a>(
        &self,
        deployment: &'a Deployment,
        current: &Revision,
        is_wanted: impl Fn(&Revision) -> bool,
    ) -> Option<&'a Revision> {
        let project = &deployment.project;
        let target = deployment.current_revisions().iter().rfind(|earlier| {
            earlier.number < current.number
                && earlier.state.has_served()
                && is_wanted(earlier)
                && !self.is_unfit_for_rollback(deployment, earlier)
                && !self.has_withdrawn_weights(project, earlier)
                && self.rolled_back_in(project, earlier).is_none()
        })?;
        let rollback = Rollback {
            project: project.clone(),
            deployment: deployment.name.clone(),
            to: Some(target.number),
            principal: String::new(),
            reason: String::new(),
        };
        self.dry_run(Command::Rollback(rollback)).is_ok().then_some(target)
    }

    fn are_weights_rolled_back(&self, project: &ProjectName, root: Digest) -> bool {
        self.blocking_rollbacks(project, root).next().is_some()
            || self.alias_rollback_objection(project, root).is_some()
    }

    fn is_withdrawn(&self, project: &ProjectName, root: Digest) -> bool {
        self.are_weights_rolled_back(project, root)
            || !self.cancelled_canary_objections(project, root).is_empty()
    }

    fn has_withdrawn_weights(&self, project: &ProjectName, revision: &Revision) -> bool {
        revision.spec.models().any(|(_, root)| self.is_withdrawn(project, root))
    }

    /// Returns whether one run, or one move of an alias, put both revisions forward.
    fn is_same_release(&self, project: &ProjectName, first: &Revision, second: &Revision) -> bool {
        match self.releasing_run(project, first) {
            Some(run) => self.releasing_run(project, second) == Some(run),
            None => {
                first.release_key(project).is_some_and(|it| Some(it) == second.release_key(project))
            }
        }
    }

    /// Returns the run whose release `revision` serves, also if a rollback has restarted it.
    fn releasing_run<'a>(
        &'a self,
        project: &ProjectName,
        revision: &'a Revision,
    ) -> Option<&'a RunName> {
        match self.release_of(project, revision) {
            Some(release) => release.run.as_ref(),
            None => revision.creating_run(),
        }
    }

    /// Names the revision's models whose weights `is_named` selects, such as `base@1 and sql@4`.
    pub(super) fn name_weights(
        &self,
        project: &ProjectName,
        Revision { spec, .. }: &Revision,
        is_named: impl Fn(Digest) -> bool,
    ) -> String {
        let inputs = spec.input_models().map(|(model, root)| {
            let mut versions =
                self.model(project, &model.name).into_iter().flat_map(|it| &it.versions);
            let version = versions.rfind(|version| version.root == root);
            (version.map_or(model.to_string(), |it| format!("{}@{}", model.name, it.number)), root)
        });
        let model = (format!("{}@{}", spec.model, spec.model_version), spec.model_root);
        let named = [model].into_iter().chain(inputs).filter(|(_, root)| is_named(*root));
        named.map(|(name, _)| name).collect::<Vec<_>>().join(" and ")
    }
}

/// Returns the rolling revision, and then the serving one unless a rollback is replacing it.
fn live_revisions(deployment: &Deployment) -> impl Iterator<Item = &Revision> {
    let rolling = deployment.rolling_revision();
    let is_leaving = rolling.is_some_and(|it| is_recreated_by_rollback(deployment, it));
    let serving = if is_leaving { None } else { deployment.serving_revision() };
    rolling.into_iter().chain(serving)
}

impl Revision {
    pub(super) fn creating_run(&self) -> Option<&RunName> {
        self.task.as_ref()?.run()
    }

    /// Returns whether both revisions have the same weights, as their model and as inputs.
    pub(super) fn has_weights_of(&self, other: &Self) -> bool {
        self.spec.models().all(|(_, root)| other.has_weights(root))
            && other.spec.models().all(|(_, root)| self.has_weights(root))
    }
}
