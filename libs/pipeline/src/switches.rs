//! Finds the booleans that `args: flags` passes as `--name`, and those that it has no argument for.

use std::collections::BTreeSet;

use runyard_types::Name;

use crate::model::{Args, ParamType, Pipeline, Stage, TuneParameter};

/// Returns whether `stage` gets the parameter or hyperparameter `name` as a switch.
pub(crate) fn is_switch(pipeline: &Pipeline, stage: &Stage, name: &Name) -> bool {
    let is_bool = pipeline.params.get(name).is_some_and(|param| param.kind == ParamType::Bool)
        || hyperparameter(stage, name).is_some_and(|parameter| parameter.is_switch);
    is_bool && pipeline.version >= 2 && stage.args == Some(Args::Flags)
}

/// A boolean that is false, and for which a stage's program would get no argument. The program's
/// own default would then apply, while the run records false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostFalse {
    pub message: String,
    pub help: String,
}

/// Returns the false booleans of `stage`, and of its trials, that its `if-false` does not name.
/// `is_false` says whether a parameter of the run is false.
pub fn lost_false_values(
    pipeline: &Pipeline,
    stage: &Stage,
    is_false: impl Fn(&Name) -> bool,
) -> Vec<LostFalse> {
    let hyperparameters = stage.tune.iter().flat_map(|tune| &tune.parameters);
    let mut names: BTreeSet<&Name> =
        hyperparameters.map(|parameter| &parameter.name).chain(pipeline.params.keys()).collect();
    names.retain(|name| is_switch(pipeline, stage, name) && !stage.if_false.contains_key(*name));

    let lost = |name: &Name| {
        let tuned = hyperparameter(stage, name);
        // A trial gets the parameter's value only if it lacks the hyperparameter.
        let gets_param = tuned.is_none_or(|tuned| !tuned.when.is_empty());
        let trial_values = tuned.and_then(|tuned| tuned.distribution.grid_values());
        let is_trial_false = trial_values.iter().flatten().any(|value| value == "false");

        let name_in_file = tuned.map_or(name.as_str(), TuneParameter::written_name);
        (gets_param && is_false(name) || is_trial_false).then(|| LostFalse {
            message: format!(
                "stage `{}` has no argument for `{name_in_file}=false`, so its program would use \
                 its own default",
                stage.name
            ),
            help: format!(
                "write `args: {{ style: flags, if-false: {{ {name_in_file}: --no-{name_in_file} }} }}` \
                 with the program's argument, or with \"\" if it needs none"
            ),
        })
    };
    names.into_iter().filter_map(lost).collect()
}

/// Returns the hyperparameter `name` of a sweep.
pub(crate) fn hyperparameter<'a>(stage: &'a Stage, name: &Name) -> Option<&'a TuneParameter> {
    stage.tune.as_ref()?.parameter(name.as_str())
}
