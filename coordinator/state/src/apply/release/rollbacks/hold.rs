//! Records a *hold* for each rolled-back revision, and says which releases it keeps out.
//!
//! A rollback sets a pin, and its hold blocks only the weights. With a pipeline file before version 3,
//! the hold has *suspects* instead; see `legacy::source_holds`.
//!
//! A `root` is the digest of a model's weights. A revision's `task` is the deploy task that created
//! it; one that a rollback recreated has none.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_types::{DeploymentName, Digest, ModelName, ProjectName};

use crate::apply::release::legacy::KeptSuspects;
use crate::entity::{
    Deployment, ModelRollback, Objection, ObjectionKind, Overrides, PinTarget, ReleaseSources,
    Revision, RollbackHold, SourceSet, SuspectSources,
};
use crate::state::State;

/// Maximum number of sources that a message names.
const NAMES_SHOWN_MAX: usize = 5;

/// A release that asks to be promoted or deployed.
#[derive(Debug, Clone, Copy)]
pub(in crate::apply::release) struct Candidate<'a> {
    pub(crate) project: &'a ProjectName,
    pub(crate) model: &'a ModelName,
    pub(crate) root: Digest,
    /// If unknown, the candidate counts as changing nothing.
    pub(crate) sources: Option<&'a ReleaseSources>,
}

impl RollbackHold {
    /// Returns the sources of the candidate's server for the deployment that was rolled back.
    pub(in crate::apply::release) fn server_of<'a>(
        &self,
        candidate: Candidate<'a>,
    ) -> Option<&'a SourceSet> {
        Some(&candidate.sources?.servers.get(&self.rollback.deployment)?.sources)
    }

    /// Returns whether the candidate has no change that could be a fix.
    pub(super) fn keeps_out(&self, candidate: Candidate<'_>) -> bool {
        if self.is_weights_only {
            return self.blames_model && candidate.root == self.root;
        }
        !self.is_server_changed(candidate) && !self.is_model_changed(candidate)
            || self.kept_suspects(candidate).is_some()
    }

    fn describe(&self, candidate: Candidate<'_>) -> String {
        let Self { rollback, model, version, .. } = self;
        let ModelRollback { deployment, revision, cause, .. } = rollback;
        let mut suspects: BTreeSet<&str> = self.server_suspects.names().collect();
        let mut finding = "changes none of the suspected sources";
        let kept = self.kept_suspects(candidate);
        match &kept {
            Some(KeptSuspects::Code(names)) => {
                finding =
                    "changes only inputs or overridden parameters, and keeps the suspected code";
                suspects = names.iter().map(String::as_str).collect();
            }
            Some(KeptSuspects::Inputs(names)) => {
                finding =
                    "changes only what -p or a trigger can set, and keeps the suspected inputs";
                suspects = names.iter().map(String::as_str).collect();
            }
            None if candidate.root != self.root => suspects.extend(self.model_suspects.names()),
            None => {}
        }

        let suspect_names =
            Vec::from_iter(suspects.iter().copied().take(NAMES_SHOWN_MAX)).join(", ");
        let comparison = match suspects.len() {
            0 if candidate.root == self.root => "has the same weights".to_owned(),
            0 => "does not differ from it in any known source".to_owned(),
            1..=NAMES_SHOWN_MAX => {
                format!("{finding}: {suspect_names}")
            }
            count => {
                format!("{finding}: {suspect_names} and {} more", count - NAMES_SHOWN_MAX)
            }
        };

        let has_traffic = self.server_suspects.has_traffic()
            || candidate.root != self.root && self.model_suspects.has_traffic();
        let remark = if has_traffic { " (newer captured rows do not count)" } else { "" };
        format!(
            "{model}@{version} (deployment {deployment}, revision {revision}) was rolled back at {} \
             {cause}; this release {comparison}{remark}",
            rollback.format_time()
        )
    }
}

impl State {
    pub(in crate::apply::release) fn holds_in<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = &'a RollbackHold> {
        let holds =
            self.releases.rollback_holds.iter().filter(move |((owner, _), _)| owner == project);
        holds.map(|(_, hold)| &**hold)
    }

    /// Returns whether the weights `root` need an approval, whatever else a release changes.
    pub fn are_weights_kept_out(&self, project: &ProjectName, root: Digest) -> bool {
        self.alias_rollback_objection(project, root).is_some()
            || self
                .holds_in(project)
                .any(|it| it.is_weights_only && it.blames_model && it.root == root)
    }

    pub(in crate::apply::release) fn hold_on(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Option<&RollbackHold> {
        let key = (deployment.project.clone(), (deployment.name.clone(), revision.number));
        self.releases.rollback_holds.get(&key).map(|hold| &**hold)
    }

    /// Returns the rollbacks that keep `candidate` out of an alias, or out of `deployment`.
    pub(in crate::apply::release) fn rollback_objections(
        &self,
        candidate: Candidate<'_>,
        deployment: Option<&DeploymentName>,
    ) -> Vec<Objection> {
        let Candidate { project, root, .. } = candidate;
        let target = deployment.and_then(|name| self.deployment(project, name));
        let is_served = target.is_some_and(|target| target.serves(root));

        let holds = self.holds_in(project).filter(|hold| {
            let applies = deployment == Some(&hold.rollback.deployment)
                || hold.server_of(candidate).is_some()
                || hold.blames_model && hold.model == *candidate.model && !is_served;
            applies && hold.keeps_out(candidate)
        });
        let mut objections: Vec<Objection> = holds
            .map(|hold| Objection {
                kind: ObjectionKind::RolledBack(hold.rollback.revision_ref()),
                message: hold.describe(candidate),
            })
            .collect();

        if is_served {
            return objections;
        }

        // The rolled-back weights are also blocked without a hold: under another model name, or
        // after their hold was lifted for other weights.
        for rollback in self.blocking_rollbacks(project, root) {
            let kind = ObjectionKind::RolledBack(rollback.revision_ref());
            let has_new_server = self.holds_in(project).any(|hold| {
                (&hold.rollback.deployment, hold.root) == (&rollback.deployment, root)
                    && hold.is_server_changed(candidate)
            });
            if !has_new_server && objections.iter().all(|objection| objection.kind != kind) {
                let message = self.describe_model_rollback(project, rollback);
                objections.extend(message.map(|message| Objection { kind, message }));
            }
        }

        objections
    }

    /// Returns the sources of a revision's model and of its server.
    pub(in crate::apply::release) fn revision_sources(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> Option<(&SourceSet, &SourceSet)> {
        let sources = self.release_of(&deployment.project, revision)?.sources.as_ref()?;
        Some((&sources.model, &sources.servers.get(&deployment.name)?.sources))
    }

    /// Returns what `-p` or a trigger set for the release of a revision.
    pub(in crate::apply::release) fn overrides_of(
        &self,
        deployment: &Deployment,
        revision: Option<&Revision>,
    ) -> Overrides {
        let release = revision.and_then(|revision| self.release_of(&deployment.project, revision));
        let sources = release.and_then(|release| release.sources.as_ref());
        sources.map(|sources| sources.overrides.clone()).unwrap_or_default()
    }

    /// Blocks the sources in which the rolled-back revision `bad` differs from the restored revision
    /// `good`, or all of them without a `good`.
    pub(in crate::apply::release) fn add_rollback_hold(
        &mut self,
        deployment: &Deployment,
        bad: &Revision,
        good: Option<&Revision>,
        rollback: ModelRollback,
    ) {
        let root = bad.spec.model_root;
        let restored_root = good.map(|good| good.spec.model_root);
        let is_other_model = restored_root != Some(root);

        let no_sources = SourceSet::default();
        let good_sources = good.map_or(Some((&no_sources, &no_sources)), |good| {
            self.revision_sources(deployment, good)
        });
        let mut model_suspects = SuspectSources::default();
        let mut server_suspects = SuspectSources::default();
        let pins = deployment.pins_on_rollback(bad);
        if pins {
            let (target, is_from_rollback) = (PinTarget::Deployment(deployment.name.clone()), true);
            self.add_pin(&deployment.project, target, is_from_rollback, rollback.cause.clone());
        } else if let Some(((bad_model, bad_server), (good_model, good_server))) =
            self.revision_sources(deployment, bad).zip(good_sources)
        {
            server_suspects = SuspectSources::between(bad_server, good_server);
            if is_other_model {
                model_suspects = SuspectSources::between(bad_model, good_model);
            }
        }

        let blames_model =
            is_other_model && (!model_suspects.is_empty() || server_suspects.is_empty());

        // An earlier rollback to `bad` from a revision with the same sources left a hold without
        // suspects. The new hold replaces it.
        let sources = self.revision_sources(deployment, bad);
        let replaced = self.holds_in(&deployment.project).filter(|hold| {
            let revision = deployment.revision(hold.rollback.revision);
            (&hold.rollback.deployment, hold.restored_root) == (&deployment.name, Some(root))
                && hold.model_suspects.is_empty()
                && hold.server_suspects.is_empty()
                && sources.is_some()
                && revision.and_then(|revision| self.revision_sources(deployment, revision))
                    == sources
        });
        for revision in Vec::from_iter(replaced.map(|hold| hold.rollback.revision_ref())) {
            self.releases.rollback_holds.remove_mut(&(deployment.project.clone(), revision));
        }

        self.mark_release_rolled_back(deployment, bad, Some(&rollback.cause));
        let key = (deployment.project.clone(), rollback.revision_ref());
        let mut hold = RollbackHold {
            rollback,
            model: bad.spec.model.clone(),
            version: bad.spec.model_version,
            root,
            restored_root,
            blames_model,
            model_suspects,
            server_suspects,
            overrides: self.overrides_of(deployment, Some(bad)),
            is_weights_only: pins,
        };
        if !pins {
            self.narrow_to_own_changes(deployment, bad, good, &mut hold);
        }
        self.releases.rollback_holds.insert_mut(key, Arc::new(hold));
    }

    /// Returns whether a rollback in this deployment has left or skipped the revision's release.
    pub(in crate::apply::release) fn is_release_rolled_back(
        &self,
        deployment: &Deployment,
        revision: &Revision,
    ) -> bool {
        self.release_of(&deployment.project, revision)
            .is_some_and(|release| release.rollbacks.contains_key(&deployment.name))
    }

    /// Records the `cause` of a rollback with the revision's release, or removes it.
    pub(in crate::apply::release) fn mark_release_rolled_back(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
        cause: Option<&str>,
    ) {
        let key = revision.release_key(&deployment.project);
        let Some(release) = key.and_then(|key| self.release_mut(&key)) else { return };
        match cause {
            Some(cause) => release.rollbacks.insert(deployment.name.clone(), cause.to_owned()),
            None => release.rollbacks.remove(&deployment.name),
        };
    }

    /// Lifts the holds on the release of `revision`, which a person has asked to serve again.
    pub(super) fn lift_holds_on(&mut self, deployment: &Deployment, revision: &Revision) {
        let project = &deployment.project;
        let same_release = (deployment.revisions.iter())
            .filter(|sibling| sibling.release_key(project) == revision.release_key(project));
        for sibling in same_release {
            self.releases
                .rollback_holds
                .remove_mut(&(project.clone(), (deployment.name.clone(), sibling.number)));
        }
        let no_cause = None;
        self.mark_release_rolled_back(deployment, revision, no_cause);
    }

    /// Lifts the rollbacks that an approver of the model `root` was shown, and no others.
    pub(in crate::apply::release) fn lift_rollbacks(
        &mut self,
        project: &ProjectName,
        root: Digest,
        approved: &[ObjectionKind],
    ) {
        for objection in approved {
            if let ObjectionKind::RolledBack(revision) = objection {
                self.releases.rollback_holds.remove_mut(&(project.clone(), revision.clone()));
                self.forget_model_rollback(project, root, revision);
            } else if let ObjectionKind::RolledBackWeights(root) = objection {
                self.releases.alias_rollbacks.remove_mut(&(project.clone(), *root));
            }
        }
    }

    /// Stops suspecting the model in the holds that `is_cleared` selects. Their servers stay blocked.
    pub(in crate::apply::release) fn stop_blaming_model(
        &mut self,
        project: &ProjectName,
        is_cleared: impl Fn(&RollbackHold) -> bool,
    ) {
        let cleared = self.holds_in(project).filter(|hold| hold.blames_model && is_cleared(hold));
        for hold in cleared.cloned().collect::<Vec<_>>() {
            let key = (project.clone(), hold.rollback.revision_ref());
            if hold.server_suspects.is_empty() {
                self.releases.rollback_holds.remove_mut(&key);
            } else {
                let model_suspects = SuspectSources::default();
                let hold = RollbackHold { blames_model: false, model_suspects, ..hold };
                self.releases.rollback_holds.insert_mut(key, Arc::new(hold));
            }
        }
    }
}

/// Formats [`ModelRollback::cause`].
pub(in crate::apply::release) fn rollback_cause(by: &str, reason: &str) -> String {
    match reason.trim() {
        "" => format!("by {by}"),
        reason => format!("by {by}: {reason}"),
    }
}
