//! Makes a person's move of an alias to a lower version hold like a rollback.
//!
//! The weights that it leaves are not recorded as rolled back. They serve until the deployments have
//! followed the move, and the alias must be able to return to them if that fails.

use runyard_pipeline_model::ModelRef;
use runyard_types::{Digest, ProjectName, format_utc_minute};

use crate::entity::{
    Deployment, ModelVersion, Objection, ObjectionKind, PinTarget, ReleaseOutcome, Revision,
};
use crate::state::State;

impl State {
    /// Pins `alias` if a person is about to move it back to `to`, past the last release of a run. Undoing
    /// only a person's moves is no rollback, because no run would repeat those.
    pub(in crate::apply::release) fn hold_move_back(
        &mut self,
        project: &ProjectName,
        alias: &ModelRef,
        to: &ModelVersion,
        cause: String,
    ) {
        let is_back = (self.model_at(project, alias))
            .is_some_and(|current| to.number < current.number && to.root != current.root);
        let passes_run = (self.releases_of(project, &alias.name))
            .filter(|it| it.model == *alias && it.run.is_some() && it.version.is_some())
            .find(|it| !it.has_ended_unreleased())
            .is_some_and(|last| last.version > Some(to.number) && last.root != to.root);

        if self.version_holds_moves_back() && is_back && passes_run {
            let is_from_rollback = true;
            self.add_pin(project, PinTarget::Alias(alias.clone()), is_from_rollback, cause);
        }
    }

    /// Returns whether `rolling` brings the weights to which `alias` has gone back, whoever started it.
    /// It carries out the rollback, and its failure would undo the move.
    pub(in crate::apply::release) fn follows_move_back(
        &self,
        deployment: &Deployment,
        rolling: &Revision,
        alias: &ModelRef,
    ) -> bool {
        let Some(target) = self.model_at(&deployment.project, alias) else { return false };
        let has_target = |revision: &Revision| {
            revision.spec.models().any(|(model, root)| model == *alias && root == target.root)
        };
        self.version_spares_rollouts_back()
            && has_target(rolling)
            && !deployment.serving_revision().is_some_and(has_target)
    }

    /// Returns an objection to the weights `root` if a person has moved `alias` back from them since they
    /// last had it.
    pub(in crate::apply::release) fn moved_back_objection(
        &self,
        project: &ProjectName,
        alias: &ModelRef,
        root: Digest,
    ) -> Option<Objection> {
        if !self.version_holds_moves_back() || self.model_at(project, alias)?.root == root {
            return None;
        }

        let holders = || {
            let releases = self.releases_of(project, &alias.name);
            releases.filter(|it| it.model == *alias && it.outcome == ReleaseOutcome::Released)
        };
        let left = holders().find(|it| it.root == root)?;
        let back = holders()
            .find(|it| it.number > left.number && it.run.is_none() && it.version < left.version)?;

        let message = format!(
            "{} moved {alias} back from these weights (version {}) at {}",
            back.principal,
            left.version?,
            format_utc_minute(back.created_at)
        );
        Some(Objection { kind: ObjectionKind::RolledBackWeights(root), message })
    }
}
