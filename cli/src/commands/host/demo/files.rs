//! The example project, embedded in the binary so that the demo needs no source checkout.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use serde::Deserialize;

use super::prerequisites::answers;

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

/// Writes the example to `dir/digits` and returns the path of its pipeline file. If git is
/// installed, commits the files so that the lineage shows a commit.
pub(super) async fn write(dir: &Path) -> Result<PathBuf> {
    let folder = dir.join("digits");
    fs_err::create_dir_all(&folder)
        .context(CliErrorKind::Failed, || "failed to create the example directory".into())?;
    for (name, text) in FILES {
        fs_err::write(folder.join(name), text)
            .context(CliErrorKind::Failed, || "failed to write the example files".into())?;
    }
    if answers("git", &["--version"]).await {
        for step in [
            &["init", "-q", "-b", "main"][..],
            &["add", "."],
            &["commit", "-q", "-m", "Add digits classifier"],
        ] {
            git(&folder, step).await;
        }
    }
    Ok(folder.join("runyard.yaml"))
}

/// Runs a git command. Failures are only logged, because the demo works without git.
async fn git(folder: &Path, step: &[&str]) {
    let mut command = tokio::process::Command::new("git");
    // Ignore the user's git configuration, such as signing, hooks and templates.
    command
        .current_dir(folder)
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .env("GIT_CONFIG_NOSYSTEM", "1")
        .args(["-c", "user.name=Runyard demo", "-c", "user.email=demo@localhost"])
        .args(step)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    if !command.status().await.is_ok_and(|status| status.success()) {
        tracing::info!(?step, "git command failed");
    }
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
