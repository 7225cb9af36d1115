//! The invariants of datasets, registered versions and data triggers.

use std::collections::BTreeSet;

use runyard_pipeline_model::Source;
use runyard_types::ProjectName;

use crate::entity::{Ancestor, Model, TriggerOwner};
use crate::state::State;

pub(crate) fn check_registry(state: &State, mut violation: impl FnMut(String)) {
    check_versions(state, &mut violation);
    check_runs(state, &mut violation);
    check_triggers(state, &mut violation);
}

/// Checks that version numbers rise, and that nothing needs a removed version. Only an erased or expired
/// dataset version may be gone while another version that was made from it remains.
fn check_versions(state: &State, violation: &mut impl FnMut(String)) {
    let is_lost = |project: &ProjectName, ancestor: &Ancestor| {
        state.is_removed_dataset_version(project, ancestor)
            && !state.removal_of(project, ancestor).is_some_and(|it| it.erased || it.expired)
    };

    for ((project, name), dataset) in state.datasets.iter() {
        if !are_rising(dataset.versions.iter().map(|version| version.number)) {
            violation(format!("the versions of dataset {name} are not numbered in order"));
        }

        let aliased = dataset
            .aliases
            .values()
            .map(|alias| Ancestor::Dataset { name: name.clone(), version: alias.version })
            .filter(|version| state.is_removed_dataset_version(project, version));
        let sources = dataset.live_versions().flat_map(|version| version.made_from.iter().cloned());
        for needed in aliased.chain(sources.filter(|ancestor| is_lost(project, ancestor))) {
            violation(format!("dataset {name} needs {needed}, which is removed"));
        }
    }

    for ((project, name), model) in state.models.iter() {
        if !are_rising(model.versions.iter().map(|version| version.number))
            || model.removed.keys().any(|number| model.version(*number).is_some())
        {
            violation(format!("the versions of model {name} are not numbered in order"));
        }

        let sources = model.versions.iter().flat_map(|version| &version.made_from);
        for needed in sources.filter(|ancestor| is_lost(project, ancestor)) {
            violation(format!("model {name} needs {needed}, which is removed"));
        }
        for removed in model.removed.values() {
            let number = removed.version.number;
            if let Some(reason) = state.describe_release_of_removed(model, number) {
                violation(format!("{name}@{number} is removed, but {reason}"));
            }
        }
    }
}

fn are_rising(mut numbers: impl Iterator<Item = u64>) -> bool {
    numbers.try_fold(0, |previous, number| (previous < number).then_some(number)).is_some()
}

impl State {
    /// Names an alias or a revision that can still come to the removed version `number`.
    fn describe_release_of_removed(&self, model: &Model, number: u64) -> Option<String> {
        let alias = model.aliases.iter().find(|(_, alias)| {
            let targets = alias.targets();
            targets.settled.iter().chain(&targets.pending).any(|target| target.version == number)
        });
        let deployment = self.deployments_in(&model.project).find(|deployment| {
            deployment.revisions.iter().any(|revision| {
                revision.spec.model == model.name
                    && revision.spec.model_version == number
                    && deployment.can_serve(revision)
            })
        });

        let alias = alias.map(|(alias, _)| format!("the alias `{alias}` has it"));
        alias.or(deployment.map(|deployment| format!("{} can serve it", deployment.name)))
    }
}

/// Checks that an unfinished run has all its datasets, and that only a run that may promote has
/// registered anything.
fn check_runs(state: &State, violation: &mut impl FnMut(String)) {
    for run in state.runs.values() {
        let name = &run.name;
        if run.policy.no_promote.is_some()
            && run.registered.values().any(|registration| registration.version().is_some())
        {
            violation(format!("{name} may not promote, but has registered a version"));
        }

        if run.state.is_final() {
            continue;
        }
        for input in run.pipeline.stages.iter().flat_map(|stage| stage.inputs.values()) {
            if matches!(input.source, Source::Dataset(_))
                && !input.optional
                && !run.pinned.contains_key(&input.source.to_string())
            {
                violation(format!("{name} has not pinned {}", input.source));
            }
        }
        for version in run
            .dataset_versions()
            .iter()
            .filter(|ancestor| state.is_removed_dataset_version(&run.project, ancestor))
            // It may go on with its selections from an expired version.
            .filter(|ancestor| !state.has_expired_version(&run.project, ancestor))
        {
            violation(format!("{name} uses {version}, which is removed"));
        }
    }
}

/// Checks that no firing, which is one change of a trigger's watched data, starts a run twice or
/// makes a pipeline trigger itself.
fn check_triggers(state: &State, violation: &mut impl FnMut(String)) {
    let first_runs = state
        .runs
        .values()
        .filter(|run| run.resubmits.is_none() && run.policy.no_promote.is_none());
    let started = first_runs
        .filter_map(|run| Some((&run.name.pipeline, &**run.policy.data_firing.as_ref()?)));
    let pending = state.data_triggers.triggers.values().flat_map(|trigger| {
        trigger.pending.iter().map(|firing| (&trigger.declaration.pipeline, firing))
    });

    let mut seen = BTreeSet::new();
    for (pipeline, firing) in started.chain(pending) {
        if !seen.insert(firing.number) || firing.number > state.data_triggers.last_firing_number {
            violation(format!("firing {} for {firing} is not unique", firing.number));
        }
        if firing.causing_pipelines.contains(pipeline) {
            violation(format!("{pipeline} triggers itself through {firing}"));
        }
    }

    for ((project, owner), trigger) in state.data_triggers.triggers.iter() {
        let pipeline = &trigger.declaration.pipeline;
        // `template` is the run to submit again, which a repository's trigger does not need.
        let fits_owner = match owner {
            TriggerOwner::Submitted(_) => {
                trigger.template.is_some()
                    && state.repository_with_trigger(project, pipeline).is_none()
            }
            TriggerOwner::Repository { repository, .. } => {
                trigger.template.is_none() && state.repository(project, repository).is_some()
            }
        };
        if !fits_owner {
            violation(format!("the data trigger of {pipeline} does not fit its owner {owner:?}"));
        }
    }
}
