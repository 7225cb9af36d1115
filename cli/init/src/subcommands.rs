//! Detects subcommands, such as `main.py train` and `main.py eval`, and functions whose parameters
//! are command-line options.

use std::collections::BTreeMap;

use runyard_types::Name;

use crate::dataclass::{passed_to, tyro_parameters};
use crate::options::{OptionType, ScriptOption, options, parse_argparse_option};
use crate::python::{PyCall, PyParameter, PyValue, calls, signature};

/// A subcommand of a script.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ScriptSubcommand {
    /// The name as written on the command line.
    pub(super) name: String,
    /// The function that implements it, if that can be determined.
    pub(super) function: String,
    pub(super) options: Vec<ScriptOption>,
}

impl ScriptSubcommand {
    /// Describes an entry point function. It is called directly, so it has no name on the command
    /// line.
    pub(super) fn describe_entry_point(text: &str, function: &str) -> Option<Self> {
        let decorators =
            text.split(&format!("\ndef {function}(")).next().filter(|before| *before != text)?;
        let start = decorators.rfind("\n\n").unwrap_or(0);
        let options = match options(&decorators[start..]) {
            declared if declared.is_empty() => top_level_options(text),
            options => options,
        };
        Some(Self { name: String::new(), function: function.to_owned(), options })
    }
}

/// Returns a script's subcommands, if it has any.
pub(super) fn subcommands(text: &str) -> Vec<ScriptSubcommand> {
    let parsers = find_argparse_subcommands(text);
    if !parsers.is_empty() {
        return parsers;
    }

    let decorated_commands = decorated_commands(text);
    // The only command of a Typer application is invoked without its name.
    let is_single_typer_command = decorated_commands.len() < 2 && text.contains("typer");
    if !decorated_commands.is_empty() && !is_single_typer_command {
        return decorated_commands;
    }

    if !text.contains("fire.Fire()") {
        return Vec::new();
    }
    let functions = text.lines().filter_map(|line| line.strip_prefix("def ")?.split('(').next());
    functions
        .filter(|name| !name.starts_with('_'))
        .map(|name| fire_subcommand(text, name, name))
        .collect()
}

/// Returns the options of a script without subcommands: its argparse, click or tyro options, or
/// the parameters of the function that Typer or Fire calls.
pub(super) fn top_level_options(text: &str) -> Vec<ScriptOption> {
    let mut options = options(text);
    if options.is_empty() {
        options.extend(tyro_parameters(text).iter().filter_map(tyro_option));
    }
    if !options.is_empty() || !(text.contains("typer") || text.contains("fire.Fire")) {
        return options;
    }
    if let [only] = decorated_commands(text).as_slice() {
        return only.options.clone();
    }

    let entry_call = calls(text)
        .into_iter()
        .find(|call| matches!(call.name.as_str(), "typer.run" | "fire.Fire"));
    match entry_call.as_ref().and_then(|call| call.positional.first()) {
        Some(PyValue::Code(function)) => signature_options(text, function),
        _ => Vec::new(),
    }
}

/// Returns the functions whose parameters Typer or Fire turns into options.
pub(super) fn command_functions(text: &str) -> Vec<String> {
    if !text.contains("typer") && !text.contains("fire.Fire") {
        return Vec::new();
    }

    let commands = decorated_commands(text).into_iter().chain(subcommands(text));
    let called = [passed_to(text, "typer.run"), passed_to(text, "fire.Fire")].concat();
    commands.map(|command| command.function).chain(called).collect()
}

/// Describes a parameter of `tyro.cli` that takes one plain value. Any other type may be a nested
/// class, whose fields are the options.
fn tyro_option(parameter: &PyParameter) -> Option<ScriptOption> {
    let is_fire = true; // As with Fire, every parameter is a flag.
    let option = option_from_parameter(parameter, is_fire)?;
    let [kind] = parameter.annotation.as_slice() else { return None };
    let is_switch = kind == "bool" && option.default.is_some();

    (is_switch || matches!(kind.as_str(), "int" | "float" | "str" | "Path")).then(|| ScriptOption {
        flag: option.flag.replace('_', "-"),
        is_switch,
        ..option
    })
}

/// Returns the source of a top-level function, or all of `text` if there is no such function.
pub(super) fn function_source<'t>(text: &'t str, function: &str) -> &'t str {
    let def_prefix = format!("def {function}(");
    let mut start = None;
    let mut offset = 0;

    for line in text.split_inclusive('\n') {
        let is_top_level = !line.trim().is_empty() && !line.starts_with([' ', '\t', ')', '#']);
        match start {
            None if line.trim_start_matches("async ").starts_with(&def_prefix) => {
                start = Some(offset)
            }
            Some(start) if is_top_level => return &text[start..offset],
            _ => {}
        }
        offset += line.len();
    }
    start.map_or(text, |start| &text[start..])
}

/// Finds argparse subcommands: `p = commands.add_parser("train")` and the arguments added to `p`.
fn find_argparse_subcommands(text: &str) -> Vec<ScriptSubcommand> {
    let mut commands: Vec<ScriptSubcommand> = Vec::new();
    let mut by_variable: BTreeMap<String, usize> = BTreeMap::new();
    for call in calls(text) {
        let owner = call.name.strip_suffix(".add_argument").and_then(|name| by_variable.get(name));
        match (call.method(), call.positional.first(), owner) {
            ("add_parser", Some(PyValue::Text(name)), _) => {
                if let Some(variable) = &call.assigned_to {
                    by_variable.insert(variable.clone(), commands.len());
                }
                let function = guess_subcommand_function(text, name);
                commands.push(ScriptSubcommand {
                    name: name.clone(),
                    function,
                    options: Vec::new(),
                });
            }
            (_, _, Some(owner)) => commands[*owner].options.extend(parse_argparse_option(&call)),
            _ => {}
        }
    }
    commands
}

/// Guesses the function that implements subcommand `name`, by common naming conventions.
fn guess_subcommand_function(text: &str, name: &str) -> String {
    let name = name.replace('-', "_");
    let candidates =
        ["", "cmd_", "run_", "do_", "command_"].map(|prefix| format!("{prefix}{name}"));
    let candidates =
        candidates.into_iter().chain([format!("{name}_model"), format!("{name}_command")]);
    let is_defined = |function: &String| text.contains(&format!("def {function}("));
    candidates.into_iter().find(is_defined).unwrap_or(name)
}

/// Finds click and Typer subcommands: functions decorated with `@cli.command()`.
fn decorated_commands(text: &str) -> Vec<ScriptSubcommand> {
    let mut commands = Vec::new();
    let mut decorators = String::new();
    for line in text.lines() {
        let definition = line.trim_start_matches("async ").strip_prefix("def ");
        match definition.and_then(|rest| rest.split('(').next()) {
            Some(function) => {
                commands.extend(subcommand_from_decorators(text, &decorators, function));
                decorators.clear();
            }
            None if line.starts_with('@') || !decorators.is_empty() => {
                decorators.push_str(line);
                decorators.push('\n');
            }
            None => {}
        }
    }
    commands
}

fn subcommand_from_decorators(
    text: &str,
    decorators: &str,
    function: &str,
) -> Option<ScriptSubcommand> {
    let is_command_decorator =
        |call: &&PyCall| call.method() == "command" && call.name != "click.command";
    let calls = calls(decorators);
    let command = calls.iter().find(is_command_decorator)?;

    let name = match command.positional.first().or(command.keyword("name")) {
        Some(PyValue::Text(name)) => name.clone(),
        _ => function.replace('_', "-"),
    };
    let options = match options(decorators) {
        declared if declared.is_empty() => signature_options(text, function),
        options => options,
    };
    Some(ScriptSubcommand { name, function: function.to_owned(), options })
}

fn fire_subcommand(text: &str, name: &str, function: &str) -> ScriptSubcommand {
    let options = signature_options(text, function);
    ScriptSubcommand { name: name.to_owned(), function: function.to_owned(), options }
}

fn signature_options(text: &str, function: &str) -> Vec<ScriptOption> {
    let is_fire = text.contains("fire.Fire");
    signature(text, function)
        .iter()
        .filter_map(|parameter| option_from_parameter(parameter, is_fire))
        .collect()
}

fn option_from_parameter(parameter: &PyParameter, is_fire: bool) -> Option<ScriptOption> {
    let call = parameter.call.as_ref().filter(|call| call.name.starts_with("typer."));
    // In `x: int = typer.Option(5)` the default is the call's first argument; `...` means no
    // default.
    let default = match (&parameter.default, call) {
        (Some(PyValue::Code(_)), Some(call)) => call.positional.first().cloned(),
        (default, _) => default.clone(),
    };
    let default = default.filter(|default| !matches!(default, PyValue::Code(_) | PyValue::None));
    let is_optional = parameter.default.is_some() && (default.is_some() || call.is_none());

    let is_annotated =
        |word: &str| parameter.annotation.iter().any(|annotation| annotation == word);
    let kind = match &default {
        _ if is_annotated("int") => OptionType::Int,
        _ if is_annotated("float") => OptionType::Float,
        _ if is_annotated("bool") => OptionType::Bool,
        Some(PyValue::Int(_)) if parameter.annotation.is_empty() => OptionType::Int,
        Some(PyValue::Float(_)) if parameter.annotation.is_empty() => OptionType::Float,
        Some(PyValue::Bool(_)) => OptionType::Bool,
        _ => OptionType::Text,
    };

    // A parameter holds a single value, so multi-valued options are skipped.
    if is_annotated("List")
        || is_annotated("list")
        || is_annotated("Tuple")
        || is_annotated("tuple")
        || matches!(default, Some(PyValue::List(_)))
    {
        return None;
    }

    let name = parameter.name.trim_matches('_').to_ascii_lowercase();
    Name::new(&name).ok()?;

    let is_positional = !is_fire
        && match call {
            Some(call) => call.method() == "Argument",
            None => parameter.default.is_none(),
        };
    let flag = match (is_positional, is_fire) {
        (true, _) => String::new(),
        (false, true) => format!("--{}", parameter.name),
        (false, false) => format!("--{}", parameter.name.replace('_', "-")),
    };
    let help = match call.and_then(|call| call.keyword("help")) {
        Some(PyValue::Text(help)) => help.split_whitespace().collect::<Vec<_>>().join(" "),
        _ => String::new(),
    };
    Some(ScriptOption {
        flag,
        name,
        kind,
        default,
        required: !is_optional,
        choices: Vec::new(),
        help,
        is_switch: kind == OptionType::Bool && !is_fire,
        is_default_from_invocation: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(found: &[ScriptSubcommand]) -> Vec<String> {
        let options = |options: &[ScriptOption]| {
            let shown = options
                .iter()
                .map(|o| if o.flag.is_empty() { o.name.clone() } else { o.flag.clone() });
            shown.collect::<Vec<_>>().join(" ")
        };
        found
            .iter()
            .map(|subcommand| {
                format!(
                    "{}={}: {}",
                    subcommand.name,
                    subcommand.function,
                    options(&subcommand.options)
                )
            })
            .collect()
    }

    #[test]
    fn argparse_parsers_have_their_own_options() {
        let text = "sub = p.add_subparsers()\nt = sub.add_parser('train', help='x')\n\
                    e = sub.add_parser(\"eval\")\nt.add_argument('--lr', type=float)\n\
                    e.add_argument('--model')\np.add_argument('--seed')\ndef cmd_train(a): ...\n";
        assert_eq!(shown(&subcommands(text)), ["train=cmd_train: --lr", "eval=eval: --model"]);
        assert!(subcommands("p.add_argument('--lr')\n").is_empty());
    }

    #[test]
    fn click_and_typer_subcommands_are_detected() {
        let click = "@click.group()\ndef cli(): ...\n@cli.command()\n@click.option('--lr', default=0.1)\n\
                     def train(lr):\n    go()\n@cli.command('score')\n@click.argument('model')\ndef evaluate(model): ...\n";
        assert_eq!(shown(&subcommands(click)), ["train=train: --lr", "score=evaluate: model"]);
        let typer = "import typer\napp = typer.Typer()\n@app.command()\ndef train_model(data: str, n_trees: int = 5): ...\n\
                     @app.command()\ndef eval(model: Path = typer.Option(..., help='m')): ...\n";
        assert_eq!(
            shown(&subcommands(typer)),
            ["train-model=train_model: data --n-trees", "eval=eval: --model"]
        );
        assert!(subcommands(typer)[1].options[0].required);
        let (one, _) = typer.split_at(typer.rfind("@app").expect("two"));
        assert!(subcommands(one).is_empty(), "one command of typer has no name");
        assert_eq!(top_level_options(one).len(), 2);
        assert!(
            subcommands("@click.command()\n@click.option('--x')\ndef main(x): ...\n").is_empty()
        );
    }

    #[test]
    fn python_fire_subcommands_are_detected() {
        let text = "import fire\ndef train(lr=0.1, out='o'): ...\ndef _help(): ...\ndef score(model): ...\n";
        let several = format!("{text}fire.Fire()\n");
        assert_eq!(
            shown(&subcommands(&several)),
            ["train=train: --lr --out", "score=score: --model"]
        );
        let options = top_level_options(&format!("{text}fire.Fire(train)\n"));
        assert_eq!(
            options.iter().map(|o| o.kind).collect::<Vec<_>>(),
            [OptionType::Float, OptionType::Text]
        );
    }

    #[test]
    fn a_function_ends_where_the_next_statement_begins() {
        let text = "A = 1\ndef train(\n    x,\n):\n    a()\n\n    b()\n# c\ndef eval(): ...\n";
        assert_eq!(
            function_source(text, "train"),
            "def train(\n    x,\n):\n    a()\n\n    b()\n# c\n"
        );
        assert_eq!(function_source(text, "none"), text);
    }
}
