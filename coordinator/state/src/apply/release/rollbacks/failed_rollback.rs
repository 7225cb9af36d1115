//! Keeps the champion on what is live when nothing replaces a rolled-back revision.
//!
//! A rollback moves its aliases at once, and its target may then fail to start. The aliases return
//! to the revision that still serves, so a repeated rollback finds them as the first one did. The
//! pin and the holds stay.

use runyard_pipeline_model::{ModelAt, ModelRef};

use crate::apply::release::aliases::AliasWrite;
use crate::entity::{AliasTarget, Deployment, PinTarget, ReleaseOutcome, Revision};
use crate::state::{ApplyContext, State};

impl State {
    /// Returns the aliases of the rolled-back `serving` to it, now that `ended` has failed to replace it.
    pub(in crate::apply::release) fn return_aliases_to_serving(
        &mut self,
        ctx: &mut ApplyContext,
        deployment: &Deployment,
        [ended, serving]: [&Revision; 2],
        by: &str,
    ) {
        if serving.is_staging() {
            return;
        }

        for (alias, _) in serving.spec.models() {
            if let ModelAt::Alias(name) = &alias.at
                && let Some(target) = self.target_for_serving(deployment, &alias, [ended, serving])
            {
                let key = (&deployment.project, &alias.name, name);
                let mut targets = self.alias_targets(key);
                targets.settled = Some(target);
                let moved_by = by.to_owned();
                let write =
                    AliasWrite { targets, moved_by, is_explicit: false, causing_pipelines: None };
                self.write_alias(ctx, key, write);
            }
        }
    }

    /// Returns the new settled target of `alias`, or `None` if it has another reason to be where it is.
    fn target_for_serving(
        &self,
        deployment: &Deployment,
        alias: &ModelRef,
        [ended, serving]: [&Revision; 2],
    ) -> Option<AliasTarget> {
        let project = &deployment.project;
        let ModelAt::Alias(name) = &alias.at else { return None };
        let key = (project, &alias.name, name);
        let settled = self.alias_targets(key).settled?;
        let root = self.model_root(project, &alias.name, settled.version)?;

        let pinned = PinTarget::Alias(alias.clone());
        let is_alias_rolled_back =
            self.pins_in(project).any(|pin| pin.is_from_rollback && pin.target == pinned);
        let is_live_elsewhere = !serving.has_weights(root)
            && self.other_deployment_of(deployment, alias, root).is_some();
        if is_alias_rolled_back || is_live_elsewhere {
            return None;
        }

        let at = self.clock.wall;
        if *alias != serving.spec.model_ref() {
            let input = self.input_release(project, alias, serving)?;
            let (version, release) = (input.version?, Some(input.number));
            let was_moved_back =
                matches!(input.outcome, ReleaseOutcome::RolledBack(_)) && settled.release < release;
            was_moved_back.then_some(AliasTarget { version, at, release, ..settled })
        } else if root == serving.spec.model_root {
            let release = Some(self.restored_holder(key, &settled, [ended, serving])?);
            Some(AliasTarget { release, ..settled })
        } else {
            (root == ended.spec.model_root).then(|| AliasTarget::of_revision(serving, at))
        }
    }
}
