//! Says which version a run reads through an alias that has a pending move.
//!
//! A pending version is not live, and may never be approved. So only a run that takes part in the
//! alias's releases reads it. Any other run, such as a nightly job, reads the settled version.

use std::collections::BTreeSet;

use runyard_pipeline_model::{ModelAt, ModelRef, Pipeline, StageKind};
use runyard_types::ProjectName;

use crate::entity::{AliasView, ModelVersion, Run, promoted_alias};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// Returns how the stages of `run` see aliases.
    pub fn alias_view(&self, run: &Run) -> AliasView {
        let mut view = self.alias_view_at_submission(&run.pipeline);
        if let AliasView::SettledExcept(aliases) = &mut view {
            let requested = run.alias_moves.keys().filter_map(|alias| alias.parse().ok());
            aliases.extend(requested.filter(|alias| run.moved_alias_to(alias).is_some()));
        }
        view
    }

    pub(in crate::apply) fn alias_view_at_submission(&self, pipeline: &Pipeline) -> AliasView {
        if !self.version_keeps_guarantees() {
            return AliasView::Current;
        }

        let mut gated = BTreeSet::new();
        for stage in &pipeline.stages {
            if let StageKind::Gate(gate) = &stage.kind {
                gated.extend(promoted_alias(stage));
                gated.extend(gate.against.as_ref().map(|against| against.model.clone()));
            }
        }
        AliasView::SettledExcept(gated)
    }

    /// Returns the version that `reference` names in `view`.
    ///
    /// # Errors
    /// Returns the cause and the remedy if there is none.
    pub fn model_in_view(
        &self,
        project: &ProjectName,
        view: &AliasView,
        reference: &ModelRef,
    ) -> Result<&ModelVersion, CommandError> {
        let current = self.usable_model_version(project, reference)?;
        let (Some(model), ModelAt::Alias(alias)) =
            (self.model(project, &reference.name), &reference.at)
        else {
            return Ok(current);
        };

        view.version_of(model, alias).and_then(|number| model.version(number)).ok_or_else(|| {
            let (name, number) = (&model.name, current.number);
            CommandError::precondition(format!(
                "{reference} has no live version, because the release of version {number} has not \
                 reached production; see what it waits for with `runyard releases {name}`, or read \
                 `model://{name}@{number}`"
            ))
        })
    }
}
