//! Extracts output and data paths from the YAML configuration files that a script reads.

use std::path::Path;

use super::files::{RepositoryFiles, folder_of, join_path};
use super::script::{Script, read_text};
use crate::paths::is_plain_relative;
use crate::python::{PyValue, calls};

/// The paths found in configuration files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ConfiguredPaths {
    /// Paths that a model or other output is written to.
    pub(super) written: Vec<String>,
    /// All paths, including `written`.
    pub(super) paths: Vec<String>,
}

/// Words in keys that name an output path.
const OUTPUT_WORDS: &[&str] = &[
    "out",
    "output",
    "outputs",
    "outdir",
    "save",
    "export",
    "checkpoint",
    "checkpoints",
    "ckpt",
    "artifacts",
];
/// Words in keys that name a model. The value may be a model name rather than a path.
const MODEL_WORDS: &[&str] = &["model", "weights"];
/// Words in keys that are about something other than the model, such as logs.
const NON_MODEL_WORDS: &[&str] = &[
    "log", "logs", "logging", "metrics", "report", "reports", "results", "figures", "name",
    "every", "data",
];
/// File extensions of model files.
pub(crate) const MODEL_EXTENSIONS: &[&str] = &[
    "pt",
    "pth",
    "ckpt",
    "pkl",
    "pickle",
    "joblib",
    "h5",
    "hdf5",
    "keras",
    "onnx",
    "safetensors",
    "bin",
    "model",
    "cbm",
];

/// Reads a script's configuration: the YAML files named in its source, defaults or arguments, and
/// Hydra's main file.
pub(super) fn read_paths(
    root: &Path,
    files: &RepositoryFiles,
    script: &Script,
    script_source: &str,
    arguments: &[String],
) -> ConfiguredPaths {
    let defaults = script.options.iter().filter_map(|option| match &option.default {
        Some(PyValue::Text(path)) => Some(path.as_str()),
        _ => None,
    });
    let mentioned_paths = script
        .literals
        .iter()
        .map(String::as_str)
        .chain(defaults)
        .chain(arguments.iter().map(String::as_str));
    let mut paths: Vec<String> = mentioned_paths
        .map(|path| path.trim_start_matches("./"))
        .filter(|path| (path.ends_with(".yaml") || path.ends_with(".yml")) && files.has(path))
        .map(str::to_owned)
        .collect();
    paths.extend(hydra_config_file(files, &script.path, script_source));
    paths.sort();
    paths.dedup();

    let mut configured = ConfiguredPaths::default();
    for text in paths.iter().filter_map(|path| read_text(root, path)) {
        collect_paths(&text, files, &mut configured);
    }
    configured
}

/// Returns the main config file of `@hydra.main(config_path="conf", config_name="config")`.
fn hydra_config_file(files: &RepositoryFiles, script: &str, text: &str) -> Option<String> {
    let calls = calls(text);
    let main = calls.iter().find(|call| call.name == "hydra.main")?;
    let text_keyword = |name: &str| match main.keyword(name) {
        Some(PyValue::Text(text)) => Some(text.as_str()),
        _ => None,
    };

    let mut folder = folder_of(script).to_owned();
    for part in text_keyword("config_path").unwrap_or(".").split('/') {
        folder = match part {
            "" | "." => folder,
            ".." => folder_of(&folder).to_owned(),
            part => join_path(&folder, part),
        };
    }

    let path = join_path(&folder, text_keyword("config_name")?.trim_end_matches(".yaml"));
    Some(format!("{path}.yaml")).filter(|path| files.has(path))
}

/// Collects the values that look like paths, line by line. Includes and interpolations are not
/// resolved.
fn collect_paths(text: &str, files: &RepositoryFiles, configured: &mut ConfiguredPaths) {
    for line in text.lines() {
        let Some((key, value)) = line.split_once(':') else { continue };
        let value = value.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\'']);
        let value = value.trim_start_matches("./").trim_end_matches('/');
        let is_keyword =
            ["null", "none", "true", "false", "."].contains(&&*value.to_ascii_lowercase());
        if !is_plain_relative(value) || is_keyword || value.parse::<f64>().is_ok() {
            continue;
        }

        let key = key.trim().trim_start_matches("- ").to_ascii_lowercase();
        let key_has = |words: &[&str]| key.split(['_', '-', '.']).any(|part| words.contains(&part));
        let is_path_key = key_has(&["dir", "path", "folder", "file"]);
        let is_model = value
            .rsplit_once('.')
            .is_some_and(|(_, extension)| MODEL_EXTENSIONS.contains(&extension));
        if !is_path_key && !is_model && !value.contains('/') {
            continue;
        }

        configured.paths.push(value.to_owned());
        let is_output = key_has(OUTPUT_WORDS) || key_has(MODEL_WORDS) && (is_path_key || is_model);
        if is_output && !key_has(NON_MODEL_WORDS) && !files.has(value) && !files.has_folder(value) {
            configured.written.push(value.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_extracted_from_config_values() {
        let text = "model: google/flan-t5\nname: x\ndata:\n  path: data/raw.csv\ntrain:\n  output_dir: 'outputs/run'  # all\n  \
                    save_every: 10\nlog_dir: logs\nmodel_path: models/net.pt\nbase_dir: ${root}/x\npretrained_model: base/a.pt\n";
        let mut found = ConfiguredPaths::default();
        collect_paths(text, &RepositoryFiles::from_paths(["base/a.pt"]), &mut found);
        assert_eq!(found.written, ["outputs/run", "models/net.pt"]);
        assert!(found.paths.contains(&"data/raw.csv".to_owned()), "{found:?}");
    }

    #[test]
    fn hydra_config_is_resolved_relative_to_script() {
        let text = "@hydra.main(version_base=None, config_path='../conf', config_name='config')\ndef main(cfg): ...\n";
        let files = RepositoryFiles::from_paths(["conf/config.yaml", "src/train.py"]);
        assert_eq!(
            hydra_config_file(&files, "src/train.py", text).as_deref(),
            Some("conf/config.yaml")
        );
    }
}
