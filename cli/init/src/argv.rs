//! Detects the positional arguments of a script that reads `sys.argv` directly, named after the
//! variables they are assigned to.

use std::collections::BTreeMap;

use runyard_types::Name;

use crate::options::{OptionType, ScriptOption};
use crate::python::{PyValue, argv_bindings};

/// Returns the arguments in order, up to the first one without a name, because later ones could not
/// be passed.
pub(super) fn positional_options(text: &str) -> Vec<ScriptOption> {
    let mut by_index: BTreeMap<usize, ScriptOption> = BTreeMap::new();
    for argument in argv_bindings(text) {
        let name = argument.name.to_ascii_lowercase();
        let name = name.trim_matches('_').to_owned();
        if Name::new(&name).is_err() || argument.index == 0 {
            continue;
        }

        let kind = match (argument.conversion.as_deref(), &argument.default) {
            (Some("int"), _) => OptionType::Int,
            (Some("float"), _) => OptionType::Float,
            (None, Some(PyValue::Int(_))) => OptionType::Int,
            (None, Some(PyValue::Float(_))) => OptionType::Float,
            _ => OptionType::Text,
        };
        by_index.entry(argument.index).or_insert_with(|| ScriptOption {
            // A positional argument has no flag.
            flag: String::new(),
            name,
            kind,
            required: argument.default.is_none(),
            default: argument.default,
            choices: Vec::new(),
            help: String::new(),
            is_switch: false,
            is_default_from_invocation: false,
        });
    }

    let mut in_order = Vec::new();
    for (expected_index, (index, option)) in (1..).zip(by_index) {
        if index != expected_index
            || in_order.iter().any(|earlier: &ScriptOption| earlier.name == option.name)
        {
            break;
        }
        in_order.push(option);
    }
    in_order
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        positional_options(text).into_iter().map(|option| option.name).collect()
    }

    #[test]
    fn sys_argv_arguments_are_named_after_their_variables() {
        let text = "import sys\nmodel_path = sys.argv[1]\nn = int(sys.argv[2])\n\
                    out = Path(sys.argv[3]) if len(sys.argv) > 3 else \"predictions.csv\"\n";
        let found = positional_options(text);
        let names: Vec<&str> = found.iter().map(|option| option.name.as_str()).collect();
        assert_eq!(names, ["model_path", "n", "out"]);
        assert_eq!(
            (found[0].required, found[1].kind, found[2].required),
            (true, OptionType::Int, false)
        );
        assert_eq!(found[2].default, Some(PyValue::Text("predictions.csv".into())));
    }

    #[test]
    fn sys_argv_tuple_unpacking_is_recognized() {
        assert_eq!(names("_, model, data = sys.argv\n"), ["model", "data"]);
        assert_eq!(names("from sys import argv\nmodel, data = argv[1:]\n"), ["model", "data"]);
        assert_eq!(names("model, data, out = sys.argv[1:4]\n"), ["model", "data", "out"]);
    }

    #[test]
    fn unnamed_sys_argv_argument_ends_the_argument_list() {
        assert_eq!(names("a = sys.argv[1]\nf(sys.argv[2])\nc = sys.argv[3]\n"), ["a"]);
        assert!(names("f(sys.argv[1])\nx = sys.argv\nif len(sys.argv) == 2: pass\n").is_empty());
        assert!(names("a == sys.argv[1]\nsys.argv[1] = 'x'\n").is_empty());
    }

    #[test]
    fn sys_argv_parser_handles_deep_nesting_and_huge_indices() {
        assert!(names(&format!("x = {}", "a(".repeat(400_000))).is_empty());
        assert!(names(&format!("a, b = sys.argv[{}:]\n", usize::MAX)).is_empty());
    }
}
