//! Finds the sources of a release that `-p` or a trigger's `params` set. The next run may have other
//! values without any commit, so a change of those is no fix of rolled-back code.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::Source;
use runyard_state::entity::{Overrides, Run};
use runyard_types::Name;

use super::sources::{
    IMAGE_SOURCE, RESOURCES_SOURCE, SourceReader, StageFiles, file_source, input_source,
    parameter_source,
};

impl SourceReader<'_> {
    /// Returns the sources that follow from parameters without their default value, or
    /// `None` if the code snapshot cannot be read.
    pub(super) fn overrides(self) -> Option<Overrides> {
        let run = self.run;
        let defaults: BTreeMap<String, String> = (run.pipeline.params.iter())
            .filter(|(name, _)| run.params.contains_key(name.as_str()))
            .filter_map(|(name, param)| {
                Some((name.to_string(), param.default.as_ref()?.to_string()))
            })
            .collect();
        let overridden: BTreeSet<Name> = (run.params.iter())
            .filter(|(name, value)| defaults.get(*name) != Some(value))
            .filter_map(|(name, _)| Name::new(name).ok())
            .collect();
        if overridden.is_empty() {
            return Some(Overrides::default());
        }

        let with_defaults = Run { params: defaults, ..run.clone() };
        let mut values = BTreeSet::from_iter(overridden.iter().map(parameter_source));
        let mut files = BTreeSet::new();
        for stage in &run.pipeline.stages {
            if stage.chosen_by.resources.iter().any(|name| overridden.contains(name)) {
                values.insert(RESOURCES_SOURCE.to_owned());
            }
            if !stage.chosen_by.image.is_disjoint(&overridden) {
                values.insert(IMAGE_SOURCE.to_owned());
            }
            if stage.chosen_by.versions.iter().any(|name| overridden.contains(name)) {
                let inputs = stage.inputs.values().map(|input| &input.source);
                let versioned =
                    inputs.filter(|it| matches!(it, Source::Dataset(_) | Source::Model(_)));
                values.extend(versioned.filter_map(input_source));
            }
            if !stage.chosen_by.files.is_disjoint(&overridden) {
                let chosen = stage.inputs.values().filter(|it| !it.chosen_patterns.is_empty());
                values.extend(chosen.filter_map(|it| input_source(&it.source)));
            }

            // A value can name a file, such as a configuration, in place of the default's.
            let files_of = |run: &Run| {
                let files = StageFiles::read(self.snapshots, run, run.code_root, stage)?;
                Some(BTreeSet::from_iter(files.paths().map(file_source)))
            };
            files.extend(&files_of(run)? ^ &files_of(&with_defaults)?);
        }

        Some(Overrides { values, files, is_by_trigger: run.policy.automatic_trigger().is_some() })
    }
}
