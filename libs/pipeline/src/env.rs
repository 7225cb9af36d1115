//! Builds the names of the environment variables passed to a stage's processes.

use std::collections::BTreeMap;

use runyard_text::shell_quote_if_needed;
use runyard_types::{DeploymentName, Name};

use crate::hydra::{self, Commas};
use crate::model::{Args, ParamValue, Pipeline, Stage, TuneParameter};
use crate::switches::{hyperparameter, is_switch};

/// Converts a name to upper case and replaces non-alphanumeric characters with `_`: `val-set`
/// becomes `VAL_SET`.
pub fn variable_suffix(name: &str) -> String {
    name.chars()
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' })
        .collect()
}

/// Returns the name of the `RUNYARD_INPUT_X` variable, which holds the input's path.
pub fn input_variable(name: &Name) -> String {
    format!("RUNYARD_INPUT_{}", variable_suffix(name.as_str()))
}

/// Returns the name of the `RUNYARD_PARAM_X` variable, which holds the parameter's value.
pub fn param_variable(name: &Name) -> String {
    format!("RUNYARD_PARAM_{}", variable_suffix(name.as_str()))
}

/// Returns the name of the `RUNYARD_MATRIX_X` variable, which holds the task's value on that axis.
pub fn matrix_variable(axis: &Name) -> String {
    format!("RUNYARD_MATRIX_{}", variable_suffix(axis.as_str()))
}

/// Returns the name of the `RUNYARD_DEPLOYMENT_X` variable, which holds the deployment's URL.
pub fn deployment_variable(name: &DeploymentName) -> String {
    format!("RUNYARD_DEPLOYMENT_{}", variable_suffix(name.as_str()))
}

/// Returns the environment variables for all parameters.
pub fn params_env(values: &BTreeMap<Name, ParamValue>) -> BTreeMap<String, String> {
    values.iter().map(|(name, value)| (param_variable(name), value.to_string())).collect()
}

/// Returns the stage's command with `params` appended as its `args:` and the file's version
/// require. From version 2, `args: flags` passes a boolean as `--name` if it is true, and otherwise
/// as its words in `if-false`, if any. For a trial, `params` includes its hyperparameters.
pub fn command_line(pipeline: &Pipeline, stage: &Stage, params: &BTreeMap<Name, String>) -> String {
    let written_command = stage.command().unwrap_or_default();
    let Some(args) = stage.args else { return written_command.to_owned() };

    let mut command = written_command.trim_end().to_owned();
    for (name, value) in params {
        let written_name =
            hyperparameter(stage, name).map_or(name.as_str(), TuneParameter::written_name);
        match (is_switch(pipeline, stage, name), value.as_str()) {
            (true, "true") => command += &format!(" --{written_name}"),
            (true, "false") => {
                let text = stage.if_false.get(name).map_or("", String::as_str);
                for word in text.split_whitespace() {
                    command += &format!(" {}", shell_quote_if_needed(word));
                }
            }
            _ => match rewritten_argument(stage, name, value) {
                // A stored command can reach a leader of an earlier release, which sets no such
                // variable. With `?`, it then fails instead of passing an empty value.
                Some((variable, _)) => command += &format!(" {written_name}=\"${{{variable}?}}\""),
                None => command += &format_argument(args, name, written_name),
            },
        }
    }
    command
}

/// Returns the variables that [`command_line`] refers to, apart from those of the parameters.
pub fn argument_variables(
    stage: &Stage,
    params: &BTreeMap<Name, String>,
) -> BTreeMap<String, String> {
    params.iter().filter_map(|(name, value)| rewritten_argument(stage, name, value)).collect()
}

/// Returns a variable and its value, if the stage's `args:` cannot pass `value` as it is.
fn rewritten_argument(stage: &Stage, name: &Name, value: &str) -> Option<(String, String)> {
    if stage.args != Some(Args::Hydra) {
        return None;
    }
    // Agents of every release accept this prefix, and no parameter's variable has lower case.
    let variable = format!("RUNYARD_PARAM_hydra_{}", variable_suffix(name.as_str()));
    let commas = if stage.quotes_commas { Commas::Text } else { Commas::MaySweep };
    Some((variable, hydra::rewrite(value, commas)?))
}

/// Formats a parameter as a reference to its environment variable, so that no value is ever parsed
/// as shell code.
fn format_argument(args: Args, name: &Name, written_name: &str) -> String {
    let variable = param_variable(name);
    match args {
        Args::Flags => format!(" --{written_name} \"${variable}\""),
        Args::Hydra => format!(" {written_name}=\"${variable}\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_map_to_environment_variable_names() {
        let name = Name::new("val-set.2").unwrap();
        assert_eq!(input_variable(&name), "RUNYARD_INPUT_VAL_SET_2");
        assert_eq!(param_variable(&name), "RUNYARD_PARAM_VAL_SET_2");
        assert_eq!(matrix_variable(&name), "RUNYARD_MATRIX_VAL_SET_2");
    }

    #[test]
    fn a4_appended_args_reference_env_vars_instead_of_inlining_values() {
        let name = Name::new("lr").unwrap();
        assert_eq!(format_argument(Args::Flags, &name, "lr"), " --lr \"$RUNYARD_PARAM_LR\"");
        assert_eq!(format_argument(Args::Hydra, &name, "lr"), " lr=\"$RUNYARD_PARAM_LR\"");
    }
}
