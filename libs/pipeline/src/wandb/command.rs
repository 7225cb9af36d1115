//! Converts a W&B sweep's `command` and its macros into a shell command.
//!
//! The result is a list of *pieces*: stretches of shell code that are joined to form `run:`.

use runyard_text::shell_quote;

use super::parameters::ValueSpelling;
use super::{ConversionRemarks, field};
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::env::param_variable;
use crate::model::{Args, Tune, TuneParameter};
use crate::read::ReadContext;
use crate::script::args_obstacle;
use crate::yaml::{MapEntry, YamlNode, YamlValue};

/// The file that replaces `${args_json_file}`.
const JSON_FILE: &str = "trial-params.json";

/// A macro that passes the hyperparameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ArgsMacro {
    /// `--name=value`.
    Flags,
    /// `--name value`.
    NoEquals,
    /// `--name=value`, and `--name` or nothing for a boolean.
    NoBooleanFlags,
    /// `name=value`.
    NoHyphens,
    Json,
    JsonFile,
}

const MACROS: &[(&str, ArgsMacro)] = &[
    ("${args}", ArgsMacro::Flags),
    ("${args_no_equals}", ArgsMacro::NoEquals),
    ("${args_no_boolean_flags}", ArgsMacro::NoBooleanFlags),
    ("${args_no_hyphens}", ArgsMacro::NoHyphens),
    ("${args_json}", ArgsMacro::Json),
    ("${args_json_file}", ArgsMacro::JsonFile),
];

#[derive(Debug)]
enum CommandPart {
    /// A word of shell code.
    Word(String),
    Args(ArgsMacro),
}

/// A command in which only the hyperparameters remain to be filled in.
#[derive(Debug)]
pub(super) struct CommandTemplate(Vec<CommandPart>);

impl CommandTemplate {
    pub(super) fn read(
        cx: &mut ReadContext<'_>,
        root_entries: &[MapEntry],
        program: Option<&str>,
        remarks: &mut ConversionRemarks,
    ) -> Self {
        let (words, span) = match field(root_entries, "command") {
            None if program.is_none() => return Self(Vec::new()),
            None => (vec!["${interpreter}", "${program}", "${args}"], 0..0),
            Some(YamlNode { value: YamlValue::List(items), span }) => {
                let words = items.iter().filter_map(|item| match item.value {
                    // W&B passes each item through Python's `str`.
                    YamlValue::Bool(value) => Some(if value { "True" } else { "False" }),
                    _ => cx.text(item, "an item of `command`"),
                });
                (words.collect(), span.clone())
            }
            Some(node) => {
                cx.report_wrong_type(node, "`command`", "a list");
                cx.help("write each word of the command as one item");
                return Self(Vec::new());
            }
        };

        let mut parts = Vec::new();
        for (index, word) in words.iter().copied().enumerate() {
            if let Some((_, args)) = MACROS.iter().find(|(name, _)| *name == word) {
                parts.push(CommandPart::Args(*args));
                continue;
            }

            let is_before_option = words
                .get(index + 1)
                .is_some_and(|next_word| next_word.contains('=') || next_word.starts_with('-'));
            parts.push(CommandPart::Word(match (word, program) {
                ("${env}", _) if !is_before_option => continue,
                ("${env}", _) => "env".to_owned(),
                ("${interpreter}", _) => "python3".to_owned(),
                ("${program}", Some(program)) => quote_word(program),
                ("${program}", None) => {
                    cx.error(
                        Code::MissingKey,
                        &span,
                        "`command` uses `${program}`, but there is no `program`",
                    );
                    cx.help("add `program: train.py`");
                    continue;
                }
                _ => convert_word(word, remarks),
            }));
        }

        if program.is_some()
            && !words.iter().any(|word| *word == "${program}" || Some(*word) == program)
        {
            remarks.notes.push("`program` is left out, because `command` does not use it".into());
        }
        Self(parts)
    }

    /// Returns the first Python file that the command names.
    pub(super) fn script(&self) -> Option<&str> {
        self.0.iter().find_map(|part| match part {
            CommandPart::Word(word) if word.ends_with(".py") => Some(word.as_str()),
            CommandPart::Word(_) | CommandPart::Args(_) => None,
        })
    }

    fn macros(&self) -> impl Iterator<Item = ArgsMacro> {
        self.0.iter().filter_map(|part| match part {
            CommandPart::Args(args) => Some(*args),
            CommandPart::Word(_) => None,
        })
    }

    /// Returns how the command's macro formats values, such as `True` or `true`.
    pub(super) fn spelling(&self) -> ValueSpelling {
        match self.macros().next() {
            Some(ArgsMacro::Flags | ArgsMacro::NoEquals | ArgsMacro::NoHyphens) => {
                ValueSpelling::Python
            }
            Some(ArgsMacro::NoBooleanFlags) => ValueSpelling::Switches,
            Some(ArgsMacro::Json | ArgsMacro::JsonFile) | None => ValueSpelling::Json,
        }
    }

    /// Returns the pieces of `run:`, and `args:` if that passes exactly what the macro did.
    /// `declarations` has the map of each hyperparameter.
    pub(super) fn render(
        &self,
        tune: &Tune,
        declarations: &[(String, &YamlNode)],
        remarks: &mut ConversionRemarks,
    ) -> (Vec<String>, Option<Args>) {
        let macros: Vec<_> = self.macros().collect();
        if macros.is_empty() && !self.0.is_empty() {
            remarks.action_items.push(
                "the command passes no hyperparameters: add `args: flags`, or read `$RUNYARD_PARAM_NAME`".into(),
            );
        } else if macros.len() > 1 {
            remarks.action_items.push(
                "the command has several `${args…}` macros: check the values in `run`".into(),
            );
        }

        let mut pieces: Vec<String> = Vec::new();
        let mut follows_word = false;
        for (index, part) in self.0.iter().enumerate() {
            match (part, pieces.last_mut()) {
                (CommandPart::Word(word), Some(last_piece)) if follows_word => {
                    *last_piece += &format!(" {word}")
                }
                (CommandPart::Word(word), _) => pieces.push(word.clone()),
                (CommandPart::Args(args), _) => {
                    let is_only_and_last = macros.len() == 1 && index + 1 == self.0.len();
                    let equivalent_args = match args {
                        ArgsMacro::NoEquals => Some(Args::Flags),
                        ArgsMacro::NoHyphens => Some(Args::Hydra),
                        _ => None,
                    };
                    if is_only_and_last
                        && equivalent_args.is_some()
                        && matches!(pieces.as_slice(), [words] if args_obstacle(words).is_none())
                    {
                        return (pieces, equivalent_args);
                    }
                    expand_macro(*args, tune, declarations, &mut pieces, remarks);
                }
            }
            follows_word = matches!(part, CommandPart::Word(_));
        }
        (pieces, None)
    }
}

/// Adds the arguments that a macro stands for to `pieces`.
fn expand_macro(
    args: ArgsMacro,
    tune: &Tune,
    declarations: &[(String, &YamlNode)],
    pieces: &mut Vec<String>,
    remarks: &mut ConversionRemarks,
) {
    if matches!(args, ArgsMacro::Json | ArgsMacro::JsonFile) {
        let fields: Vec<_> = tune
            .parameters
            .iter()
            .map(|parameter| json_field(parameter, declarations, remarks))
            .collect();
        let json = format!("\"{{{}}}\"", fields.join(", "));
        if args == ArgsMacro::Json {
            pieces.push(json);
        } else {
            pieces.insert(0, format!("printf %s {json} > {JSON_FILE} &&"));
            pieces.push(JSON_FILE.to_owned());
        }
        return;
    }

    for parameter in &tune.parameters {
        let name = parameter.written_name();
        let value = format!("\"${}\"", param_variable(&parameter.name));
        if args == ArgsMacro::NoBooleanFlags
            && listed_values(parameter, declarations).iter().any(
                |value| matches!(value, YamlValue::Text(text) if text == "True" || text == "False"),
            )
        {
            remarks.action_items.push(format!(
                "`{name}` has values other than booleans, so it is never passed as a switch: check `run`"
            ));
        }

        pieces.push(match args {
            ArgsMacro::NoBooleanFlags if parameter.is_switch => {
                format!("$(test {value} = false || echo --{name})")
            }
            ArgsMacro::NoEquals => format!("--{name} {value}"),
            ArgsMacro::NoHyphens => format!("{name}={value}"),
            _ => format!("--{name}={value}"),
        });
    }
}

/// Returns the values that a hyperparameter lists.
fn listed_values<'n>(
    parameter: &TuneParameter,
    declarations: &[(String, &'n YamlNode)],
) -> Vec<&'n YamlValue> {
    let node = declarations
        .iter()
        .find(|(name, _)| name == parameter.written_name())
        .map(|(_, node)| *node);
    let Some(YamlNode { value: YamlValue::Map(fields), .. }) = node else { return Vec::new() };
    match field(fields, "values").map(|node| &node.value) {
        Some(YamlValue::List(items)) => items.iter().map(|item| &item.value).collect(),
        _ => field(fields, "value").map(|node| &node.value).into_iter().collect(),
    }
}

/// Returns a field of a JSON object, for use inside a shell's double quotes.
fn json_field(
    parameter: &TuneParameter,
    declarations: &[(String, &YamlNode)],
    remarks: &mut ConversionRemarks,
) -> String {
    let name = parameter.written_name();
    let variable = param_variable(&parameter.name);
    let values = listed_values(parameter, declarations);
    if !values.iter().any(|value| matches!(value, YamlValue::Text(_))) {
        return format!("\\\"{name}\\\": ${variable}");
    }

    if !values
        .iter()
        .all(|value| matches!(value, YamlValue::Text(text) if !text.contains(['"', '\\'])))
    {
        remarks.action_items.push(format!(
            "every value of `{name}` is put into the JSON as a string, without escaping: check `run`"
        ));
    }
    format!("\\\"{name}\\\": \\\"${variable}\\\"")
}

/// Converts an item of the command that is not a known macro. It may contain `${envvar:NAME}`.
fn convert_word(word: &str, remarks: &mut ConversionRemarks) -> String {
    let mut shell_code = String::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once("${envvar:")
        && let Some((name, after)) = after.split_once('}')
        && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
    {
        let before = if before.is_empty() { String::new() } else { quote_word(before) };
        shell_code += &format!("{before}\"${name}\"");
        remarks
            .action_items
            .push(format!("the command reads `${name}`: set it under `env:` or `secrets:`"));
        rest = after;
    }

    if rest.contains("${") {
        remarks
            .action_items
            .push(format!("`{}` has no known macro, so it is passed as written", excerpt(word)));
    }
    if shell_code.is_empty() || !rest.is_empty() {
        shell_code += &quote_word(rest);
    }
    shell_code
}

/// Quotes a word for the shell. `${{` is split, because `run:` rejects it.
fn quote_word(word: &str) -> String {
    let is_plain = word.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./=:,+@%".contains(&b));
    if is_plain && !word.is_empty() {
        word.to_owned()
    } else {
        shell_quote(word).replace("${{", "$''{{")
    }
}
