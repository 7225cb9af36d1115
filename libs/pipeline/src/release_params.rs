//! The parameter values with which a release is trained, and the stages that name them.

use std::collections::BTreeMap;

use runyard_types::Name;

use crate::env::param_variable;
use crate::model::{Param, ParamValue, Stage, Triggers};
use crate::params::parse_value;

/// Returns the value that a release gives a parameter: that of the push trigger, without one that of
/// the first schedule, or else the default.
pub(crate) fn release_value(triggers: &Triggers, name: &Name, param: &Param) -> Option<ParamValue> {
    let scheduled = || Some(&triggers.schedule.first()?.params);
    match triggers.push.as_ref().map(|push| &push.params).or_else(scheduled) {
        Some(overrides) => triggered_value(overrides, name, param),
        None => param.default.clone(),
    }
}

/// Returns a parameter's value under a trigger's `params`.
pub(crate) fn triggered_value(
    overrides: &BTreeMap<String, String>,
    name: &Name,
    param: &Param,
) -> Option<ParamValue> {
    match overrides.get(name.as_str()) {
        Some(text) => parse_value(name, param.kind, text).ok(),
        None => param.default.clone(),
    }
}

/// Returns whether the stage's definition passes the parameter to its command.
pub(crate) fn names_param(stage: &Stage, name: &Name) -> bool {
    let spellings = [param_variable(name), format!("params.{name}")];
    let mut texts = stage
        .own_definitions()
        .flat_map(|it| it.command().into_iter().chain(it.env.values().map(String::as_str)));
    stage.args.is_some()
        || stage.chosen_by.contains(name)
        || texts.any(|text| spellings.iter().any(|it| text.contains(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_server_names_parameters_for_its_stage() {
        let text = "version: 3\nname: p\nparams: { a: 1, b: 1, c: 1 }\nstages:\n  work: { run: x, \
                    server: { run: serve $RUNYARD_PARAM_A, env: { B: '${{ params.b }}' } } }\n";
        let pipeline = crate::parse("runyard.yaml", text).expect("parses").pipeline;
        let named = pipeline.params.keys().map(|name| names_param(&pipeline.stages[0], name));
        assert_eq!(Vec::from_iter(named), [true, true, false]);
    }
}
