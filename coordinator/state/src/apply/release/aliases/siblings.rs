//! Keeps the models of a training's further seeds with the version that a gate promotes.

use std::sync::Arc;

use runyard_pipeline_model::StageKind;
use runyard_types::{ModelName, TaskKey};

use crate::entity::{Run, SiblingModel};
use crate::state::State;

impl State {
    /// Stores the siblings that `gate` has judged in the version that it promotes.
    ///
    /// The version may exist already, because its first seed came from the cache. It then gains the
    /// new seeds, and loses none to a run with fewer.
    pub(super) fn record_siblings(
        &mut self,
        run: &Run,
        gate: &TaskKey,
        model: &ModelName,
        number: u64,
    ) {
        let siblings = self.judged_siblings(run, gate);
        let Some(version) = self.model(&run.project, model).and_then(|it| it.version(number))
        else {
            return;
        };
        let is_stored = |new: &SiblingModel| version.siblings.iter().any(|it| it.root == new.root);
        let count = version.siblings.len();
        if siblings.len() < count || siblings.len() == count && siblings.iter().all(is_stored) {
            return;
        }

        let stored = self.models.get_mut(&(run.project.clone(), model.clone())).map(Arc::make_mut);
        if let Some(version) = stored.and_then(|model| model.version_mut(number)) {
            version.siblings = siblings;
        }
    }

    fn judged_siblings(&self, run: &Run, gate: &TaskKey) -> Vec<SiblingModel> {
        let Some(StageKind::Gate(gate)) = self.stage_kind_of(gate) else { return Vec::new() };
        let Some(promote) = &gate.promote else { return Vec::new() };

        let siblings = run.pipeline.siblings_of(&promote.stage).filter_map(|(seed, stage)| {
            let task = self.result_task(run, &stage.name)?;
            let output = task.result.outputs.get(promote.output.as_str())?;
            let (root, bytes, files) = (output.root, output.bytes, output.files);
            Some(SiblingModel { seed, task: task.key.clone(), root, bytes, files })
        });
        siblings.collect()
    }
}
