//! Finds a script's boolean options, their defaults, and the arguments that turn them off.

use std::collections::BTreeMap;

use crate::dataclass::{class_fields, passed_to, tyro_parameters};
use crate::python::{PyCall, PyParameter, PyValue, calls, signature};
use crate::subcommands::command_functions;

/// What a script does with a boolean option that it is not given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwitchDefault {
    Off,
    /// `off_argument` turns the option off, if the script shows one that does.
    On {
        off_argument: Option<String>,
    },
}

/// The boolean options of a Python script whose defaults are literals.
#[derive(Debug, Default)]
pub struct ScriptSwitches {
    /// By [`key`]. `None` if several commands of the script disagree.
    defaults: BTreeMap<String, Option<SwitchDefault>>,
}

impl ScriptSwitches {
    /// Reads the options of argparse, click, Typer, Fire, tyro and `HfArgumentParser` in `text`.
    pub fn find(text: &str) -> Self {
        let mut switches = Self::default();
        let calls = calls(text);
        for call in &calls {
            if let Some((name, default)) = declared_switch(call, &calls) {
                switches.add(&name, default);
            }
        }

        let negation = |parameter: &PyParameter| format!("--no-{}", key(&parameter.name));
        // Fire reads `false` as a string, which is true.
        let assignment = |parameter: &PyParameter| format!("--{}=False", parameter.name);
        for parameter in tyro_parameters(text).iter().filter(|field| field.annotation == ["bool"]) {
            switches.add_parameter(parameter, negation(parameter));
        }
        for class in passed_to(text, "HfArgumentParser") {
            for field in class_fields(text, &class) {
                switches.add_parameter(&field, assignment(&field));
            }
        }
        for parameter in command_functions(text).iter().flat_map(|name| signature(text, name)) {
            if text.contains("fire.Fire") {
                switches.add_parameter(&parameter, assignment(&parameter));
            } else if let Some(call) = parameter.call.as_ref().filter(|it| it.method() == "Option")
            {
                switches.add_typer_option(&parameter, call, negation(&parameter));
            } else {
                switches.add_parameter(&parameter, negation(&parameter));
            }
        }
        switches
    }

    /// Returns the default of the option `--name`, if the script shows it.
    pub fn default_of(&self, name: &str) -> Option<&SwitchDefault> {
        self.defaults.get(&key(name))?.as_ref()
    }

    fn add(&mut self, name: &str, default: SwitchDefault) {
        let known = self.defaults.entry(key(name)).or_insert_with(|| Some(default.clone()));
        known.take_if(|known| *known != default);
    }

    fn add_parameter(&mut self, parameter: &PyParameter, off_argument: String) {
        if let Some(default) = switch_default(parameter.default.as_ref(), Some(off_argument)) {
            self.add(&parameter.name, default);
        }
    }

    /// Adds `x: bool = typer.Option(True, …)` or `x: Annotated[bool, typer.Option(…)] = True`.
    fn add_typer_option(&mut self, parameter: &PyParameter, call: &PyCall, negation: String) {
        let value = match &parameter.default {
            Some(PyValue::Code(_)) => call.positional.first().or(call.keyword("default")),
            default => default.as_ref(),
        };
        let (name, off_argument) = match long_flag(call) {
            Some(flags) => split_flag_pair(flags),
            None => (parameter.name.as_str(), Some(negation)),
        };
        if let Some(default) = switch_default(value, off_argument) {
            self.add(name, default);
        }
    }
}

/// Returns the form in which names are compared. Most parsers accept `_` for `-`.
fn key(name: &str) -> String {
    name.trim_start_matches('-').replace('_', "-")
}

fn switch_default(value: Option<&PyValue>, off_argument: Option<String>) -> Option<SwitchDefault> {
    match value? {
        PyValue::Bool(true) => Some(SwitchDefault::On { off_argument }),
        PyValue::Bool(false) => Some(SwitchDefault::Off),
        _ => None,
    }
}

fn long_flag(call: &PyCall) -> Option<&str> {
    call.positional.iter().find_map(|value| match value {
        PyValue::Text(flag) if flag.starts_with("--") => Some(flag.as_str()),
        _ => None,
    })
}

/// Splits `--shout/--quiet` into the option and the argument that turns it off.
fn split_flag_pair(flags: &str) -> (&str, Option<String>) {
    match flags.split_once('/') {
        Some((on, off)) => (on.trim(), Some(off.trim().to_owned())),
        None => (flags, None),
    }
}

/// Returns the switch that an argparse or click call declares. `calls` are all of the script's.
fn declared_switch(call: &PyCall, calls: &[PyCall]) -> Option<(String, SwitchDefault)> {
    let flag = long_flag(call)?;
    if matches!(call.name.as_str(), "click.option" | "option") {
        let (name, off_argument) = split_flag_pair(flag);
        let is_switch = off_argument.is_some() || call.keyword("is_flag").is_some();
        let value = call.keyword("default").or(is_switch.then_some(&PyValue::Bool(false)));
        return Some((name.to_owned(), switch_default(value, off_argument)?));
    }
    if call.method() != "add_argument" || action(call) == "store_false" {
        return None;
    }

    // Of the options that share a destination, the first one sets its default.
    let target = destination(call)?;
    let siblings = || {
        let declarations = calls.iter().filter(|other| other.method() == "add_argument");
        declarations.filter(|other| destination(other).as_ref() == Some(&target))
    };
    let overrides = calls.iter().filter(|other| other.method() == "set_defaults");
    let value = overrides.filter_map(|other| other.keyword(&target)).next_back().or_else(|| {
        let first = siblings().next()?;
        first.keyword("default").or(match action(first) {
            "store_true" => Some(&PyValue::Bool(false)),
            "store_false" => Some(&PyValue::Bool(true)),
            _ => None,
        })
    });

    // `type=bool` makes every word true.
    let converts_words =
        call.keyword("type").is_some_and(|kind| *kind != PyValue::Code("bool".into()));
    let off_argument = if action(call).ends_with("BooleanOptionalAction") {
        Some(flag.replacen("--", "--no-", 1))
    } else if converts_words {
        Some(format!("{flag}=False"))
    } else {
        siblings().find(|other| action(other) == "store_false").and_then(long_flag).map(Into::into)
    };
    Some((flag.to_owned(), switch_default(value, off_argument)?))
}

fn action(call: &PyCall) -> &str {
    match call.keyword("action") {
        Some(PyValue::Text(action) | PyValue::Code(action)) => action,
        _ => "store",
    }
}

/// Returns the attribute in which argparse stores an option.
fn destination(call: &PyCall) -> Option<String> {
    match call.keyword("dest") {
        Some(PyValue::Text(name)) => Some(name.clone()),
        _ => Some(long_flag(call)?.trim_start_matches('-').replace('-', "_")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `off`, the argument that turns `--use_ema` off, `on` if there is none, or `unknown`.
    fn described(text: &str) -> String {
        match ScriptSwitches::find(text).default_of("use_ema") {
            Some(SwitchDefault::On { off_argument }) => off_argument.as_deref().unwrap_or("on"),
            Some(SwitchDefault::Off) => "off",
            None => "unknown",
        }
        .to_owned()
    }

    #[test]
    fn argparse_and_click_defaults_are_found_with_their_negation() {
        let on = "p.add_argument('--use-ema', action='store_true')\n";
        let off = "p.add_argument('--plain', dest='use_ema', action='store_false')\n";
        let declare = |keywords: &str| format!("p.add_argument('--use-ema', {keywords})");
        for (text, expected) in [
            (declare("action=argparse.BooleanOptionalAction, default=True"), "--no-use-ema"),
            (declare("type=str2bool, default=True, nargs='?', const=True"), "--use-ema=False"),
            (declare("type=bool, default=True"), "on"),
            (declare("action='store_true', default=DEFAULT"), "unknown"),
            (format!("{on}{off}"), "off"),
            (format!("{off}{on}"), "--plain"),
            (format!("{on}{off}p.set_defaults(use_ema=True)"), "--plain"),
            ("@click.option('--use-ema/--plain', default=True)".into(), "--plain"),
            ("@click.option('--use-ema', is_flag=True)".into(), "off"),
            ("def helper(use_ema=True): ...".into(), "unknown"),
        ] {
            assert_eq!(described(&text), expected, "{text}");
        }
    }

    #[test]
    fn defaults_of_fields_and_function_parameters_are_found() {
        let class = "class Args:\n    \"\"\"Doc.\n\n    use_ema: bool = False\n    \"\"\"\n    \
                     use_ema: bool = field(\n        default=True,  # why\n    )\n";
        let command = |parameter: &str| format!("@app.command()\ndef f({parameter}): ...\n");
        for (text, expected) in [
            (format!("{class}tyro.cli(Args)"), "--no-use-ema"),
            (format!("{class}transformers.HfArgumentParser((Args, Other))"), "--use_ema=False"),
            ("def f(use_ema=True): ...\nfire.Fire(f)".into(), "--use_ema=False"),
            ("def f(use_ema: bool = True): ...\ntyper.run(f)".into(), "--no-use-ema"),
            (command("use_ema: bool = typer.Option(True, '--use-ema/--plain')"), "--plain"),
            (command("use_ema: Annotated[bool, typer.Option('--use-ema')] = True"), "on"),
            (
                command("use_ema: bool = True")
                    + &command("use_ema: bool = False").replace(" f(", " g("),
                "unknown",
            ),
        ] {
            assert_eq!(described(&format!("import typer\n{text}")), expected, "{text}");
        }
    }
}
