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
    "requirements.txt",
    "prepare.py",
    "train.py",
    "evaluate.py",
    "serve.py",
    "warmup.jsonl",
];
/// The digits shown by the images in the warm-up request.
pub(super) const DIGITS: [u64; 3] = [4, 2, 7];

#[derive(Deserialize)]
struct WarmUpSample {
    body: serde_json::Value,
}

/// Returns the body of a prediction request, taken from the warm-up file.
pub(super) fn request() -> Result<String> {
    let (_, lines) = FILES
        .iter()
        .find(|(name, _)| *name == "warmup.jsonl")
        .ok_or_else(|| CliError::new(CliErrorKind::Internal, "the example has no warm-up file"))?;
    let warm_up: WarmUpSample = serde_json::from_str(lines.lines().next().unwrap_or_default())
        .context(CliErrorKind::Internal, || {
            "the example's warm-up file is not valid JSON".into()
        })?;
    Ok(warm_up.body.to_string())
}

/// Writes the example to `dir/digits` and returns the path of its pipeline file.
pub(super) fn write(dir: &Path) -> Result<PathBuf> {
    let folder = dir.join("digits");
    fs_err::create_dir_all(&folder)
        .context(CliErrorKind::Failed, || "failed to create the example directory".into())?;
    for (name, text) in FILES {
        fs_err::write(folder.join(name), text)
            .context(CliErrorKind::Failed, || "failed to write the example files".into())?;
    }
    Ok(folder.join("runyard.yaml"))
}

/// What one step of the demo changes in the example.
#[derive(Debug)]
pub(super) struct Change {
    /// The commit's subject.
    pub(super) subject: &'static str,
    /// The new values of parameters, by name.
    pub(super) params: &'static [(&'static str, &'static str)],
}

/// Returns the example's pipeline file `text` with a new default for `param`.
pub(super) fn with_default(text: &str, param: &str, value: &str) -> Result<String> {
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

    #[test]
    fn the_example_parses_and_its_warm_up_is_a_request() {
        let (_, text) = FILES.iter().find(|(name, _)| *name == "runyard.yaml").expect("is there");
        let parsed = runyard_pipeline::parse("runyard.yaml", text)
            .unwrap_or_else(|found| panic!("{found:?}"));
        assert!(parsed.warnings.is_empty(), "{:?}", parsed.warnings);
        let body: serde_json::Value =
            serde_json::from_str(&request().expect("a request")).expect("json");
        let pixels = body["pixels"].as_array().expect("a list");
        assert_eq!(pixels.len(), DIGITS.len());
        assert!(pixels.iter().all(|row| row.as_array().is_some_and(|row| row.len() == 64)));
    }
}
