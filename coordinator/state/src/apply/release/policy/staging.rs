//! The rules for a run that reaches only staging. Its release is *staged*: it moves no alias. A later
//! run of the same code that leaves out the gate *continues* it, and deploys its model.

use std::collections::BTreeMap;

use runyard_pipeline::{ModelAt, ModelRef, Source};
use runyard_types::{Digest, ModelName, ProjectName};

use crate::command::SubmitRun;
use crate::entity::{Release, ReleaseOutcome, Run, StageAliasMove};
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
        for alias in &submission.policy.omitted_promotions {
            let staged = self.releases_to_continue(submission, alias);
            let own =
                staged.iter().find(|it| it.outcome == ReleaseOutcome::Staged(submission.code_root));
            let Some(release) = own.or(staged.first()) else { continue };
            let model = self.model(&submission.project, &alias.name);
            let Some(version) = model.and_then(|model| model.version(release.version?)) else {
                continue;
            };

            let alias_move = if own.is_some() {
                submission.pinned.insert(Source::Model(alias.clone()).to_string(), version.into());
                let staged_release = Some(release.number);
                StageAliasMove { version: release.version, warning: None, staged_release }
            } else {
                let warning = format!(
                    "this run does not release {}@{}, which other code put on staging; run the \
                     whole pipeline to release a model of this code",
                    alias.name, version.number
                );
                StageAliasMove::new(None, Some(warning))
            };
            moves.insert(alias.to_string(), alias_move);
        }
        moves
    }

    /// Returns the staged releases of a submission's pipeline since the champion's, newest first, if it
    /// deploys `alias`. One that was continued and then rolled back is left out.
    fn releases_to_continue<'a>(
        &'a self,
        SubmitRun { project, pipeline, policy, .. }: &SubmitRun,
        alias: &ModelRef,
    ) -> Vec<&'a Release> {
        let ModelAt::Alias(name) = &alias.at else { return Vec::new() };
        let mut deploys = pipeline.stages.iter().filter_map(|stage| stage.deploy());
        if policy.no_promote.is_some() || !deploys.any(|deploy| deploy.model == *alias) {
            return Vec::new();
        }

        let champion = self.alias_targets((project, &alias.name, name)).settled;
        let champion = champion.and_then(|target| target.release);
        let later =
            self.releases_of(project, &alias.name).take_while(|it| Some(it.number) > champion);
        let later = Vec::from_iter(later.filter(|release| release.model == *alias));
        let has_gone_live = |staged: &Release| {
            later.iter().any(|release| {
                release.continues == Some(staged.number)
                    && matches!(
                        release.outcome,
                        ReleaseOutcome::Released | ReleaseOutcome::RolledBack(_)
                    )
            })
        };
        let staged = later.iter().copied().filter(|release| {
            matches!(release.outcome, ReleaseOutcome::Staged(_))
                && release.gate.is_some()
                && release.run.as_ref().is_some_and(|run| run.pipeline == pipeline.name)
                && !has_gone_live(release)
        });
        staged.collect()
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
