//! Classifies a script's options by their names.

use crate::options::{OptionType, ScriptOption};

/// What an option is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionRole {
    /// A path to read data from.
    Data,
    /// A path to write to.
    Output,
    /// A path to read a model from.
    Model,
    Port,
    Host,
    /// Any other path, such as a config file. It keeps its default.
    OtherPath,
    /// A value that the user may want to set.
    Value,
}

/// The values of the `writes_model` argument of [`role`].
pub(super) const WRITES_MODEL: bool = true;
pub(super) const WRITES_NO_MODEL: bool = false;

/// Classifies an option. `writes_model` is true for the script that produces the model.
pub(super) fn role(option: &ScriptOption, writes_model: bool) -> OptionRole {
    let name = option.name.replace('_', "-");
    let parts: Vec<&str> = name.split('-').collect();
    let name_has = |words: &[&str]| parts.iter().any(|part| words.contains(part));
    let is_path_like = name_has(&["dir", "path", "file", "folder", "csv"]);

    match name.as_str() {
        "port" => return OptionRole::Port,
        "host" | "bind" | "address" => return OptionRole::Host,
        _ => {}
    }
    if option.kind != OptionType::Text {
        return OptionRole::Value;
    }

    if name_has(OUTPUT_WORDS) || name_has(PER_EXAMPLE_WORDS) {
        return OptionRole::Output;
    }
    if name_has(&["model", "ckpt", "checkpoint", "weights", "artifact"]) {
        // For a training script, `--model resnet18` names an architecture, but `--model-dir` is an
        // output path.
        return match (writes_model, is_path_like) {
            (true, true) => OptionRole::Output,
            (true, false) => OptionRole::Value,
            (false, _) => OptionRole::Model,
        };
    }
    if name_has(&["data", "dataset", "datasets", "input", "inputs", "csv", "datadir", "dataroot"]) {
        // `--dataset mnist` names a data set; a default with a `/` or an extension is a path.
        return OptionRole::Data;
    }
    if is_path_like { OptionRole::OtherPath } else { OptionRole::Value }
}

/// Returns whether an option's name or help says that its value is a path.
pub(super) fn is_path_option(option: &ScriptOption) -> bool {
    let text = format!("{} {}", option.name, option.help).to_ascii_lowercase();
    text.split(|c: char| !c.is_ascii_alphabetic()).any(|word| {
        matches!(word, "path" | "dir" | "directory" | "folder" | "datadir" | "dataroot")
    })
}

/// Returns whether an option's name says that it is where a training writes: `output_dir`, but not
/// `save_strategy`.
pub(super) fn is_output_path_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut parts = name.rsplit(['-', '_', '.']);
    let (last, before) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    match last {
        "out" | "output" => matches!(before, "" | "model"),
        "outdir" | "outfile" | "savedir" | "workdir" => true,
        "dir" if matches!(before, "work" | "run") => true,
        "dir" | "path" | "folder" | "file" => {
            matches!(before, "out" | "output" | "outputs" | "save" | "export" | "results")
                || name.starts_with("output") && before == "model"
        }
        _ => false,
    }
}

/// Returns whether an option of any program, such as `-o` or `--logdir`, seems to name what it writes.
pub(super) fn is_output_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let name = name.replace("held-out", "heldout").replace("hold-out", "holdout");
    let is_output_word =
        |part| OUTPUT_WORDS.contains(&part) || matches!(part, "o" | "log" | "logdir");
    is_output_path_name(&name) || name.split(['-', '.']).any(is_output_word)
}

/// Words in the names of output options.
const OUTPUT_WORDS: &[&str] = &[
    "out", "output", "outputs", "outdir", "outfile", "save", "export", "dest", "results", "metrics",
];
/// Words in option and file names that suggest one row per example.
const PER_EXAMPLE_WORDS: &[&str] =
    &["rows", "row", "predictions", "prediction", "preds", "pred", "samples", "examples"];

/// Returns whether an option or file name suggests one row per example.
pub(super) fn is_per_example_name(name: &str) -> bool {
    let name = name.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    name.split(['-', '_', '.']).any(|part| PER_EXAMPLE_WORDS.contains(&part))
}
