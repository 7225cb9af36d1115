//! Makes parameters of a command's options, and finds the one that names the output.

use runyard_pipeline::variable_suffix;
use runyard_text::shell_quote_if_needed;
use runyard_types::Name;

use super::{Job, Program};
use crate::options::{OptionType, ScriptOption};
use crate::paths::{is_plain_relative, normalize};
use crate::python::PyValue;
use crate::role::is_output_path_name;
use crate::shell::{Edits, Word};

/// A command with more options than this gets one line for each.
const ONE_LINE_OPTIONS_MAX: usize = 3;

/// An option with a value: `--name value`, `--name=value` or `name=value`.
pub(super) struct NamedValue<'a> {
    /// The name as written, with any dashes.
    pub(super) flag: &'a str,
    pub(super) value: &'a str,
    /// The word that holds the value.
    pub(super) word: &'a Word,
}

impl<'a> NamedValue<'a> {
    /// Interprets `words[index]` as the word that holds a value.
    pub(super) fn at(words: &'a [Word], index: usize) -> Option<Self> {
        let word = &words[index];
        let is_key = |c: char| c.is_ascii_alphanumeric() || "_-./+@".contains(c);
        if let Some((flag, value)) = word.text.split_once('=')
            && !flag.is_empty()
            && flag.chars().all(is_key)
        {
            return Some(Self { flag, value, word });
        }

        let flag = words[..index].last()?.text.as_str();
        let takes_value = is_flag(flag) && flag.chars().all(is_key) && !is_flag(&word.text);
        (takes_value && word.text != "--").then_some(Self { flag, value: &word.text, word })
    }

    /// Returns the word with the environment variable `variable` in place of its value.
    pub(super) fn with_variable(&self, variable: &str) -> String {
        match &self.word.text[..self.word.text.len() - self.value.len()] {
            "" => format!("\"${variable}\""),
            prefix => format!("{}\"${variable}\"", shell_quote_if_needed(prefix)),
        }
    }

    fn is_own_word(&self) -> bool {
        self.value.len() == self.word.text.len()
    }
}

/// Returns whether a word is an option's name, and not a value such as `-1`.
fn is_flag(word: &str) -> bool {
    word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic)
}

/// Replaces the values of the program's options by parameters.
pub(super) fn make_parameters(
    source: &str,
    program: &Program<'_>,
    edits: &mut Edits,
    job: &mut Job,
) {
    let words = program.arguments;
    if program.name == "papermill" {
        let notebooks =
            words.iter().filter(|word| word.is_literal && word.text.ends_with(".ipynb"));
        job.notebook_output = notebooks.map(|word| word.text.clone()).nth(1);
    }

    let is_operator = |word: &&Word| matches!(word.text.as_str(), "&&" | "||" | "|" | ">");
    if let Some(operator) = words.iter().find(is_operator) {
        job.todos.push(format!(
            "the program gets `{}` as an argument: if it is meant for the shell, remove its quotes",
            operator.text
        ));
    }

    let mut first_words = Vec::new();
    for (index, word) in words.iter().enumerate().filter(|(_, word)| word.is_literal) {
        let named = match &words[..index] {
            [.., option, name] if program.name == "papermill" && option.text == "-p" => {
                Some(NamedValue { flag: &name.text, value: &word.text, word })
            }
            _ if program.name == "papermill" => None,
            _ => NamedValue::at(words, index),
        };
        let value = named.as_ref().map_or(word.text.as_str(), |named| named.value);
        // Of an option that is repeated, the last value counts.
        let named = named.filter(|named| !has_option(&words[index + 1..], named.flag));
        let Some(named) = named.filter(|named| program.name != "make" || !is_flag(named.flag))
        else {
            job.values.push(value.to_owned());
            continue;
        };

        // The path of an output is also in `outputs:`, so a parameter could not change it.
        let name = named.flag.trim_start_matches(['-', '+']);
        if is_output_path_name(name) {
            set_model_output(job, name, value);
            continue;
        }
        job.values.push(value.to_owned());

        let declared = job.script.options.iter().find(|option| option.flag == named.flag).cloned();
        let starts_list = words
            .get(index + 1)
            .is_some_and(|next| !is_flag(&next.text) && !next.text.contains('='));
        let is_single_value = declared.as_ref().map_or(!starts_list, |option| !option.is_switch);
        if named.is_own_word() && !is_single_value {
            continue;
        }
        if let Some(variable) = add_parameter(job, name, Some(value), declared.as_ref()) {
            edits.replace(word.span.clone(), named.with_variable(&variable));
            first_words.push(index - usize::from(named.is_own_word()));
        }
    }

    if first_words.len() > ONE_LINE_OPTIONS_MAX {
        for word in first_words.iter().map(|index| &words[*index]) {
            let before = source[..word.span.start].trim_end_matches([' ', '\t']);
            if !before.ends_with('\n') && !before.ends_with(" -p") {
                edits.replace(word.span.start..word.span.start, "\\\n  ");
            }
        }
    }

    // Without the option on the command line, the script's own default applies. But an unknown flag,
    // such as `-o`, may be another name of that option.
    let mut flags =
        words.iter().filter_map(|word| word.text.split('=').next()).filter(|it| is_flag(it));
    if flags.any(|flag| job.script.options.iter().all(|option| option.flag != flag)) {
        return;
    }
    let is_given = |option: &ScriptOption| has_option(words, &option.flag);
    let default = job.script.options.iter().find_map(|option| match &option.default {
        Some(PyValue::Text(path)) if is_output_path_name(&option.name) && !is_given(option) => {
            Some((option.name.clone(), path.clone()))
        }
        _ => None,
    });
    if let Some((name, path)) = default {
        set_model_output(job, &name, &path);
    }
}

fn has_option(words: &[Word], flag: &str) -> bool {
    words.iter().any(|word| word.text.split('=').next() == Some(flag))
}

/// Records the first output path that a stage can keep.
fn set_model_output(job: &mut Job, name: &str, path: &str) {
    if !is_plain_relative(path) {
        job.values.push(path.to_owned());
    } else if job.model_output.is_none() && !job.changes_directory {
        job.model_output = Some((name.to_owned(), normalize(path)));
    }
}

/// Declares a parameter whose default reaches the program as exactly the text `value`. Returns its
/// environment variable, or `None` if the name is unusable or taken.
pub(super) fn add_parameter(
    job: &mut Job,
    name: &str,
    value: Option<&str>,
    declared: Option<&ScriptOption>,
) -> Option<String> {
    let name = name.to_ascii_lowercase().replace(['/', '@'], ".");
    let suffix = variable_suffix(&name);
    let is_taken = job.params.iter().any(|param| variable_suffix(&param.name) == suffix);
    if is_taken || Name::new(&name).is_err() {
        return None;
    }

    // `007` and `3e-4` would be printed differently as numbers, so they stay text.
    let text = value.unwrap_or_default();
    let allows = |kind| declared.is_none_or(|option| option.kind == kind);
    let (kind, default) = match (text.parse::<i64>(), text.parse::<f64>()) {
        (Ok(number), _) if number.to_string() == text && allows(OptionType::Int) => {
            (OptionType::Int, PyValue::Int(number))
        }
        (_, Ok(number))
            if number.is_finite() && format!("{number:?}") == text && allows(OptionType::Float) =>
        {
            (OptionType::Float, PyValue::Float(number))
        }
        _ => (OptionType::Text, PyValue::Text(text.to_owned())),
    };

    job.params.push(ScriptOption {
        default: value.map(|_| default),
        required: value.is_none(),
        help: declared.map(|option| option.help.clone()).unwrap_or_default(),
        ..ScriptOption::named(&name, kind)
    });
    Some(format!("RUNYARD_PARAM_{suffix}"))
}
