//! The rule for production: a model replaces what a production deployment serves only if it passed
//! against that release, or a person agreed.
//!
//! It covers the models of gates that have a margin against the alias to which they promote. Such a
//! gate compares with the champion, and with each of [`State::served_releases`]. A deploy stage then
//! checks that one of them is what its deployment serves.

use std::collections::BTreeSet;

use runyard_pipeline_model::{ModelAt, ModelRef, Stage, StageKind};
use runyard_planted::{Bug, planted};
use runyard_types::{DeploymentName, Digest, ProjectName, RunName, TaskKey};

use super::pins::deploys_alias;
use super::rulings::compares_with;
use crate::entity::{
    Deployment, GateDecision, GateOutcome, Objection, ObjectionKind, Release, ReleaseIdentity,
    Revision, Run, ServedResult, ServedVerdict, promoted_alias,
};
use crate::error::CommandError;
use crate::state::State;

/// A release that deployments serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedRelease {
    pub identity: ReleaseIdentity,
    /// Its model's version.
    pub model: ModelRef,
    /// The gate that judged it, and that gate's decision record.
    pub released_by: Option<(TaskKey, Digest)>,
    pub role: ServedRole,
    /// The deployments that give it that role.
    pub deployments: BTreeSet<DeploymentName>,
}

/// What a [`ServedRelease`] means for a gate's run, the least important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServedRole {
    /// The run replaces it in a deployment that counts as staging only because its stage has no `tier:`.
    AssumedStaging,
    /// A production deployment has it, in which only a later run would replace it.
    Production,
    /// The run replaces it in production.
    Replaced,
}

impl GateOutcome {
    /// Returns the releases that the candidate may replace, once a gate that the rule covers has let it through.
    pub(in crate::apply::release) fn replaceable_releases(&self) -> Option<Vec<ReleaseIdentity>> {
        let is_approved = self.decision == GateDecision::Approved;
        if !is_approved && self.decision != GateDecision::Passed {
            return None;
        }

        let accepted = self.served.as_ref()?.iter().filter(|verdict| match verdict.result {
            ServedResult::Passed => true,
            ServedResult::Asked => is_approved,
            ServedResult::NotPassed => false,
        });
        let evaluation = self.champion_evaluation;
        let champion = self.champion.map(|root| ReleaseIdentity { root, evaluation });
        Some(accepted.map(|verdict| verdict.release).chain(champion).collect())
    }
}

impl State {
    /// Returns the releases besides the champion that a gate must know of: those in the production
    /// deployments of its alias and of its run. `None` if the rule does not cover the gate.
    pub fn served_releases(&self, run: &Run, gate: &Stage) -> Option<Vec<ServedRelease>> {
        let (StageKind::Gate(settings), alias) = (&gate.kind, promoted_alias(gate)?) else {
            return None;
        };
        if !self.version_protects_production() || !compares_with(settings, &alias) {
            return None;
        }

        let project = &run.project;
        let evaluation = self.alias_evaluation_key(project, &alias);
        let champion =
            self.model_at(project, &alias).map(|it| ReleaseIdentity { root: it.root, evaluation });
        let stages = Vec::from_iter(
            run.deploy_stages()
                .filter(|(stage, _)| deploys_alias(stage, &alias) && run.comes_after(stage, gate)),
        );

        let mut releases: Vec<ServedRelease> = Vec::new();
        for deployment in self.deployments_in(project) {
            let stage = stages.iter().find(|(_, deploy)| deploy.name == deployment.name);
            let is_main = stage.is_some_and(|(_, deploy)| deploy.model == alias);
            let current = deployment.restored_or_serving();
            for revision in current.into_iter().chain(deployment.rolling_revision()) {
                let is_current = current.is_some_and(|it| it.number == revision.number);
                let role = match stage {
                    None if revision.is_staging() => continue,
                    Some((stage, deploy)) if run.is_staging(stage) => match deploy.tier {
                        None => ServedRole::AssumedStaging,
                        Some(_) => continue,
                    },
                    Some(_) if is_current && self.would_replace(run, revision) => {
                        ServedRole::Replaced
                    }
                    Some(_) | None => ServedRole::Production,
                };
                let served = self.served_release(deployment, revision, (&alias, is_main), role);
                if let Some(served) =
                    served.filter(|it| !champion.is_some_and(|own| own.matches(it.identity)))
                {
                    merge(&mut releases, served);
                }
            }
        }
        Some(releases)
    }

    /// Returns whether `run`, or the merge of its pull request, may deploy in place of `revision`.
    fn would_replace(&self, run: &Run, revision: &Revision) -> bool {
        let holder = revision.release.as_ref().and_then(|release| release.origin.as_deref());
        let unnamed_target = "";
        run.policy.pull_request().is_some()
            || run.policy.no_promote.is_none()
                && self.older_run_objections(run, unnamed_target, holder).is_ok()
    }

    /// Returns what `revision` has in the place of `alias`. If `is_main`, that is its `model:`, whatever
    /// its name.
    fn served_release(
        &self,
        Deployment { project, name, .. }: &Deployment,
        revision: &Revision,
        (alias, is_main): (&ModelRef, bool),
        role: ServedRole,
    ) -> Option<ServedRelease> {
        let spec = &revision.spec;
        let is_input = !is_main && spec.model_ref() != *alias;
        let (model, version, root, own) = if !is_input {
            (&spec.model, spec.model_version, spec.model_root, self.release_of(project, revision))
        } else {
            let (_, root) = spec.input_models().find(|(model, _)| model == alias)?;
            let mut inputs = revision.release.iter().flat_map(|release| &release.input_releases);
            let own = inputs.find(|(model, _)| *model == alias.name).and_then(|(model, number)| {
                self.release(&(project.clone(), model.clone(), *number))
            });
            let mut versions = self.model(project, &alias.name)?.versions.iter().rev();
            (&alias.name, versions.find(|version| version.root == root)?.number, root, own)
        };

        let confirming = self.confirming_release(project, alias, revision).filter(|release| {
            release.root == root && own.is_none_or(|own| own.number < release.number)
        });
        let evaluation = confirming.or(own).and_then(|release| release.evaluation.as_deref());
        // A deployment takes only the weights of an input, and none of the code that was judged with them.
        let evaluation_key = if is_input { None } else { evaluation.map(|it| it.key) };
        Some(ServedRelease {
            identity: ReleaseIdentity { root, evaluation: evaluation_key },
            model: ModelRef { name: model.clone(), at: ModelAt::Version(version) },
            released_by: evaluation.map(|it| (it.gate.clone(), it.record)),
            role,
            deployments: BTreeSet::from([name.clone()]),
        })
    }

    /// Returns the release to which the run that last deployed or confirmed `revision` has moved `alias`.
    /// A revision that such a run finds unchanged keeps its earlier release.
    fn confirming_release(
        &self,
        project: &ProjectName,
        alias: &ModelRef,
        revision: &Revision,
    ) -> Option<&Release> {
        let ModelAt::Alias(name) = &alias.at else { return None };
        let (key, run) = ((project, &alias.name, name), last_run(revision)?);
        let targets = self.alias_targets(key);
        let mut targets = targets.pending.iter().chain(&targets.settled);
        self.holder(key, targets.find(|it| it.origin.as_ref().is_some_and(|it| it.run == *run))?)
    }

    /// Returns whether `candidate`, a model of `alias`, is the release `served`, or a gate or a person has
    /// already allowed it to replace that.
    pub fn may_replace(
        &self,
        project: &ProjectName,
        alias: &ModelRef,
        candidate: ReleaseIdentity,
        served: ReleaseIdentity,
    ) -> bool {
        candidate.matches(served)
            || self.releases_of(project, &alias.name).any(|release| {
                let own =
                    ReleaseIdentity { root: release.root, evaluation: release.evaluation_key() };
                own.matches(candidate)
                    && release.may_replace.iter().flatten().any(|other| other.matches(served))
            })
    }

    /// Returns whether the releases that the gate's run would replace are no longer those of `verdicts`.
    pub(in crate::apply::release) fn has_production_changed(
        &self,
        gate: &TaskKey,
        verdicts: Option<&[ServedVerdict]>,
    ) -> bool {
        let (Some(verdicts), Ok(run)) = (verdicts, self.run_of(gate)) else { return false };
        let served = run.stage_of(gate).and_then(|stage| self.served_releases(run, stage));
        let replaced = served.iter().flatten().filter(|it| it.role == ServedRole::Replaced);
        let replaced = BTreeSet::from_iter(replaced.map(|served| served.identity));

        let with_result = |result| {
            let verdicts = verdicts.iter().filter(|verdict| verdict.result == result);
            BTreeSet::from_iter(verdicts.map(|verdict| verdict.release))
        };
        &replaced - &with_result(ServedResult::Passed) != with_result(ServedResult::Asked)
    }

    pub(in crate::apply::release) fn check_served_verdicts(
        &self,
        gate: &TaskKey,
        verdicts: Option<&[ServedVerdict]>,
        remedy: &str,
    ) -> Result<(), CommandError> {
        if self.has_production_changed(gate, verdicts) {
            return Err(CommandError::precondition(format!(
                "a deployment has changed since gate {gate} was evaluated; {remedy}"
            )));
        }
        Ok(())
    }

    /// Returns an objection if the weights `root`, which `stage` deploys as `alias`, may not replace what
    /// its deployment serves.
    pub(super) fn replacement_objection(
        &self,
        run: &Run,
        stage: &Stage,
        (alias, root): (&ModelRef, Digest),
    ) -> Option<Objection> {
        let deploy = stage.deploy().filter(|_| !run.is_staging(stage))?;
        let deployment = self.deployment(&run.project, &deploy.name)?;
        let (revision, place) =
            (deployment.restored_or_serving()?, (alias, deploy.model == *alias));
        let served = self.served_release(deployment, revision, place, ServedRole::Replaced)?;

        let is_allowed = match self.stage_model(run, stage, alias).ok()?.gate {
            Some(gate) => {
                let outcome = self.result_task(run, &gate.name)?.gate.as_ref()?;
                let evaluation = outcome.evaluation.as_ref().map(|evaluation| evaluation.key);
                let candidate = ReleaseIdentity { root, evaluation };
                outcome.replaceable_releases()?.iter().any(|it| it.matches(served.identity))
                    || self.may_replace(&run.project, alias, candidate, served.identity)
            }
            None => self.may_replace_without_gate(run, (alias, root), revision, served.identity),
        };
        let message = format!(
            "{} serves {}, against which this model has not passed a gate",
            deployment.name, served.model
        );
        (!is_allowed && !planted(Bug::ProductionNotCompared)).then_some(Objection {
            kind: ObjectionKind::NotPassedAgainst(served.identity),
            message,
        })
    }

    /// Returns whether a run without a gate may put the weights `root` in the place of `served`, which
    /// `revision` has.
    fn may_replace_without_gate(
        &self,
        run: &Run,
        (alias, root): (&ModelRef, Digest),
        revision: &Revision,
        mut served: ReleaseIdentity,
    ) -> bool {
        let (project, ModelAt::Alias(name)) = (&run.project, &alias.at) else { return true };
        let is_compared = |root| {
            let mut releases = self.releases_of(project, &alias.name);
            releases.any(|it| it.root == root && it.model == *alias && it.may_replace.is_some())
        };

        // A move of the alias can mean to replace only what was live before it.
        let key = (project, &alias.name, name);
        let later_move = self.alias_targets(key).settled.filter(|target| {
            self.holder(key, target)
                .is_some_and(|it| it.root == root && it.created_at > revision.created_at)
        });
        let is_covered = match later_move {
            Some(target) => is_compared(root) && !target.by_hand,
            None => is_compared(root) || is_compared(served.root),
        };

        // The server is this run's own, so only the weights were judged, unless it continues a release.
        let staged = run.staged_release(alias).map(|it| (project.clone(), alias.name.clone(), it));
        let evaluation = staged.and_then(|key| self.release(&key)?.evaluation_key());
        served.evaluation = evaluation.and(served.evaluation);
        !is_covered
            || self.may_replace(project, alias, ReleaseIdentity { root, evaluation }, served)
    }

    /// Returns the deployments in which the run replaces a hotfix that its commit lacks, each with the
    /// hotfix's run. The one whose server `evaluated` names is left out, with those that have the same
    /// hotfix, because the gate evaluates that.
    pub fn unjudged_hotfixes<'a>(
        &'a self,
        run: &'a Run,
        evaluated: &DeploymentName,
    ) -> Vec<(&'a DeploymentName, &'a RunName)> {
        let hotfix = |name| {
            let revision = self.deployment(&run.project, name)?.restored_or_serving()?;
            let release = self.release_of(&run.project, revision).filter(|it| !it.is_judged())?;
            let origin = revision.release.as_ref()?.origin.as_deref()?;
            (release.run.as_ref() == Some(&origin.run) && !run.origin().descends_from(origin))
                .then_some(&origin.run)
        };
        let production = run.deploy_stages().filter(|(stage, _)| !run.is_staging(stage));
        let hotfixes =
            production.filter_map(|(_, deploy)| Some((&deploy.name, hotfix(&deploy.name)?)));
        hotfixes.filter(|(_, by)| hotfix(evaluated) != Some(by)).collect()
    }

    /// Says what each production deployment of `alias` serves, unless they agree.
    pub fn describe_production_difference(
        &self,
        project: &ProjectName,
        alias: &ModelRef,
    ) -> Option<String> {
        let served = Vec::from_iter(self.deployments_in(project).filter_map(|deployment| {
            let revision = deployment.restored_or_serving().filter(|it| !it.is_staging())?;
            let is_main = false;
            let served =
                self.served_release(deployment, revision, (alias, is_main), ServedRole::Production);
            let mut served = served?;
            // Without a gate, a release only inherits the evaluation of its time.
            if self.release_of(project, revision).is_some_and(|release| !release.is_judged()) {
                served.identity.evaluation = None;
            }
            Some((&deployment.name, served, revision))
        }));
        let (_, first, first_revision) = served.first()?;
        let agrees = |(_, other, revision): &(_, ServedRelease, &Revision)| {
            other.identity.matches(first.identity)
                || other.identity.root == first.identity.root
                    && last_run(revision) == last_run(first_revision)
        };
        if served.iter().all(agrees) {
            return None;
        }

        let places = served.iter().map(|(name, served, revision)| {
            let run = self.release_of(project, revision).and_then(|release| release.run.as_ref());
            let from = run.map(|run| format!(" from {run}")).unwrap_or_default();
            format!("{name} serves {}{from}", served.model)
        });
        let places = Vec::from_iter(places).join(", ");
        Some(format!("the production deployments of {alias} differ: {places}"))
    }

    /// Returns the differences in production for the aliases that `deployment` serves there.
    pub fn production_differences_of(&self, deployment: &Deployment) -> Vec<String> {
        let revision = deployment.restored_or_serving().filter(|it| !it.is_staging());
        let aliases = revision.into_iter().flat_map(|revision| revision.spec.models());
        aliases
            .filter_map(|(alias, _)| {
                self.describe_production_difference(&deployment.project, &alias)
            })
            .collect()
    }
}

/// Returns the newest run that deployed the revision, or found it unchanged.
fn last_run(revision: &Revision) -> Option<&RunName> {
    Some(&revision.release.as_ref()?.origin.as_ref()?.run)
}

/// Adds `served` to the list, which has each release once, in its most important role.
fn merge(releases: &mut Vec<ServedRelease>, served: ServedRelease) {
    match releases.iter_mut().find(|it| it.identity == served.identity) {
        Some(same) if same.role == served.role => same.deployments.extend(served.deployments),
        Some(same) if same.role < served.role => *same = served,
        Some(_) => {}
        None => releases.push(served),
    }
}
