//! Extracts the argparse and click options of a script.

use runyard_types::Name;

use crate::python::{PyCall, PyValue, calls};

/// The type of an option's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionType {
    Bool,
    Int,
    Float,
    Text,
}

/// An option of a script.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ScriptOption {
    /// The flag as written on the command line, such as `--lr`. Empty for a positional argument.
    pub(super) flag: String,
    /// The name to use for the pipeline parameter.
    pub(super) name: String,
    pub(super) kind: OptionType,
    /// `None` if there is no default or it is not a literal.
    pub(super) default: Option<PyValue>,
    pub(super) required: bool,
    pub(super) choices: Vec<PyValue>,
    pub(super) help: String,
    /// Whether the option is a switch that takes no value.
    pub(super) is_switch: bool,
    /// Whether `default` comes from an invocation found in the repository. The script's own default
    /// may differ.
    pub(super) is_default_from_invocation: bool,
}

impl ScriptOption {
    /// Returns an optional positional argument without a default.
    pub(super) fn named(name: &str, kind: OptionType) -> Self {
        Self {
            flag: String::new(),
            name: name.to_owned(),
            kind,
            default: None,
            required: false,
            choices: Vec::new(),
            help: String::new(),
            is_switch: false,
            is_default_from_invocation: false,
        }
    }
}

/// Returns the options that a script declares, in order and without duplicates.
pub(super) fn options(text: &str) -> Vec<ScriptOption> {
    let mut options: Vec<ScriptOption> = Vec::new();
    for call in calls(text) {
        let option = match call.method() {
            "add_argument" => parse_argparse_option(&call),
            method @ ("option" | "argument") if is_click(&call) => {
                let is_positional = method == "argument";
                parse_click_option(&call, is_positional)
            }
            _ => None,
        };
        let Some(option) = option else { continue };
        if !options.iter().any(|added| added.name == option.name) {
            options.push(option);
        }
    }
    options
}

fn is_click(call: &PyCall) -> bool {
    matches!(call.name.as_str(), "click.option" | "click.argument" | "option" | "argument")
}

/// Parses an `add_argument` call.
pub(super) fn parse_argparse_option(call: &PyCall) -> Option<ScriptOption> {
    let names = string_literals(&call.positional);
    let long_flag = names.iter().find(|name| name.starts_with("--"));
    let flag = long_flag.or_else(|| names.iter().find(|name| name.starts_with('-')));
    let bare_name = names.iter().find(|name| !name.starts_with('-'));
    if flag.is_none() && bare_name.is_none() {
        return None;
    }

    // A parameter holds a single value, so multi-valued options are skipped.
    let is_optional_positional =
        flag.is_none() && call.keyword("nargs") == Some(&PyValue::Text("?".into()));
    if call.keyword("nargs").is_some() && !is_optional_positional {
        return None;
    }

    let action = match call.keyword("action") {
        Some(PyValue::Text(action)) => action.as_str(),
        Some(PyValue::Code(action)) => action.as_str(),
        _ => "store",
    };
    if matches!(action, "version" | "help" | "append" | "count") {
        return None;
    }

    let is_switch = action != "store";
    let mut option =
        build_option(call, flag.cloned(), bare_name.cloned(), is_switch, flag.is_none())?;
    option.required &= !is_optional_positional;
    // Without `type`, a value from the command line stays a string, and `type=bool` makes "false"
    // true. Passing such an option its own default would change the script's behaviour.
    let is_unconverted = call.keyword("type").is_none() && option.kind != OptionType::Text;
    // The same holds for `type=str, default=False`.
    let has_boolean_default = matches!(option.default, Some(PyValue::Bool(_)));
    if !is_switch && (is_unconverted || has_boolean_default || option.kind == OptionType::Bool) {
        option.default = None;
    }
    Some(option)
}

fn parse_click_option(call: &PyCall, is_positional: bool) -> Option<ScriptOption> {
    let names = string_literals(&call.positional);
    let flag = names.iter().find(|name| name.starts_with("--")).cloned();
    // `--shout/--no-shout` is a switch with two names.
    let is_flag_pair = flag.as_ref().is_some_and(|flag| flag.contains('/'));
    let flag = flag.map(|flag| flag.split('/').next().unwrap_or_default().to_owned());
    let bare_name = names.iter().find(|name| !name.starts_with('-')).cloned();
    if call.keyword("nargs").is_some() || call.keyword("multiple").is_some() {
        return None;
    }

    let is_switch = is_flag_pair || call.keyword("is_flag") == Some(&PyValue::Bool(true));
    let flag = if is_positional { None } else { flag };
    build_option(call, flag, bare_name, is_switch && !is_positional, is_positional)
}

fn build_option(
    call: &PyCall,
    flag: Option<String>,
    bare_name: Option<String>,
    is_switch: bool,
    is_positional: bool,
) -> Option<ScriptOption> {
    let word = match &flag {
        Some(flag) => flag.trim_start_matches('-').to_owned(),
        None => bare_name?,
    };
    let name = word.to_ascii_lowercase();
    Name::new(&name).ok()?;

    let default = call
        .keyword("default")
        .cloned()
        .filter(|default| !matches!(default, PyValue::Code(_) | PyValue::None));
    let choices = match (call.keyword("choices"), call.keyword("type")) {
        (Some(PyValue::List(items)), _) => items.clone(),
        // `click.Choice(["a", "b"])` is parsed as code, so extract its strings.
        (_, Some(PyValue::Code(code))) if code.contains("Choice") => quoted_strings(code),
        _ => Vec::new(),
    };
    // argparse does not check the default against the choices, but a parameter does.
    let choices = if default.as_ref().is_none_or(|default| choices.contains(default)) {
        choices
    } else {
        Vec::new()
    };

    let kind = if is_switch {
        OptionType::Bool
    } else {
        infer_type(call.keyword("type"), default.as_ref())
    };
    let help = match call.keyword("help") {
        Some(PyValue::Text(help)) => help.split_whitespace().collect::<Vec<_>>().join(" "),
        _ => String::new(),
    };
    let required = call.keyword("required") == Some(&PyValue::Bool(true))
        || is_positional && call.keyword("default").is_none();
    let flag = if is_positional { String::new() } else { flag.unwrap_or_default() };
    Some(ScriptOption {
        flag,
        name,
        kind,
        default,
        required,
        choices,
        help,
        is_switch,
        is_default_from_invocation: false,
    })
}

fn infer_type(declared: Option<&PyValue>, default: Option<&PyValue>) -> OptionType {
    match (declared, default) {
        (Some(PyValue::Code(word)), _) => match word.rsplit('.').next().unwrap_or_default() {
            "int" | "INT" => OptionType::Int,
            "float" | "FLOAT" => OptionType::Float,
            "bool" | "BOOL" => OptionType::Bool,
            _ => OptionType::Text,
        },
        // Without `type`, infer the type from the default. argparse leaves a default unconverted,
        // but passes command-line values as text.
        (_, Some(PyValue::Int(_))) => OptionType::Int,
        (_, Some(PyValue::Float(_))) => OptionType::Float,
        (_, Some(PyValue::Bool(_))) => OptionType::Bool,
        _ => OptionType::Text,
    }
}

fn string_literals(values: &[PyValue]) -> Vec<String> {
    let string_literals = values.iter().filter_map(|value| match value {
        PyValue::Text(text) => Some(text.clone()),
        _ => None,
    });
    string_literals.collect()
}

/// Returns the double-quoted strings in a code fragment.
fn quoted_strings(code: &str) -> Vec<PyValue> {
    code.split('"').skip(1).step_by(2).map(|word| PyValue::Text(word.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argparse_options() {
        let text = r#"
parser = argparse.ArgumentParser(description="--fake")
parser.add_argument("data_dir")
parser.add_argument("-l", "--learning-rate", type=float, default=1e-3, help="step  "
    "size")
parser.add_argument("--epochs", type=int, default=10)
parser.add_argument("--opt", choices=["adam", "sgd"], default="adam")
parser.add_argument("--amp", action="store_true")
parser.add_argument("--layers", nargs="+", type=int)
parser.add_argument("--out", required=True, type=pathlib.Path)
parser.add_argument("--seed", default=SEED, type=int)
"#;
        let found = options(text);
        let names: Vec<&str> = found.iter().map(|o| o.name.as_str()).collect();
        assert_eq!(names, ["data_dir", "learning-rate", "epochs", "opt", "amp", "out", "seed"]);
        assert_eq!((found[0].flag.as_str(), found[0].required), ("", true));
        let lr = &found[1];
        assert_eq!((lr.flag.as_str(), lr.kind), ("--learning-rate", OptionType::Float));
        assert_eq!((&lr.default, lr.help.as_str()), (&Some(PyValue::Float(1e-3)), "step size"));
        assert_eq!(found[3].choices.len(), 2);
        assert!(found[4].is_switch && found[5].required && found[6].default.is_none());
    }

    #[test]
    fn click_options() {
        let text = r#"
@click.command()
@click.option("--lr", default=0.1, show_default=True, help="rate")
@click.option("--mode", type=click.Choice(["fast", "slow"]), default="fast")
@click.option("--shout/--no-shout", default=False)
@click.option("--n", "count", type=int, required=True)
@click.argument("path", type=click.Path())
def main(lr, mode, shout, count, path): ...
"#;
        let found = options(text);
        let names: Vec<&str> = found.iter().map(|o| o.name.as_str()).collect();
        assert_eq!(names, ["lr", "mode", "shout", "n", "path"]);
        assert_eq!(found[0].kind, OptionType::Float);
        assert_eq!(found[1].choices, [PyValue::Text("fast".into()), PyValue::Text("slow".into())]);
        assert!(found[2].is_switch && found[3].required && found[4].flag.is_empty());
    }

    #[test]
    fn invalid_option_names_are_skipped() {
        assert!(
            options("p.add_argument('--Ünder')\np.add_argument()\np.add_argument(NAME)").is_empty()
        );
    }
}
