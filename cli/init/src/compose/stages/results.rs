//! Infers where an evaluation script writes its results, from its options and the file names it
//! mentions.

use super::super::command::ScriptCommandLine;
use super::ResultsFormat;
use crate::options::ScriptOption;
use crate::paths::is_plain_relative;
use crate::python::PyValue;
use crate::repository::Script;
use crate::role::{OptionRole, WRITES_NO_MODEL, is_per_example_name, role};

/// Where an evaluation writes its results, and in what format.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ResultsLocation {
    /// The value for `results:`. `None` if the script writes to `$RUNYARD_RESULTS` itself, or
    /// writes nothing.
    pub(super) pattern: Option<String>,
    pub(super) format: ResultsFormat,
    /// A directory to create before the script runs.
    pub(super) folder_to_create: Option<String>,
}

/// Infers the results location, and adds the necessary output options to `command_line`.
pub(super) fn infer_location(
    script: &Script,
    command_line: &mut ScriptCommandLine,
) -> ResultsLocation {
    let output_options: Vec<&ScriptOption> = script
        .options
        .iter()
        .filter(|option| role(option, WRITES_NO_MODEL) == OptionRole::Output)
        .collect();
    // Prefer per-example rows to flat metrics: of several output options, choose one that suggests
    // rows.
    let results_option = output_options
        .iter()
        .find(|option| is_per_example_name(&option.name))
        .or_else(|| {
            output_options.iter().find(|option| default_path(option).is_some_and(is_rows_file))
        })
        .or(output_options.first())
        .copied();
    for other_output in output_options.iter().filter(|option| Some(**option) != results_option) {
        // The other outputs keep the script's default unless they are required.
        if other_output.required {
            command_line.pass_option(script, other_output, &guess_file_name(other_output, script));
        }
    }

    if let Some(option) = results_option {
        return location_from_option(script, option, command_line);
    }
    if let Some(path) = likeliest_rows_file(script.writes.iter().filter(|path| is_rows_file(path)))
    {
        return ResultsLocation {
            pattern: Some(path.clone()),
            format: ResultsFormat::PerExample,
            folder_to_create: None,
        };
    }
    if script.source_contains("RUNYARD_RESULTS") {
        return ResultsLocation {
            pattern: None,
            format: ResultsFormat::PerExample,
            folder_to_create: None,
        };
    }
    if let Some(path) = mentioned_rows_file(script) {
        return ResultsLocation {
            pattern: Some(path),
            format: ResultsFormat::PerExample,
            folder_to_create: None,
        };
    }
    match script.writes.iter().find(|path| path.ends_with(".json")) {
        Some(path) => ResultsLocation {
            pattern: Some(path.clone()),
            format: ResultsFormat::Flat,
            folder_to_create: None,
        },
        None => ResultsLocation {
            pattern: None,
            format: ResultsFormat::Nothing,
            folder_to_create: None,
        },
    }
}

fn location_from_option(
    script: &Script,
    option: &ScriptOption,
    command_line: &mut ScriptCommandLine,
) -> ResultsLocation {
    let is_file = |path: &str| path.rsplit('/').next().is_some_and(|name| name.contains('.'));
    let usable_default = default_path(option)
        .filter(|path| is_plain_relative(path) && *path != ".")
        .map(str::to_owned);
    // A hard-coded file name without a directory is assumed to be joined to the option's directory.
    let rows_file_name = mentioned_rows_file(script).filter(|name| !name.contains('/'));
    let takes_folder = ["dir", "folder", "outdir"].iter().any(|word| option.name.contains(word));
    let default_is_file = usable_default.as_deref().is_some_and(is_file);

    if !default_is_file
        && !is_per_example_name(&option.name)
        && let Some(name) = &rows_file_name
    {
        let folder = usable_default.unwrap_or_else(|| "results".into());
        let folder = folder.trim_end_matches('/').to_owned();
        command_line.pass_option(script, option, &folder);
        let pattern = Some(format!("{folder}/{name}"));
        return ResultsLocation {
            pattern,
            format: ResultsFormat::PerExample,
            folder_to_create: Some(folder),
        };
    }

    let value = usable_default.unwrap_or_else(|| {
        if takes_folder { "results".into() } else { guess_file_name(option, script) }
    });
    command_line.pass_option(script, option, &value);

    let folder = value.rsplit_once('/').map(|(folder, _)| folder.to_owned());
    let (pattern, folder_to_create) = if is_file(&value) {
        (value, folder)
    } else {
        let folder = value.trim_end_matches('/').to_owned();
        (format!("{folder}/*.{}", rows_extension(script)), Some(folder))
    };
    let format =
        if is_rows_file(&pattern) { ResultsFormat::PerExample } else { ResultsFormat::Flat };
    ResultsLocation { pattern: Some(pattern), format, folder_to_create }
}

/// Picks a file name for an option without a default.
fn guess_file_name(option: &ScriptOption, script: &Script) -> String {
    if option.name.contains("metrics") {
        return "metrics.json".into();
    }
    let stem = if option.name.contains("pred") { "predictions" } else { "rows" };
    format!("{stem}.{}", rows_extension(script))
}

/// Guesses the extension of the rows file: `parquet`, `jsonl` or `csv`.
fn rows_extension(script: &Script) -> &'static str {
    if (script.source_contains("to_parquet") || script.source_contains("write_parquet"))
        && !script.source_contains("to_csv")
    {
        return "parquet";
    }

    let writes_json_lines = script.source_contains("jsonl")
        || script.source_contains("jsonlines")
        || script.source_contains("lines=True")
        || script.source_contains("json.dumps") && !script.source_contains("csv");
    if writes_json_lines { "jsonl" } else { "csv" }
}

fn default_path(option: &ScriptOption) -> Option<&str> {
    match &option.default {
        Some(PyValue::Text(path)) => Some(path.trim_start_matches("./")),
        _ => None,
    }
}

fn is_rows_file(path: &str) -> bool {
    [".csv", ".tsv", ".jsonl", ".parquet"].iter().any(|extension| path.ends_with(extension))
}

/// Picks the path whose name suggests per-example rows, or else the first.
fn likeliest_rows_file<'a>(paths: impl Iterator<Item = &'a String> + Clone) -> Option<&'a String> {
    paths.clone().find(|path| is_per_example_name(path)).or_else(|| paths.clone().next())
}

/// Finds a string literal that looks like a rows file and that the script does not read. This
/// catches files not seen in a write call, for example because the path is computed.
fn mentioned_rows_file(script: &Script) -> Option<String> {
    let paths = script.literals.iter().map(|text| text.trim_start_matches("./"));
    let mut candidates = paths.filter(|path| {
        is_rows_file(path)
            && is_per_example_name(path)
            && is_plain_relative(path)
            && !script.reads.iter().any(|read| read.trim_start_matches("./") == *path)
    });
    candidates.next().map(str::to_owned)
}
