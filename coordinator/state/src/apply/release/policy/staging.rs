//! The rules for a run that reaches only staging. Its release is *staged*: it moves no alias. A later
//! run of the same code that leaves out the gate *continues* it, and deploys its model.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::{ModelRef, Pipeline, Source};
use runyard_types::{Digest, ModelName, ProjectName};

use crate::command::SubmitRun;
use crate::entity::{Release, ReleaseKey, ReleaseOutcome, Run, StageAliasMove};
use crate::state::State;

impl State {
    /// Returns whether `run` deploys its `release` to staging, and leaves out production.
    pub(in crate::apply::release) fn stays_on_staging(&self, run: &Run, release: &Release) -> bool {
        let gate = release.gate.as_ref().and_then(|(gate, _)| run.pipeline.stage(gate.as_str()));
        self.version_protects_production() && run.reaches_only_staging(&release.model, gate)
    }

    /// Returns the version that a staged release has made of the weights `root`.
    pub(in crate::apply::release) fn staged_version(
        &self,
        project: &ProjectName,
        model: &ModelName,
        root: Digest,
    ) -> Option<u64> {
        let releases = self.releases_of(project, model);
        let staged = releases
            .filter(|it| it.root == root && matches!(it.outcome, ReleaseOutcome::Staged(_)));
        let mut versions = staged.filter_map(|release| release.version);
        versions.find(|number| self.model_root(project, model, *number).is_some())
    }

    /// Binds a submission to the staged releases that it continues, so that all its stages have their
    /// models. Returns the moves that its deploy stages make, by alias.
    pub(in crate::apply) fn take_over_staged_releases(
        &self,
        submission: &mut SubmitRun,
    ) -> BTreeMap<String, StageAliasMove> {
        let mut moves = BTreeMap::new();
        let SubmitRun { project, pipeline, policy, code_root, pinned, .. } = submission;
        for alias in policy.omitted_promotions.iter().filter(|_| policy.no_promote.is_none()) {
            let staged = self.unreleased_staged_releases(project, pipeline, alias);
            let own = staged.iter().find(|it| it.outcome == ReleaseOutcome::Staged(*code_root));
            let other = staged.first().filter(|it| !self.is_overtaken_on_staging(it));
            let Some(release) = own.or(other) else { continue };
            let model = self.model(project, &alias.name);
            let Some(version) = model.and_then(|model| model.version(release.version?)) else {
                continue;
            };

            let problem = if own.is_none() {
                "other code put it on staging"
            } else if self.is_overtaken_on_staging(release) {
                "the champion has changed since it was put on staging"
            } else {
                pinned.insert(Source::Model(alias.clone()).to_string(), version.into());
                let (version, staged_release) = (release.version, Some(release.number));
                moves.insert(
                    alias.to_string(),
                    StageAliasMove { version, warning: None, staged_release },
                );
                continue;
            };
            let warning = format!(
                "this run does not release {}@{}, because {problem}; it deploys the champion, and a \
                 run of the whole pipeline releases a model of this code",
                alias.name, version.number
            );
            moves.insert(alias.to_string(), StageAliasMove::new(None, Some(warning)));
        }
        moves
    }

    /// Returns the staged releases of `pipeline` that no later run has released, newest first, if it
    /// deploys `alias`.
    fn unreleased_staged_releases(
        &self,
        project: &ProjectName,
        pipeline: &Pipeline,
        alias: &ModelRef,
    ) -> Vec<&Release> {
        let mut deploys = pipeline.stages.iter().filter_map(|stage| stage.deploy());
        let is_deployed = deploys.any(|deploy| deploy.model == *alias);

        let (mut staged, mut released) = (Vec::new(), BTreeSet::new());
        for release in self.releases_of(project, &alias.name).filter(|it| it.model == *alias) {
            let identity = (release.root, release.evaluation_key());
            let is_own = release.run.as_ref().is_some_and(|run| run.pipeline == pipeline.name);
            if matches!(release.outcome, ReleaseOutcome::Released | ReleaseOutcome::RolledBack(_)) {
                released.insert(identity);
            } else if matches!(release.outcome, ReleaseOutcome::Staged(_))
                && is_deployed
                && is_own
                && release.gate.is_some()
                && !released.contains(&identity)
            {
                staged.push(release);
            }
        }
        staged
    }

    /// Returns whether a later release has given the alias another version. One that keeps the version,
    /// as after a change of a README, does not count.
    fn is_overtaken_on_staging(&self, staged: &Release) -> bool {
        let champion = staged.alias_key().and_then(|key| self.alias_targets(key).settled);
        champion.is_some_and(|it| it.release > Some(staged.number) && it.at > staged.created_at)
    }

    /// Returns whether the release is a staged one that a later run has released.
    pub(in crate::apply::release) fn has_gone_on_to_production(
        &self,
        (project, model, number): &ReleaseKey,
    ) -> bool {
        let mut later = self.releases_of(project, model).take_while(|it| it.number > *number);
        later.any(|it| it.continues == Some(*number) && it.outcome == ReleaseOutcome::Released)
    }

    /// Describes each staged release that `run` continues.
    pub fn describe_continued_releases(&self, run: &Run) -> Vec<String> {
        let releases = run.policy.omitted_promotions.iter().filter_map(|alias| {
            let key = (run.project.clone(), alias.name.clone(), run.staged_release(alias)?);
            let Release { version, run: staged_by, .. } = self.release(&key)?;
            Some(format!(
                "this run deploys {}@{}, which {} put on staging from the same code",
                alias.name,
                (*version)?,
                staged_by.as_ref()?
            ))
        });
        releases.collect()
    }

    /// Gives a release without a gate the verdict of the staged release that it continues.
    pub(in crate::apply::release) fn copy_staged_verdict(
        &self,
        run: &Run,
        release: &mut Release,
    ) -> Option<()> {
        let number = run.staged_release(&release.model)?;
        let staged = self.release(&(run.project.clone(), release.model.name.clone(), number))?;
        if staged.root == release.root {
            release.continues = Some(number);
            release.evaluation.clone_from(&staged.evaluation);
            release.metrics.clone_from(&staged.metrics);
            release.overridden.clone_from(&staged.overridden);
        }
        Some(())
    }
}
