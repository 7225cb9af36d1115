//! Looks up the automatic anchors of an alias. A release changes them only once it is live.

use runyard_pipeline_model::{ModelAt, ModelRef};
use runyard_types::ProjectName;

use crate::entity::{
    AnchoredCheck, AutomaticAnchor, CheckAnchor, ReleaseEvaluation, ReleaseOutcome,
};
use crate::state::State;

impl State {
    /// Returns the automatic anchor that the alias `champion` has for `check`, or else for a new check.
    pub fn automatic_anchor(
        &self,
        project: &ProjectName,
        champion: &ModelRef,
        check: Option<&AnchoredCheck>,
    ) -> Option<AutomaticAnchor> {
        let (version, evaluation) = self.live_evaluation(project, champion)?;
        let itself = || AutomaticAnchor {
            version,
            released_by: evaluation.map(|it| (it.gate.clone(), it.record)),
            scored_by: None,
            scored_as: None,
        };
        Some(evaluation.and_then(|it| it.anchor_of(check).cloned()).unwrap_or_else(itself))
    }

    /// Returns the checks for which the alias `champion` has an anchor of their own.
    pub fn check_anchors(&self, project: &ProjectName, champion: &ModelRef) -> &[CheckAnchor] {
        let evaluation = self.live_evaluation(project, champion).and_then(|(_, it)| it);
        evaluation.map_or(&[], |it| &it.check_anchors)
    }

    /// Returns whether the release that holds the alias `champion` is the anchor of `check` once it is live.
    pub fn is_own_anchor(
        &self,
        project: &ProjectName,
        champion: &ModelRef,
        check: Option<&AnchoredCheck>,
    ) -> bool {
        let ModelAt::Alias(alias) = &champion.at else { return false };
        let evaluation = self.alias_evaluation((project, &champion.name, alias));
        evaluation.is_none_or(|it| it.anchor_of(check).is_none())
    }

    /// Returns the version that is live under the alias, and the evaluation of its release. One region is
    /// enough, or it could decay while each release is superseded before another region approves it.
    fn live_evaluation(
        &self,
        project: &ProjectName,
        champion: &ModelRef,
    ) -> Option<(u64, Option<&ReleaseEvaluation>)> {
        let ModelAt::Alias(alias) = &champion.at else { return None };
        let key = (project, &champion.name, alias);
        let targets = self.alias_targets(key);
        let live = targets.settled.as_ref().or(targets.current())?;
        let holder = self.holder(key, live);

        let serving = self.deployments_in(project).filter_map(|it| it.restored_or_serving());
        let ahead = (serving.filter(|it| !it.is_staging()))
            .filter_map(|revision| self.release_of(project, revision))
            .filter(|it| matches!(it.outcome, ReleaseOutcome::Open | ReleaseOutcome::Superseded(_)))
            .filter(|it| {
                it.model == *champion && it.rollbacks.is_empty() && it.evaluation.is_some()
            })
            .filter(|it| holder.is_none_or(|holder| holder.number < it.number))
            .max_by_key(|it| it.number);
        let version = ahead.and_then(|it| it.version).unwrap_or(live.version);
        Some((version, ahead.or(holder).and_then(|it| it.evaluation.as_deref())))
    }
}
