//! Where a model's versions stand: their status, the scores that count, and what needs attention.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::ModelAt;
use runyard_proto::v1;
use runyard_state::entity::{Deployment, Model, ModelVersion, Release, ReleaseOutcome};
use runyard_state::{ReleaseSubject, State};
use runyard_types::AliasName;
use runyard_types::states::{ReleaseState, VersionStatus};

use super::deployment_findings::{WARN, finding, still_serving};
use super::releases::{metric_message, overall_status};

/// A model's releases by version, each list newest first.
pub(super) struct VersionReleases<'a> {
    state: &'a State,
    by_version: BTreeMap<u64, Vec<&'a Release>>,
}

/// Where one version stands.
pub(super) struct Standing<'a> {
    pub(super) label: &'static str,
    /// The release whose scores count.
    pub(super) scored: Option<&'a Release>,
}

impl<'a> VersionReleases<'a> {
    pub(super) fn of(state: &'a State, model: &Model) -> Self {
        let mut by_version: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for release in counted_releases(state, model) {
            if let Some(version) = release.version {
                by_version.entry(version).or_default().push(release);
            }
        }
        Self { state, by_version }
    }

    pub(super) fn standing(&self, version: u64, status: VersionStatus) -> Standing<'a> {
        let releases = self.by_version.get(&version).into_iter().flatten().copied();
        let releases = releases.map(|it| (overall_status(self.state, it).state, it));
        Standing::from_releases(status, releases.collect())
    }
}

impl<'a> Standing<'a> {
    /// `releases` are those of the version, newest first.
    fn from_releases(
        status: VersionStatus,
        mut releases: Vec<(ReleaseState, &'a Release)>,
    ) -> Self {
        // A release that was rolled back says little of a model that another release has served well.
        releases.sort_by_key(|(state, release)| match state {
            ReleaseState::Live => 0,
            ReleaseState::Replaced => 1,
            // A rollback is starting it again.
            ReleaseState::Pending if release.outcome == ReleaseOutcome::Released => 1,
            ReleaseState::RolledBack => 2,
            ReleaseState::Waiting
            | ReleaseState::Pending
            | ReleaseState::Rejected
            | ReleaseState::Superseded
            | ReleaseState::Stopped
            | ReleaseState::Staged => 3,
        });

        // The recorded status stays `served` after a replacement, and even if only staging served it.
        // It stays `registered` if the release is only the move of an alias.
        let label = match (status, releases.first()) {
            (VersionStatus::Served, Some((state, _)))
            | (
                VersionStatus::Registered,
                Some((
                    state
                    @ (ReleaseState::Live | ReleaseState::Replaced | ReleaseState::RolledBack),
                    _,
                )),
            ) => state.as_str(),
            _ => status.as_str(),
        };
        // A hotfix or a person's move of an alias is a release without scores.
        let scored = releases.iter().map(|(_, it)| *it).find(|it| !it.metrics.is_empty());
        Self { label, scored }
    }
}

/// Leaves out the moves of aliases that no gate and no deployment uses, such as `@baseline`.
fn counted_releases<'a>(state: &'a State, model: &Model) -> impl Iterator<Item = &'a Release> {
    state.releases_of(&model.project, &model.name).filter(|it| {
        let is_protected = matches!(&it.model.at, ModelAt::Alias(name)
            if model.aliases.get(name).is_some_and(|alias| alias.protected));
        is_protected || it.gate.is_some() || !it.deployments.is_empty()
    })
}

/// Returns the recorded status of `version`, unless a rollback has withdrawn its releases.
pub(crate) fn status(state: &State, model: &Model, version: &ModelVersion) -> VersionStatus {
    let releases = counted_releases(state, model)
        .filter(|it| it.version == Some(version.number))
        .map(|it| (overall_status(state, it).state, it));
    let label = Standing::from_releases(version.status, releases.collect()).label;
    let is_rolled_back = label == ReleaseState::RolledBack.as_str();
    if is_rolled_back { VersionStatus::RolledBack } else { version.status }
}

/// Fills in the standing and the scores of `versions`, which are of `model`.
pub(super) fn complete<'v>(
    state: &State,
    model: &Model,
    versions: impl Iterator<Item = &'v mut v1::ModelVersion>,
) {
    let releases = VersionReleases::of(state, model);
    for version in versions {
        let Some(status) = VersionStatus::parse(&version.status) else { continue };
        let Standing { label, scored } = releases.standing(version.version, status);
        version.standing = label.to_owned();
        if let Some(release) = scored {
            version.metrics = release.metrics.iter().map(metric_message).collect();
            let gate = release.evaluation.as_ref().map(|evaluation| evaluation.gate.to_string());
            version.metrics_gate = gate.unwrap_or_default();
        }
    }
}

/// Returns the scores of the serving revision: those of its release, or else its version's.
pub(super) fn serving_scores(
    state: &State,
    deployment: &Deployment,
) -> Option<Vec<v1::ReleaseMetric>> {
    let serving = deployment.serving_revision()?;
    let own = state.release_of(&deployment.project, serving).filter(|it| !it.metrics.is_empty());
    let scored = own.or_else(|| {
        let model = state.model(&deployment.project, &serving.spec.model)?;
        let version = model.version(serving.spec.model_version)?;
        VersionReleases::of(state, model).standing(version.number, version.status).scored
    })?;
    Some(scored.metrics.iter().map(metric_message).collect())
}

/// Returns whether a gate moves the alias `name`, no deployment uses it, and none that served it is gone.
pub(super) fn is_live_undeployed(state: &State, model: &Model, name: &AliasName) -> bool {
    let Some(alias) = model.aliases.get(name) else { return false };
    let deployments = state.deployments_in(&model.project).filter(|it| !it.is_removed());
    let mut revisions = deployments.flat_map(|it| {
        let serving = it.serving_revision();
        serving.or(it.revisions.last()).into_iter().chain(it.rolling_revision())
    });
    // An input, such as an adapter, counts for all aliases of its model.
    let is_used = revisions.any(|it| {
        (it.spec.model == model.name && it.spec.alias.as_ref() == Some(name))
            || it.spec.models().skip(1).any(|(input, _)| input.name == model.name)
    });
    if is_used || !alias.protected || alias.is_pending() {
        return false;
    }

    let releases = state.releases_of(&model.project, &model.name).filter(|it| {
        it.version == Some(alias.version)
            && matches!(&it.model.at, ModelAt::Alias(at) if at == name)
    });
    let statuses: Vec<_> = releases.map(|it| state.release_status(it, None)).collect();
    statuses.iter().all(|it| it.revisions.is_empty())
        || statuses.iter().any(|it| it.state == ReleaseState::Live)
}

/// Names the deployments that still serve a stopped release, and the aliases whose deployments differ.
pub(super) fn findings(state: &State, model: &Model) -> Vec<v1::Finding> {
    let Model { project, name, .. } = model;
    let lines = state.describe_remaining_deployments(project, ReleaseSubject::Model(name));
    let aliases: BTreeSet<_> = state.releases_of(project, name).map(|it| &it.model).collect();
    let differences = aliases
        .into_iter()
        .filter_map(|alias| state.describe_production_difference(project, alias));
    still_serving(&lines).chain(differences.map(|text| finding(WARN, text))).collect()
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::ReleaseMetric;
    use runyard_types::{Digest, ProjectName, TimestampMs};

    use super::*;

    fn release(score: Option<f64>) -> Release {
        let metric = |value| ReleaseMetric {
            check: "accuracy".into(),
            metric: "correct".into(),
            value,
            is_share: true,
        };
        Release {
            project: ProjectName::default_project(),
            model: "digits@champion".parse().expect("a model"),
            number: 1,
            root: Digest::of(b"model"),
            version: Some(2),
            created_at: TimestampMs(0),
            run: None,
            principal: String::new(),
            commit: String::new(),
            datasets: BTreeSet::new(),
            gate: None,
            approvers: BTreeSet::new(),
            deployments: BTreeSet::new(),
            outcome: ReleaseOutcome::Released,
            rollbacks: BTreeMap::new(),
            sources: None,
            evaluation: None,
            metrics: score.map(metric).into_iter().collect(),
            overridden: None,
            may_replace: None,
            continues: None,
            experiment: None,
        }
    }

    #[test]
    fn version_without_a_deployment_has_the_state_of_a_release_that_took_place() {
        let release = release(None);
        let label = |state| {
            Standing::from_releases(VersionStatus::Registered, vec![(state, &release)]).label
        };
        let states = [ReleaseState::Live, ReleaseState::RolledBack, ReleaseState::Rejected];
        assert_eq!(states.map(label), ["live", "rolled_back", "registered"]);
    }

    #[test]
    fn version_has_the_state_and_the_score_of_its_live_release() {
        use ReleaseState::{Live, Pending, Replaced, RolledBack};
        let [first, second, hotfix] = [Some(0.98), Some(1.0), None].map(release);
        for (releases, expected) in [
            (vec![(Live, &second), (Replaced, &first)], ("live", 1.0)),
            (vec![(RolledBack, &second), (Live, &first)], ("live", 0.98)),
            (vec![(Live, &hotfix), (Replaced, &second), (Replaced, &first)], ("live", 1.0)),
            (vec![(RolledBack, &second), (Pending, &first)], ("pending", 0.98)),
            (vec![(Replaced, &first)], ("replaced", 0.98)),
            (vec![(RolledBack, &first)], ("rolled_back", 0.98)),
        ] {
            let Standing { label, scored } =
                Standing::from_releases(VersionStatus::Served, releases);
            assert_eq!((label, scored.expect("a score").metrics[0].value), expected);
        }
    }
}
