//! Counts the models that were judged on a gate's test.

use runyard_pipeline_model::{Gate, StageKind};
use runyard_types::TaskKey;

use super::State;
use crate::entity::{TestUse, TestWearKey};

impl State {
    /// Returns how many other models were judged on mostly the examples on which `gate` judges this one.
    pub fn other_models_judged(&self, gate: &TaskKey, used: &TestUse) -> usize {
        let wear = self.test_wear_key(gate).and_then(|key| self.test_wear.get(&key));
        let models = wear.map(|wear| wear.models_on(&used.examples)).unwrap_or_default();
        models.into_iter().filter(|model| *model != used.model).count()
    }

    pub(crate) fn record_test_use(&mut self, gate: &TaskKey, used: Option<TestUse>) {
        let Some((key, used)) = self.test_wear_key(gate).zip(used) else { return };
        let mut wear = self.test_wear.get(&key).cloned().unwrap_or_default();
        wear.record(used);
        self.test_wear.insert_mut(key, wear);
    }

    fn test_wear_key(&self, gate: &TaskKey) -> Option<TestWearKey> {
        let run = self.run(&gate.project, gate.run()?)?;
        let StageKind::Gate(definition) = &run.stage_of(gate)?.kind else { return None };
        let Gate { against, promote, is_holdout, .. } = definition;

        let compared = against.as_ref().map(|it| &it.model.name);
        let model = promote.as_ref().map(|it| &it.model).or(compared);
        let name = model.map_or_else(|| run.name.pipeline.to_string(), ToString::to_string);
        Some((gate.project.clone(), name, *is_holdout))
    }
}
