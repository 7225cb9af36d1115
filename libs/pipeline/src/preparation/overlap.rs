//! Adds and removes the built-in stages of `overlap:`.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{Name, StageName};

use super::{StageExpansion, required_steps};
use crate::model::{OverlapCheck, Pipeline, Preparation, PreparationStep, Source, Stage};

/// Returns a name such as `train.overlap` for each stage of `base` whose `overlap:` is gone or weaker.
pub(crate) fn weakened_overlap_checks(pipeline: &Pipeline, base: &Pipeline) -> BTreeSet<StageName> {
    let is_weakened = |old: &&Stage| {
        let checks = pipeline.stage(old.name.as_str()).map_or(&[][..], |new| &new.overlap);
        old.overlap.iter().any(|old| !checks.iter().any(|new| new.is_as_strict_as(old)))
    };
    let weakened = base.stages.iter().filter(|old| old.sibling.is_none()).filter(is_weakened);

    let mut names = StageExpansion::default();
    weakened.map(|old| names.unused_name(old.name.as_str(), PreparationStep::Overlap)).collect()
}

/// Removes each `overlap:`, for a run that only repeats or inspects a stage. Built-in stages that no
/// stage needs any longer remain, so call this before selecting stages.
pub fn remove_overlap_checks(pipeline: &mut Pipeline) {
    let built_in: BTreeMap<StageName, Preparation> = (pipeline.stages.iter())
        .filter_map(|stage| Some((stage.name.clone(), *stage.preparation.clone()?)))
        .collect();

    for stage in pipeline.stages.iter_mut().filter(|stage| !stage.overlap.is_empty()) {
        stage.overlap.clear();
        stage.needs.retain(|need| {
            built_in.get(need).is_none_or(|preparation| {
                stage.inputs.values().any(|input| preparation.serves(input))
            })
        });
    }
}

impl StageExpansion {
    /// Adds the stage that makes `check` for `consumer`, after those that prepare its two inputs.
    /// Returns all stages for which `consumer` must wait.
    pub(super) fn add_overlap<'a>(
        &mut self,
        consumer: &Stage,
        check: &OverlapCheck,
        in_place_location: impl Fn(&Source) -> Option<&'a str>,
    ) -> BTreeSet<StageName> {
        let mut needs = BTreeSet::new();
        let mut inputs = BTreeMap::new();
        for (name, side) in check.sides() {
            let (name, input) = (Name::new(name).expect("a constant"), &side.input);
            let mut preparations = Vec::new();
            for step in required_steps(input, in_place_location(&input.source)) {
                preparations.push(self.get_or_add(consumer, &name, input, step, &preparations));
            }
            needs.extend(preparations.into_iter().chain(input.source.stage().cloned()));
            inputs.insert(name, input.clone());
        }

        let preparation = Preparation {
            step: PreparationStep::Overlap,
            input: check.test.input.clone(),
            overlap: Some(check.clone()),
            reuses_result: false,
            recorded: None,
            capture: None,
        };
        let own_needs = Vec::from_iter(needs.iter().cloned());
        let stage = self.share_or_add(consumer, consumer.name.as_str(), preparation, &own_needs);
        stage.inputs = inputs;
        needs.insert(stage.name.clone());
        needs
    }
}
