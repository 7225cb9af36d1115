//! The example project, embedded in the binary so that the demo needs no source checkout.

use std::path::{Path, PathBuf};

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use serde::Deserialize;

macro_rules! example {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../../examples/digits/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = example![
    "runyard.yaml",
    "sweep.yaml",
    "requirements.txt",
    "prepare.py",
    "train.py",
    "trial.py",
    "evaluate.py",
    "serve.py",
    "warmup.jsonl",
];
/// The digits shown by the images in the warm-up request.
pub(super) const EXPECTED_DIGITS: [u64; 3] = [4, 2, 7];

#[derive(Deserialize)]
struct WarmUpSample {
    body: serde_json::Value,
}

/// Returns the text of one of the example's files.
pub(super) fn text(name: &str) -> Result<&'static str> {
    let file = FILES.iter().find(|(file_name, _)| *file_name == name);
    file.map(|(_, text)| *text).ok_or_else(|| {
        CliError::new(CliErrorKind::Internal, format!("the example has no file `{name}`"))
    })
}

/// Returns the body of a prediction request, taken from the warm-up file.
pub(super) fn prediction_request() -> Result<String> {
    let lines = text("warmup.jsonl")?;
    let warm_up: WarmUpSample = serde_json::from_str(lines.lines().next().unwrap_or_default())
        .context(CliErrorKind::Internal, || {
            "the example's warm-up file is not valid JSON".into()
        })?;
    Ok(warm_up.body.to_string())
}

/// Writes the example to `dir/digits` and returns the path of its pipeline file.
pub(super) fn write_example(dir: &Path) -> Result<PathBuf> {
    let folder = dir.join("digits");
    fs_err::create_dir_all(&folder)
        .context(CliErrorKind::Failed, || "failed to create the example directory".into())?;
    for (name, text) in FILES {
        fs_err::write(folder.join(name), text)
            .context(CliErrorKind::Failed, || "failed to write the example files".into())?;
    }

    let pipeline = folder.join("runyard.yaml");
    write_readme(&pipeline, "# Digits\n")?;
    Ok(pipeline)
}

/// Writes the README next to the example's pipeline file. No stage reads it.
pub(super) fn write_readme(pipeline: &Path, text: &str) -> Result<()> {
    fs_err::write(pipeline.with_file_name("README.md"), text)
        .context(CliErrorKind::Failed, || "failed to write the example's README".into())
}

/// What one step of the demo changes in the example.
#[derive(Debug)]
pub(super) struct Change {
    /// The commit's subject.
    pub(super) subject: &'static str,
    /// Whether the `train` stage is a sweep.
    pub(super) is_sweep: bool,
    /// The parameters that differ from their original defaults, by name.
    pub(super) params: &'static [(&'static str, &'static str)],
}

impl Change {
    /// Returns the name of the pipeline file that the step starts from.
    pub(super) fn pipeline_file_name(&self) -> &'static str {
        if self.is_sweep { "sweep.yaml" } else { "runyard.yaml" }
    }
}

/// Returns the example's pipeline file `text` with a new default for `param`.
pub(super) fn with_param_default(text: &str, param: &str, value: &str) -> Result<String> {
    let edited = || {
        let (before, rest) = text.split_once(&format!("\n  {param}:\n"))?;
        let (between, rest) = rest.split_once("default: ")?;
        let (_, after) = rest.split_once('\n')?;
        Some(format!("{before}\n  {param}:\n{between}default: {value}\n{after}"))
    };
    edited().ok_or_else(|| {
        CliError::new(CliErrorKind::Internal, format!("the example has no default for `{param}`"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipeline(name: &str) -> runyard_pipeline::Pipeline {
        let parsed = runyard_pipeline::parse(name, text(name).expect("is there"))
            .unwrap_or_else(|found| panic!("{found:?}"));
        assert!(parsed.warnings.is_empty(), "{:?}", parsed.warnings);
        parsed.pipeline
    }

    /// Otherwise the demo's second step would miss the cache, or deploy something else.
    #[test]
    fn sweep_pipeline_differs_from_the_first_only_in_training() {
        let [plain, sweep] = ["runyard.yaml", "sweep.yaml"].map(pipeline);
        assert!(sweep.stage("train").is_some_and(|train| train.tune.is_some()));
        for pipeline in [&plain, &sweep] {
            assert!(pipeline.stage("eval").is_some_and(|eval| eval.server.is_some()));
        }
        for stage in ["prepare", "gate", "serve"] {
            assert_eq!(plain.stage(stage), sweep.stage(stage));
        }
    }

    #[test]
    fn the_examples_warm_up_is_a_request() {
        let body: serde_json::Value =
            serde_json::from_str(&prediction_request().expect("a request")).expect("json");
        let pixels = body["pixels"].as_array().expect("a list");
        assert_eq!(pixels.len(), EXPECTED_DIGITS.len());
        assert!(pixels.iter().all(|row| row.as_array().is_some_and(|row| row.len() == 64)));
    }
}
