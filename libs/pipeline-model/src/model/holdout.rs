//! Finds the stages of a holdout: a second test that only releases take.

use std::collections::BTreeSet;

use runyard_types::StageName;

use crate::model::{Gate, Pipeline, Stage, StageKind};

impl Stage {
    /// Returns the stage's gate, if that has `holdout`.
    pub fn holdout(&self) -> Option<&Gate> {
        match &self.kind {
            StageKind::Gate(gate) if gate.is_holdout => Some(gate),
            _ => None,
        }
    }
}

impl Pipeline {
    /// Returns the holdout gates that `stage` needs directly, if it is a gate itself.
    pub fn holdouts_of<'a>(
        &'a self,
        stage: &'a Stage,
    ) -> impl Iterator<Item = (&'a Stage, &'a Gate)> {
        let needs = if matches!(stage.kind, StageKind::Gate(_)) { &stage.needs[..] } else { &[] };
        let needs = needs.iter().filter_map(|need| self.stage(need.as_str()));
        needs.filter_map(|need| Some((need, need.holdout()?)))
    }

    /// Returns the gate that promotes what the gate `stage` judges: the one that needs it if it is a
    /// holdout, and otherwise itself.
    pub fn promoting_gate<'a>(&'a self, stage: &'a Stage) -> &'a Stage {
        let promotes =
            |it: &&Stage| matches!(&it.kind, StageKind::Gate(gate) if gate.promote.is_some());
        let needs_it =
            |it: &&Stage| self.holdouts_of(it).any(|(holdout, _)| holdout.name == stage.name);
        self.stages.iter().filter(promotes).find(needs_it).unwrap_or(stage)
    }

    /// Returns whether `stage` is a holdout gate, or any seed's evaluation for one.
    pub fn is_part_of_holdout(&self, stage: &Stage) -> bool {
        let name = stage.sibling.as_ref().map_or(&stage.name, |sibling| &sibling.of);
        let mut evaluations =
            self.stages.iter().filter_map(Stage::holdout).flat_map(Gate::evaluations);
        stage.holdout().is_some() || evaluations.any(|evaluation| evaluation == name)
    }

    /// Adds the holdouts that the `selected` gates need, so that no selection promotes a model without them.
    pub(crate) fn with_holdouts(&self, mut selected: BTreeSet<StageName>) -> BTreeSet<StageName> {
        // Stages are in topological order, so one reverse pass finds all of them.
        for stage in self.stages.iter().rev() {
            if selected.contains(&stage.name) {
                for (holdout, gate) in self.holdouts_of(stage) {
                    selected.extend(gate.evaluations().chain([&holdout.name]).cloned());
                }
            }
        }
        selected
    }
}
