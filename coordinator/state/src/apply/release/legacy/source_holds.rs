//! Blocks a rolled-back release by its sources, because training again gives other weights.
//!
//! A rollback leaves a *hold* with its *suspects*: the settings, inputs and files of the model and of
//! its server in which the rolled-back release differed from the restored one. A later release needs
//! an approval unless it changes one of them. If code is among them, other data alone is not enough.
//! That is the rule of pipeline files before version 3. In later ones, a rollback sets a pin instead.

use std::collections::BTreeSet;

use runyard_planted::{Bug, planted};
use runyard_types::{DeploymentName, ProjectName};

use crate::apply::release::rollbacks::Candidate;
use crate::entity::{Deployment, Revision, RollbackHold};
use crate::state::State;

/// The suspects that a candidate still has, although it differs from the rolled-back release in others.
pub(in crate::apply::release) enum KeptSuspects {
    Code(BTreeSet<String>),
    Inputs(BTreeSet<String>),
}

impl RollbackHold {
    pub(in crate::apply::release) fn is_server_changed(&self, candidate: Candidate<'_>) -> bool {
        self.server_of(candidate).is_some_and(|server| self.server_suspects.are_changed_in(server))
    }

    fn is_restored_by(&self, candidate: Candidate<'_>) -> bool {
        Some(candidate.root) == self.restored_root && self.server_suspects.is_empty()
    }

    pub(in crate::apply::release) fn is_model_changed(&self, candidate: Candidate<'_>) -> bool {
        candidate.root != self.root
            && (self.is_restored_by(candidate)
                || planted(Bug::RollbackByWeightsOnly)
                || candidate
                    .sources
                    .is_some_and(|sources| self.model_suspects.are_changed_in(&sources.model)))
    }

    /// Returns the suspects that the candidate keeps, if it changes only suspected data or has other values
    /// from `-p` or a trigger. Those change without a commit, so the next run would undo the rollback.
    pub(in crate::apply::release) fn kept_suspects(
        &self,
        candidate: Candidate<'_>,
    ) -> Option<KeptSuspects> {
        let sources = candidate.sources.filter(|_| !self.is_restored_by(candidate))?;
        let server = self.server_of(candidate).map(|server| (&self.server_suspects, server));
        let parts = || [(&self.model_suspects, &sources.model)].into_iter().chain(server);
        if !parts().any(|(suspects, sources)| suspects.are_changed_in(sources)) {
            return None;
        }

        let mut overrides = sources.overrides.clone();
        overrides.values.extend(self.overrides.values.iter().cloned());
        overrides.files.extend(self.overrides.files.iter().cloned());
        let has_fix = parts().any(|(suspects, sources)| {
            suspects.without_overrides(&overrides, sources).are_changed_by_code_of(sources)
        });
        if has_fix {
            return None;
        }

        let code: BTreeSet<String> = parts()
            .flat_map(|(suspects, sources)| suspects.code_kept_by(sources, &self.overrides))
            .collect();
        if !code.is_empty() {
            return Some(KeptSuspects::Code(code));
        }

        let mut inputs = BTreeSet::new();
        for (suspects, sources) in parts() {
            let suspected_inputs = suspects.inputs();
            if suspected_inputs.are_changed_in(sources) {
                return None;
            }
            inputs.extend(suspected_inputs.names().map(str::to_owned));
        }
        (!inputs.is_empty()).then_some(KeptSuspects::Inputs(inputs))
    }
}

impl State {
    /// Returns whether a rollback of the deployment keeps releases out by their sources.
    pub fn has_source_hold(&self, project: &ProjectName, name: &DeploymentName) -> bool {
        self.holds_in(project)
            .any(|hold| hold.rollback.deployment == *name && !hold.is_weights_only)
    }

    /// Stops suspecting the model of a revision that now serves it with a corrected server.
    pub(in crate::apply::release) fn stop_blaming_model_of(
        &mut self,
        deployment: &Deployment,
        revision: &Revision,
    ) {
        let project = &deployment.project;
        let spec = &revision.spec;
        let sources =
            self.release_of(project, revision).and_then(|release| release.sources.clone());
        let candidate = Candidate {
            project,
            model: &spec.model,
            root: spec.model_root,
            sources: sources.as_deref(),
        };

        self.stop_blaming_model(project, |hold| {
            revision.task.is_some()
                && hold.rollback.deployment == deployment.name
                && hold.is_server_changed(candidate)
                && !hold.is_model_changed(candidate)
        });
    }
}
