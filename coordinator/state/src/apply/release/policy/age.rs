//! Orders runs by commit ancestry, then by date, then by dataset versions, then by submission.
//! A [`RunOrigin`] holds these four for one run.

use std::cmp::Ordering;
use std::sync::Arc;

use runyard_pipeline_model::{ModelAt, Pipeline, RegisterAs};
use runyard_planted::{Bug, planted};
use runyard_types::{DatasetName, Name, ProjectName};

use crate::entity::{
    Ancestor, Deployment, Release, ReleaseOutcome, Revision, Run, RunOrigin, promoted_alias,
};
use crate::state::State;

/// Describes `rival` if both runs have a date, and its date is the later one.
pub(super) fn describe_later_date(origin: &RunOrigin, rival: &RunOrigin) -> Option<String> {
    let date = rival.date.as_ref()?;
    let (own, later) = (&origin.date.as_ref()?.day, &date.day);
    let has = if date.is_inherited { "follows a run with" } else { "has" };
    (later > own)
        .then(|| format!("{}, which {has} the later date {later} (this run has {own})", rival.run))
}

impl State {
    /// Returns the date parameter of the pipeline's champion, so that a run with `-p` has a date too
    /// once a range of days has made a release.
    pub fn released_date_param(&self, project: &ProjectName, pipeline: &Pipeline) -> Option<Name> {
        pipeline.stages.iter().filter_map(promoted_alias).find_map(|model| {
            let ModelAt::Alias(alias) = &model.at else { return None };
            let targets = self.alias_targets((project, &model.name, alias));
            let param = &targets.current()?.origin.as_ref()?.date.as_ref()?.param;
            pipeline.params.contains_key(param).then(|| param.clone())
        })
    }

    /// Says why `rival` is newer than `origin`, or returns `None` if it is not.
    pub(in crate::apply::release) fn describe_newer_run(
        &self,
        project: &ProjectName,
        origin: &RunOrigin,
        rival: &RunOrigin,
    ) -> Option<String> {
        let run = &rival.run;
        if origin.descends_from(rival) || planted(Bug::OlderReleaseWins) {
            return None;
        }
        if rival.descends_from(origin) {
            return Some(format!("{run}, which has the newer commit {:.8}", rival.commit));
        }

        // A backfill reads a later version of a growing dataset, but an earlier part of it.
        // An inherited date is only a lower bound.
        if let (Some(own), Some(other)) = (&origin.date, &rival.date)
            && own.day != other.day
            && (own.day < other.day || !other.is_inherited)
        {
            return describe_later_date(origin, rival);
        }

        let find_dataset_ordered = |ordering: Ordering| {
            rival.datasets.iter().find(|(name, version): &(&DatasetName, &u64)| {
                let dataset = Ancestor::Dataset { name: (*name).clone(), version: **version };
                origin
                    .datasets
                    .get(*name)
                    .is_some_and(|origin_version| (*version).cmp(origin_version) == ordering)
                    && !self.is_removed_dataset_version(project, &dataset)
            })
        };
        match (find_dataset_ordered(Ordering::Greater), find_dataset_ordered(Ordering::Less)) {
            (Some((name, version)), None) => {
                Some(format!("{run}, which has the newer data {name}@{version}"))
            }
            (None, Some(_)) => None,
            (None, None) | (Some(_), Some(_)) => {
                // Runs from before state version 5 have no submission number.
                let has_higher_number =
                    run.pipeline == origin.run.pipeline && run.number > origin.run.number;
                let is_later = rival.submission_number > origin.submission_number
                    || origin.submission_number == 0 && has_higher_number;
                is_later.then(|| format!("{run}, which was submitted later"))
            }
        }
    }

    /// Returns the runs whose releases the deployment serves or is rolling out. On a staging
    /// deployment, a release that went no further or was rolled back elsewhere is left out, so that
    /// it does not block older runs.
    pub(in crate::apply::release) fn deployed_run_origins<'a>(
        &'a self,
        deployment: &'a Deployment,
    ) -> impl Iterator<Item = &'a RunOrigin> {
        let serving = deployment.serving_or_stopped_for_capacity().filter(|serving| {
            let has_stopped =
                serving.is_staging() && self.have_releases_stopped(&deployment.project, serving);
            deployment.rolling_back_from != Some(serving.number) && !has_stopped
        });

        let revisions = serving.into_iter().chain(deployment.rolling_revision());
        revisions.filter_map(|revision| revision.release.as_ref()?.origin.as_deref())
    }

    /// Returns whether the revision's release has ended short of production or was rolled back, and so
    /// has that of its origin, which may be a later run that found the revision unchanged.
    fn have_releases_stopped(&self, project: &ProjectName, revision: &Revision) -> bool {
        let has_stopped =
            |release: &Release| release.has_ended_unreleased() || !release.rollbacks.is_empty();
        if !self.release_of(project, revision).is_some_and(has_stopped) {
            return false;
        }

        let root = revision.spec.model_root;
        let origin = revision.release.as_ref().and_then(|release| release.origin.as_deref());
        let is_blocked = self.blocking_rollbacks(project, root).next().is_some();
        self.releases_of(project, &revision.spec.model)
            .filter(|release| {
                release.root == root && release.run.as_ref() == origin.map(|origin| &origin.run)
            })
            .all(|release| {
                has_stopped(release) || is_blocked && release.outcome == ReleaseOutcome::Released
            })
    }

    /// Describes the newer run because of which a version from `run` may not become the latest.
    pub(in crate::apply) fn newer_registering_run(
        &self,
        run: &Run,
        target: &RegisterAs,
    ) -> Option<String> {
        let newest =
            self.releases.newest_registering_runs.get(&(run.project.clone(), target.clone()))?;
        self.describe_newer_run(&run.project, &run.origin(), newest)
    }

    /// Records that `run` has made or confirmed a version of `target`, unless a newer run has.
    pub(in crate::apply) fn record_registering_run(&mut self, run: &Run, target: &RegisterAs) {
        if self.version_has_release_policy() && self.newer_registering_run(run, target).is_none() {
            let key = (run.project.clone(), target.clone());
            let previous = self.releases.newest_registering_runs.get(&key).map(|it| &**it);
            let origin = run.origin().replacing(previous);
            self.releases.newest_registering_runs.insert_mut(key, Arc::new(origin));
        }
    }
}
