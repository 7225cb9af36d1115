//! Makes parameters of the training script's switches that are on by default.
//!
//! A switch takes no value, so only `args:` can pass it. That appends every parameter of the
//! pipeline, and so is possible only if the training script accepts all of them.

use runyard_pipeline::variable_suffix;
use runyard_types::Name;

use super::super::yaml;
use super::PipelineComposer;
use crate::options::{OptionType, ScriptOption};
use crate::python::PyValue;
use crate::repository::{Script, read_text};
use crate::role::{OptionRole, WRITES_MODEL, role};
use crate::switches::{ScriptSwitches, SwitchDefault};

impl PipelineComposer<'_> {
    /// Rewrites the `run:` of `train`, which is `command`, once all parameters are known.
    pub(super) fn pass_switches_with_args(&mut self, script: &Script, command: &str) {
        let switches = self.negatable_switches(script);
        let Some((mut params, short_command)) = self.params_as_flags(script, command) else {
            return;
        };
        params.extend(switches.iter().map(|(option, _)| option.clone()));
        let entries = switches
            .iter()
            .map(|(option, off)| format!("{}: {}", yaml::string(&option.name), yaml::string(off)));
        let entries = entries.collect::<Vec<_>>().join(", ");
        let new_lines = format!(
            "    run: {}\n    args: {{ style: flags, if-false: {{ {entries} }} }}\n",
            yaml::command(&short_command)
        );

        // The parser rejects a command that would not get appended arguments, and names that collide.
        let sample = format!(
            "version: 3\nname: t\n{}\nstages:\n  train:\n{new_lines}",
            yaml::params(&params)
        );
        if switches.is_empty() || runyard_pipeline::parse("", &sample).is_err() {
            return;
        }

        let old_line = format!("    run: {}\n", yaml::command(command));
        let stage_start = self.text.find("  train:\n").unwrap_or(0);
        let stages = self.text.split_off(stage_start).replacen(&old_line, &new_lines, 1);
        self.text.push_str(&stages);
        self.params = params;

        let is_passed = |flag: &String| switches.iter().any(|(option, _)| option.flag == *flag);
        let mut unset_flags = unset_flags(script, WRITES_MODEL);
        let old_note = unset_flags_note(script, &unset_flags);
        unset_flags.retain(|flag| !is_passed(flag));
        self.notes.retain(|note| Some(note) != old_note.as_ref());
        self.notes.extend(unset_flags_note(script, &unset_flags));
    }

    /// Returns the switches that are on by default, each with the argument that turns it off.
    fn negatable_switches(&self, script: &Script) -> Vec<(ScriptOption, String)> {
        // `script.text` may be only the function of a subcommand.
        let found = ScriptSwitches::find(&read_text(self.root, &script.path).unwrap_or_default());
        let negatable = |option: &ScriptOption| match found.default_of(&option.flag)? {
            SwitchDefault::On { off_argument: Some(off) } if option.is_switch => {
                let default = Some(PyValue::Bool(true));
                Some((ScriptOption { default, ..named_after_flag(option)? }, off.clone()))
            }
            _ => None,
        };
        script.options.iter().filter_map(negatable).collect()
    }

    /// Returns the parameters under the names of their flags, and `command` without them. Returns
    /// `None` if `args: flags` would pass one differently.
    fn params_as_flags(
        &self,
        script: &Script,
        command: &str,
    ) -> Option<(Vec<ScriptOption>, String)> {
        let mut command = command.to_owned();
        let mut params = Vec::new();
        for param in &self.params {
            let variable = variable_suffix(&param.name);
            let argument = format!(" {} \"$RUNYARD_PARAM_{variable}\"", param.flag);
            let is_own_value = script.options.contains(param) && param.kind != OptionType::Bool;
            if !is_own_value || !command.contains(&argument) {
                return None;
            }

            command = command.replacen(&argument, "", 1);
            params.push(named_after_flag(param)?);
        }
        Some((params, command))
    }
}

/// Returns the option with its flag as its name, if that is a valid name with the same variable.
fn named_after_flag(option: &ScriptOption) -> Option<ScriptOption> {
    let name = option.flag.strip_prefix("--")?;
    let is_usable =
        Name::new(name).is_ok() && variable_suffix(name) == variable_suffix(&option.name);
    is_usable.then(|| ScriptOption { name: name.to_owned(), ..option.clone() })
}

/// Returns the flags of the switches that a command of `script` leaves out.
pub(super) fn unset_flags(script: &Script, writes_model: bool) -> Vec<String> {
    let is_unset = |option: &&ScriptOption| {
        option.is_switch
            && role(option, writes_model) == OptionRole::Value
            && !(writes_model && enables_saving(option))
    };
    script.options.iter().filter(is_unset).map(|option| option.flag.clone()).collect()
}

/// Returns the note about `flags`, unless there are none.
pub(super) fn unset_flags_note(script: &Script, flags: &[String]) -> Option<String> {
    let list = flags.join(" ");
    (!flags.is_empty())
        .then(|| format!("{} has flags that the pipeline does not set: {list}", script.path))
}

/// Returns whether an option is a switch such as `--save-model`, without which there is no output.
pub(super) fn enables_saving(option: &ScriptOption) -> bool {
    option.is_switch
        && option.default != Some(PyValue::Bool(true))
        && matches!(option.name.replace('_', "-").as_str(), "save" | "save-model")
}
