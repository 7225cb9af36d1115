//! Lists the booleans that `args: flags` passes as `--name` or as nothing.

use std::collections::BTreeSet;

use runyard_types::Name;

use crate::model::{Args, ParamType, ParamValue, Pipeline, Stage, TuneParameter};

/// A boolean that can be false, and whose stage then gets no argument for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OmittedSwitch<'a> {
    /// The name as `args:` passes it, without the leading `--`.
    pub name: &'a str,
    /// Whether it is a parameter whose default is true.
    pub defaults_to_true: bool,
}

/// Returns whether `stage` gets the parameter or hyperparameter `name` as a switch.
pub(crate) fn is_switch(pipeline: &Pipeline, stage: &Stage, name: &Name) -> bool {
    let is_bool = pipeline.params.get(name).is_some_and(|param| param.kind == ParamType::Bool)
        || hyperparameter(stage, name).is_some_and(|parameter| parameter.is_switch);
    is_bool && pipeline.version >= 2 && stage.args == Some(Args::Flags)
}

/// Returns the switches of `stage` that can be false and that its `if-false` does not name.
pub fn omitted_switches<'a>(pipeline: &'a Pipeline, stage: &'a Stage) -> Vec<OmittedSwitch<'a>> {
    let hyperparameters = stage.tune.iter().flat_map(|tune| &tune.parameters);
    let names: BTreeSet<&Name> =
        hyperparameters.map(|parameter| &parameter.name).chain(pipeline.params.keys()).collect();

    let omitted = |name: &'a Name| {
        let (param, tuned) = (pipeline.params.get(name), hyperparameter(stage, name));
        // A trial gets the parameter's value only if it lacks the hyperparameter.
        let can_param_be_false = tuned.is_none_or(|tuned| !tuned.when.is_empty())
            && param.is_some_and(|param| {
                param.choices.is_empty() || param.choices.contains(&ParamValue::Bool(false))
            });
        let trial_values = tuned.and_then(|tuned| tuned.distribution.grid_values());
        let can_trial_be_false = trial_values.iter().flatten().any(|value| value == "false");

        (can_param_be_false || can_trial_be_false).then(|| OmittedSwitch {
            name: tuned.map_or(name.as_str(), TuneParameter::written_name),
            defaults_to_true: param
                .is_some_and(|param| param.default == Some(ParamValue::Bool(true))),
        })
    };
    names
        .into_iter()
        .filter(|name| is_switch(pipeline, stage, name) && !stage.if_false.contains_key(*name))
        .filter_map(omitted)
        .collect()
}

/// Returns the hyperparameter `name` of a sweep.
pub(crate) fn hyperparameter<'a>(stage: &'a Stage, name: &Name) -> Option<&'a TuneParameter> {
    stage.tune.as_ref()?.parameter(name.as_str())
}
