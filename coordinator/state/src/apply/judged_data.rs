//! Records the data on which gates judge model versions.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_pipeline_model::{Source, StageKind, TestDefinition};
use runyard_types::TaskKey;

use super::selection::add_selected_versions;
use crate::entity::{Ancestor, ModelVersion, Run};
use crate::state::State;

/// Number of test sets that a version records. Beyond it, the oldest are dropped.
const JUDGED_ON_MAX: usize = 1_000;

/// The inputs of a gate's evaluation stage.
#[derive(Default)]
struct Evaluation {
    /// The models under test that are registered versions.
    models: Vec<Ancestor>,
    data: BTreeSet<Ancestor>,
}

impl State {
    /// Returns the data on which gates judged the version. `None` if that is unknown, because a gate
    /// promoted it before state version 5 and its run has been archived or deleted.
    pub fn judged_on(&self, version: &ModelVersion) -> Option<Vec<Ancestor>> {
        match (&version.judged_on, &version.gate) {
            (Some(recorded), _) => Some(recorded.clone()),
            (None, None) => Some(Vec::new()),
            (None, Some(gate)) => {
                let run = self.run(&gate.project, gate.run()?)?;
                Some(self.evaluation_of(run, gate, None)?.data.into_iter().collect())
            }
        }
    }

    /// Adds the data of the gate's evaluation to the version that it has `promoted`, and to the
    /// versions under test, whatever its verdict. A promoted version gets its holdouts' data too.
    pub(super) fn record_judged_data(
        &mut self,
        run: &Run,
        gate: &TaskKey,
        promoted: Option<Ancestor>,
    ) {
        if !self.version_removes_used_versions() || run.policy.no_promote.is_some() {
            return;
        }
        let Some(Evaluation { models, data }) = self.evaluation_of(run, gate, None) else { return };

        // A candidate has no version yet at its holdouts. They come first, because the last test
        // data is the reference for drift.
        if promoted.is_some()
            && self.version_records_holdout_data()
            && let Some(stage) = self.tasks.get(gate).and_then(|task| run.definition_of(task))
        {
            for (holdout, _) in run.pipeline.holdouts_of(stage) {
                let judged = self.result_task(run, &holdout.name).filter(|it| it.gate.is_some());
                if let Some(key) = judged.map(|task| task.key.clone()) {
                    self.record_judged_data(run, &key, promoted.clone());
                }
            }
        }

        for judged in models.into_iter().chain(promoted) {
            let Ancestor::Model { name, version: number } = judged else { continue };
            let version = self.model(&run.project, &name).and_then(|model| model.version(number));
            let mut judged_on =
                version.and_then(|version| self.judged_on(version)).unwrap_or_default();
            judged_on.retain(|earlier| !data.contains(earlier));
            judged_on.extend(data.iter().cloned());
            judged_on.drain(..judged_on.len().saturating_sub(JUDGED_ON_MAX));

            let model = self.models.get_mut(&(run.project.clone(), name)).map(Arc::make_mut);
            if let Some(version) = model.and_then(|model| model.version_mut(number)) {
                version.judged_on = Some(judged_on);
            }
        }
    }

    /// Returns the dataset versions and row selections behind a gate's test. With `test`, only the
    /// inputs that it names count.
    pub fn test_data(
        &self,
        run: &Run,
        gate: &TaskKey,
        test: Option<&TestDefinition>,
    ) -> Option<BTreeSet<Ancestor>> {
        let mut data = self.evaluation_of(run, gate, test)?.data;
        data.retain(|it| matches!(it, Ancestor::Dataset { .. } | Ancestor::Selection(_)));
        Some(data)
    }

    fn evaluation_of(
        &self,
        run: &Run,
        gate: &TaskKey,
        test: Option<&TestDefinition>,
    ) -> Option<Evaluation> {
        let own = run.pipeline.stage(self.tasks.get(gate)?.stage.as_ref()?.as_str())?;
        let StageKind::Gate(gate) = self.stage_kind_of(gate)? else { return None };
        let stage = run.pipeline.stage(gate.results.as_str())?;
        let promoting = match &run.pipeline.promoting_gate(own).kind {
            StageKind::Gate(promoting) if self.version_records_holdout_data() => promoting,
            _ => gate,
        };
        let promoted_stage = promoting.promote.as_ref().map(|promote| &promote.stage);
        // Without `evaluates:`, the model under test is the output that the gate promotes.
        let (models, others): (Vec<_>, Vec<_>) = stage.inputs.iter().partition(|(name, input)| {
            stage.evaluates.contains(*name)
                || stage.evaluates.is_empty()
                    && promoted_stage.is_some()
                    && input.source.stage() == promoted_stage
        });

        let mut evaluation = Evaluation::default();
        let origins = models.iter().filter_map(|(name, _)| self.input_origin(run, stage, name));
        evaluation.models.extend(origins);

        let is_from_model_stage = |source: &Source| {
            models.iter().any(|(_, model)| model.source.stage() == source.stage())
        };
        for (name, input) in others {
            if test.is_some_and(|test| !test.inputs.contains(name))
                || stage.is_server_input(name.as_str())
            {
                continue;
            }
            if let Some(origin) = self.input_origin(run, stage, name) {
                evaluation.data.insert(origin);
            } else if let Some(producer) = input.source.stage()
                // Another output of the training, such as a tokenizer, would lead to the training data.
                && !is_from_model_stage(&input.source)
                && let Some(task) = self.result_task(run, producer)
            {
                evaluation.data.extend(self.made_from(run, &task.key));
            }
        }
        add_selected_versions(&mut evaluation.data);
        Some(evaluation)
    }
}
