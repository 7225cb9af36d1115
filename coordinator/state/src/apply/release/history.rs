//! Records releases, finds them, and bounds their history.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline_model::{ModelRef, Stage};
use runyard_types::{Digest, ModelName, ProjectName, RunName, StageName};

use crate::entity::{
    Ancestor, ModelVersion, Release, ReleaseKey, ReleaseOutcome, ReleaseSources, Revision, Run,
    RunOrigin,
};
use crate::state::State;

/// Number of releases kept for each model.
const RELEASES_MAX: u64 = 1_000;
/// Number of releases of each model whose sources and evaluation are kept.
const RELEASES_WITH_SOURCES_MAX: u64 = 100;
/// Number of a deployment's revisions whose releases are kept beyond those limits.
const REVISIONS_KEPT: usize = 20;

impl State {
    /// Returns the releases of a model, newest first.
    pub fn releases_of(
        &self,
        project: &ProjectName,
        model: &ModelName,
    ) -> impl Iterator<Item = &Release> + use<'_> {
        let key = |number| (project.clone(), model.clone(), number);
        self.releases.history.range(key(0)..=key(u64::MAX)).rev().map(|(_, release)| &**release)
    }

    /// Returns the releases of a project, by model and then oldest first.
    pub fn releases_in<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = &'a Release> {
        let releases = self.releases.history.values().map(|release| &**release);
        releases.filter(move |release| release.project == *project)
    }

    /// Returns the release that a revision serves.
    pub fn release_of(&self, project: &ProjectName, revision: &Revision) -> Option<&Release> {
        self.release(&revision.release_key(project)?)
    }

    /// Returns the sources with which the model `root` was last put forward.
    pub fn known_sources(
        &self,
        project: &ProjectName,
        model: &ModelName,
        root: Digest,
    ) -> Option<&ReleaseSources> {
        let mut releases = self.releases_of(project, model).filter(|release| release.root == root);
        releases.find_map(|release| release.sources.as_deref())
    }

    /// Returns the origin of a run that may have been archived.
    pub(super) fn origin_of_release(&self, release: &Release) -> Option<Arc<RunOrigin>> {
        let archived = |run: &RunName| RunOrigin {
            run: run.clone(),
            // Submissions were not numbered before state version 5.
            submission_number: 0,
            commit: release.commit.clone(),
            ancestry: Default::default(),
            datasets: Default::default(),
            date: None,
        };
        let origin = self.run_of_release(release).map(|run| run.origin());
        origin.or_else(|| release.run.as_ref().map(archived)).map(Arc::new)
    }

    pub(super) fn release(&self, key: &ReleaseKey) -> Option<&Release> {
        self.releases.history.get(key).map(|release| &**release)
    }

    pub(super) fn release_mut(&mut self, key: &ReleaseKey) -> Option<&mut Release> {
        self.releases.history.get_mut(key).map(Arc::make_mut)
    }

    pub(super) fn open_releases(&self) -> impl Iterator<Item = &Release> {
        self.releases.open.iter().filter_map(|key| self.release(key))
    }

    /// Returns the run's unfinished release of `model` that goes through `gate`, or through no gate.
    pub(super) fn find_open_release(
        &self,
        run: &Run,
        model: &ModelRef,
        gate: Option<&StageName>,
    ) -> Option<&Release> {
        self.open_releases().find(|release| {
            release.belongs_to(run)
                && release.model == *model
                && release.gate.as_ref().map(|(stage, _)| stage) == gate
        })
    }

    /// Returns the model's next release, which has no run and is not stored yet.
    pub(super) fn next_release(
        &self,
        project: &ProjectName,
        model: ModelRef,
        version: &ModelVersion,
        principal: &str,
    ) -> Release {
        Release {
            project: project.clone(),
            number: self.releases_of(project, &model.name).next().map_or(0, |last| last.number) + 1,
            evaluation: self.inherited_evaluation(project, &model, version.number),
            model,
            root: version.root,
            version: (version.number > 0).then_some(version.number),
            created_at: self.clock.wall,
            run: None,
            principal: principal.to_owned(),
            commit: version.commit.clone(),
            datasets: dataset_names(&version.made_from),
            gate: None,
            approvers: BTreeSet::new(),
            deployments: BTreeSet::new(),
            outcome: ReleaseOutcome::Released,
            rollbacks: Default::default(),
            sources: None,
            metrics: Vec::new(),
            overridden: None,
            may_replace: None,
            continues: None,
            experiment: None,
        }
    }

    /// Opens or updates the run's release of `version`, whose number is 0 if it has none yet.
    pub(super) fn open_or_update_release(
        &mut self,
        run: &Run,
        model: &ModelRef,
        gate: Option<&Stage>,
        version: &ModelVersion,
        sources: Option<ReleaseSources>,
    ) -> ReleaseKey {
        let new_release = Release {
            run: Some(run.name.clone()),
            commit: run.git.commit.clone(),
            experiment: run.policy.experiment_code(),
            outcome: ReleaseOutcome::Open,
            ..self.next_release(&run.project, model.clone(), version, run.owner())
        };
        let mut release = match self.find_open_release(run, model, gate.map(|gate| &gate.name)) {
            Some(open) if open.root == version.root => open.clone(),
            // The alias has moved while the stage waited. The sources are those of another model.
            Some(open) => Release { number: open.number, ..new_release },
            None => new_release,
        };

        let stages = run.release_deploy_stages(model, gate);
        release.deployments.extend(stages.iter().map(|(_, deploy)| deploy.name.clone()));
        release.datasets.extend(dataset_names(&run.dataset_versions()));
        release.sources = sources.map(Arc::new).or(release.sources);
        release.gate = None;
        if let Some(gate) = gate {
            self.copy_gate_outcome(run, gate, &mut release);
        } else {
            self.copy_staged_verdict(run, &mut release);
        }

        self.releases.open.insert_mut(release.key());
        self.store_release(release)
    }

    /// Stores a release, and drops what that pushes beyond the limits.
    pub(super) fn store_release(&mut self, release: Release) -> ReleaseKey {
        let key = release.key();
        self.releases.history.insert_mut(key.clone(), Arc::new(release));

        let (project, model, newest) = &key;
        let is_beyond = |number: u64, limit: u64| number.saturating_add(limit) <= *newest;
        let expired = self.releases_of(project, model).filter(|old| {
            let has_details = old.sources.is_some() || old.evaluation.is_some();
            let limit = if has_details { RELEASES_WITH_SOURCES_MAX } else { RELEASES_MAX };
            is_beyond(old.number, limit) && !self.is_release_in_use(&old.key())
        });
        for old_key @ (_, _, number) in Vec::from_iter(expired.map(Release::key)) {
            if is_beyond(number, RELEASES_MAX) {
                self.releases.history.remove_mut(&old_key);
            } else if let Some(old) = self.release_mut(&old_key) {
                (old.sources, old.evaluation) = (None, None);
            }
        }

        key
    }

    /// Returns whether the release is open, or an alias or a recent revision refers to it.
    pub(super) fn is_release_in_use(&self, key: &ReleaseKey) -> bool {
        let (project, model, number) = key;
        let mut aliases =
            self.model(project, model).into_iter().flat_map(|model| model.aliases.values());
        let mut revisions = (self.deployments_in(project))
            .flat_map(|deployment| deployment.revisions.iter().rev().take(REVISIONS_KEPT));

        self.releases.open.contains(key)
            || aliases.any(|alias| {
                // The settled target is that of the alias's last move that became final.
                alias.targets().settled.is_some_and(|target| target.release == Some(*number))
            })
            || revisions.any(|revision| {
                revision.release_key(project).as_ref() == Some(key)
                    || revision.has_input_release(model, *number)
            })
    }

    pub(super) fn add_approver(&mut self, release: Option<ReleaseKey>, principal: &str) {
        if let Some(release) = release.and_then(|key| self.release_mut(&key)) {
            release.approvers.insert(principal.to_owned());
        }
    }
}

impl Revision {
    pub(super) fn has_input_release(&self, model: &ModelName, number: u64) -> bool {
        self.release.as_ref().is_some_and(|it| it.input_releases.contains(&(model.clone(), number)))
    }

    pub(super) fn release_key(&self, project: &ProjectName) -> Option<ReleaseKey> {
        Some((project.clone(), self.spec.model.clone(), self.release.as_ref()?.number))
    }
}

fn dataset_names(ancestors: &[Ancestor]) -> BTreeSet<String> {
    let names = ancestors.iter().filter_map(|ancestor| {
        let Ancestor::Dataset { name, version } = ancestor else { return None };
        Some(format!("{name}@{version}"))
    });
    names.collect()
}
