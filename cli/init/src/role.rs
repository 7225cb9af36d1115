//! What an option of a script is for, by its name.

use crate::options::{OptionType, ScriptOption};

/// The use of an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionRole {
    /// Where data is read.
    Data,
    /// Where something is written.
    Out,
    /// Where a model is read.
    Model,
    Port,
    Host,
    /// A path of another kind (a config file, say), left to its default.
    Path,
    /// A value that a person may want to set.
    Value,
}

/// The role of an option; `writes_model` for the script that makes the model.
pub(super) fn role(option: &ScriptOption, writes_model: bool) -> OptionRole {
    let name = option.name.replace('_', "-");
    let parts: Vec<&str> = name.split('-').collect();
    let has = |words: &[&str]| parts.iter().any(|part| words.contains(part));
    let path_like = has(&["dir", "path", "file", "folder", "csv"]);
    match name.as_str() {
        "port" => return OptionRole::Port,
        "host" | "bind" | "address" => return OptionRole::Host,
        _ => {}
    }
    if option.kind != OptionType::Text {
        return OptionRole::Value;
    }
    if has(OUT) || has(ROWS) {
        return OptionRole::Out;
    }
    if has(&["model", "ckpt", "checkpoint", "weights", "artifact"]) {
        // `--model resnet18` of a training script names an architecture, `--model-dir` a place.
        return match (writes_model, path_like) {
            (true, true) => OptionRole::Out,
            (true, false) => OptionRole::Value,
            (false, _) => OptionRole::Model,
        };
    }
    if has(&["data", "dataset", "datasets", "input", "inputs", "csv", "datadir", "dataroot"]) {
        // `--dataset mnist` names one; a default with a `/` or an ending is a place.
        return OptionRole::Data;
    }
    if path_like { OptionRole::Path } else { OptionRole::Value }
}

/// Whether the name of an option says where something is written.
pub(super) fn is_of_output(name: &str) -> bool {
    name.split(['-', '_']).any(|part| OUT.contains(&part))
}

/// Words in the name of an option that says where something is written.
const OUT: &[&str] = &[
    "out", "output", "outputs", "outdir", "outfile", "save", "export", "dest", "results", "metrics",
];
/// Words in the name of an option or a file for what has a row per example.
const ROWS: &[&str] =
    &["rows", "row", "predictions", "prediction", "preds", "pred", "samples", "examples"];

/// Whether a name, of an option or a file, speaks of a row per example.
pub(super) fn is_of_rows(name: &str) -> bool {
    let name = name.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    name.split(['-', '_', '.']).any(|part| ROWS.contains(&part))
}
