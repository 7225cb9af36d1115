//! Decides whether an alias or a deployment can still come to a model version, which must then stay.

use crate::entity::{
    Deployment, Model, ModelVersion, ResolvedSource, Revision, RevisionSpec, RevisionState,
};
use crate::state::State;

impl Deployment {
    /// Returns whether `revision` runs, or a rollback can start it again. The policy keeps an unfit
    /// revision out only until a person asks for it by number, so every retired one counts.
    pub(crate) fn can_serve(&self, revision: &Revision) -> bool {
        let Revision { number, state, .. } = revision;
        *number > self.removed_up_to
            && (state.wants_replicas()
                || *state == RevisionState::Retired
                || [self.serving, self.stopped_for_capacity].contains(&Some(*number)))
    }
}

impl State {
    /// Says which alias or deployment needs the version, with the remedy, if any does.
    pub(in crate::apply) fn describe_release_use(
        &self,
        model: &Model,
        version: &ModelVersion,
    ) -> Option<String> {
        describe_alias_use(model, version.number)
            .or_else(|| self.describe_serving_use(model, version))
    }

    fn describe_serving_use(&self, model: &Model, version: &ModelVersion) -> Option<String> {
        self.deployments_in(&model.project).find_map(|deployment| {
            let revisions = deployment.revisions.iter().rev();
            let revision = revisions
                .filter(|revision| deployment.can_serve(revision))
                .find(|revision| has_version(&revision.spec, model, version))?;

            let (name, number) = (&deployment.name, revision.number);
            let usage = match revision.state {
                RevisionState::Warm | RevisionState::Retired => "can roll back to",
                _ => "runs",
            };
            Some(format!(
                "deployment {name} {usage} revision {number}, which needs it; remove the deployment \
                 first with `runyard deploy rm {name}`"
            ))
        })
    }
}

fn describe_alias_use(model: &Model, number: u64) -> Option<String> {
    model.aliases.iter().find_map(|(name, alias)| {
        if alias.version == number {
            return Some(format!(
                "the alias `{name}` points to it; move or remove it with `runyard models alias`"
            ));
        }

        let targets = alias.targets();
        let mut fallbacks = targets.settled.iter().chain(&targets.pending);
        fallbacks.any(|target| target.version == number).then(|| {
            format!(
                "the alias `{name}` returns to it unless the release of version {} reaches \
                 production; see `runyard releases {}`",
                alias.version, model.name
            )
        })
    })
}

/// Returns whether the revision serves the version, or has it as an input.
fn has_version(spec: &RevisionSpec, model: &Model, version: &ModelVersion) -> bool {
    let source_prefix = format!("model://{}@", model.name);
    let mut inputs = spec.inputs.iter().map(|input| &input.resolved);
    spec.model == model.name && spec.model_version == version.number
        || inputs.any(|input| {
            input.source == ResolvedSource::Tree(version.root)
                && input.declared_source.starts_with(&source_prefix)
        })
}
