//! Infers where an evaluation script writes its results, from its options and the file names it
//! mentions.

use super::super::command::ScriptCommandLine;
use super::ResultsFormat;
use crate::options::ScriptOption;
use crate::paths::is_relative;
use crate::python::PyValue;
use crate::repository::Script;
use crate::role::{OptionRole, is_per_example_name, role};

/// Where an evaluation writes its results, and in what format.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ResultsLocation {
    /// The value for `results:`. `None` if the script writes to `$RUNYARD_RESULTS` itself, or
    /// writes nothing.
    pub(super) pattern: Option<String>,
    pub(super) rows: ResultsFormat,
    /// A directory to create before the script runs.
    pub(super) make: Option<String>,
}

/// Infers the results location, and adds the necessary output options to `line`.
pub(super) fn handed(script: &Script, line: &mut ScriptCommandLine) -> ResultsLocation {
    let outs: Vec<&ScriptOption> =
        script.options.iter().filter(|option| role(option, false) == OptionRole::Out).collect();
    // Prefer per-example rows to flat metrics: of several output options, choose one that suggests
    // rows.
    let chosen = outs
        .iter()
        .find(|option| is_per_example_name(&option.name))
        .or_else(|| outs.iter().find(|option| default(option).is_some_and(has_rows)))
        .or(outs.first())
        .copied();
    for other in outs.iter().filter(|option| Some(**option) != chosen) {
        // The other outputs keep the script's default unless they are required.
        if other.required {
            line.give(script, other, &guess(other, script));
        }
    }
    if let Some(option) = chosen {
        return by_option(script, option, line);
    }
    if let Some(path) = best(script.writes.iter().filter(|path| has_rows(path))) {
        return ResultsLocation {
            pattern: Some(path.clone()),
            rows: ResultsFormat::Examples,
            make: None,
        };
    }
    if script.has("RUNYARD_RESULTS") {
        return ResultsLocation { pattern: None, rows: ResultsFormat::Examples, make: None };
    }
    if let Some(path) = named(script) {
        return ResultsLocation { pattern: Some(path), rows: ResultsFormat::Examples, make: None };
    }
    match script.writes.iter().find(|path| path.ends_with(".json")) {
        Some(path) => {
            ResultsLocation { pattern: Some(path.clone()), rows: ResultsFormat::Flat, make: None }
        }
        None => ResultsLocation { pattern: None, rows: ResultsFormat::Nothing, make: None },
    }
}

fn by_option(
    script: &Script,
    option: &ScriptOption,
    line: &mut ScriptCommandLine,
) -> ResultsLocation {
    let is_file = |path: &str| path.rsplit('/').next().is_some_and(|name| name.contains('.'));
    let given = default(option).filter(|path| is_relative(path) && *path != ".").map(str::to_owned);
    // A hard-coded file name without a directory is assumed to be joined to the option's directory.
    let inner = named(script).filter(|name| !name.contains('/'));
    let folder_word = ["dir", "folder", "outdir"].iter().any(|word| option.name.contains(word));
    let file = given.as_deref().is_some_and(is_file);
    if let (false, Some(name)) = (file || is_per_example_name(&option.name), &inner) {
        let folder = given.unwrap_or_else(|| "results".into());
        let folder = folder.trim_end_matches('/').to_owned();
        line.give(script, option, &folder);
        let pattern = Some(format!("{folder}/{name}"));
        return ResultsLocation { pattern, rows: ResultsFormat::Examples, make: Some(folder) };
    }
    let value = given.unwrap_or_else(|| match folder_word {
        true => "results".into(),
        false => guess(option, script),
    });
    line.give(script, option, &value);
    let folder = value.rsplit_once('/').map(|(folder, _)| folder.to_owned());
    let (pattern, make) = match is_file(&value) {
        true => (value, folder),
        false => {
            let folder = value.trim_end_matches('/').to_owned();
            (format!("{folder}/*.{}", ending(script)), Some(folder))
        }
    };
    let rows = if has_rows(&pattern) { ResultsFormat::Examples } else { ResultsFormat::Flat };
    ResultsLocation { pattern: Some(pattern), rows, make }
}

/// Picks a file name for an option without a default.
fn guess(option: &ScriptOption, script: &Script) -> String {
    if option.name.contains("metrics") {
        return "metrics.json".into();
    }
    let stem = if option.name.contains("pred") { "predictions" } else { "rows" };
    format!("{stem}.{}", ending(script))
}

/// Guesses the extension of the rows file: `parquet`, `jsonl` or `csv`.
fn ending(script: &Script) -> &'static str {
    if (script.has("to_parquet") || script.has("write_parquet")) && !script.has("to_csv") {
        return "parquet";
    }
    let lines = script.has("jsonl")
        || script.has("jsonlines")
        || script.has("lines=True")
        || script.has("json.dumps") && !script.has("csv");
    if lines { "jsonl" } else { "csv" }
}

fn default(option: &ScriptOption) -> Option<&str> {
    match &option.default {
        Some(PyValue::Text(path)) => Some(path.trim_start_matches("./")),
        _ => None,
    }
}

fn has_rows(path: &str) -> bool {
    [".csv", ".tsv", ".jsonl", ".parquet"].iter().any(|ending| path.ends_with(ending))
}

/// Picks the path whose name suggests per-example rows, or else the first.
fn best<'a>(paths: impl Iterator<Item = &'a String> + Clone) -> Option<&'a String> {
    paths.clone().find(|path| is_per_example_name(path)).or_else(|| paths.clone().next())
}

/// Finds a string literal that looks like a rows file and that the script does not read. This
/// catches files not seen in a write call, for example because the path is computed.
fn named(script: &Script) -> Option<String> {
    let paths = script.literals.iter().map(|text| text.trim_start_matches("./"));
    let mut found = paths.filter(|path| {
        has_rows(path)
            && is_per_example_name(path)
            && is_relative(path)
            && !script.reads.iter().any(|read| read.trim_start_matches("./") == *path)
    });
    found.next().map(str::to_owned)
}
