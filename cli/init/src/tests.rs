//! Tests that generate pipelines for sample repositories.

mod commands;
mod dvc_import;
mod slurm;
mod triggers;
mod wandb;

use std::path::Path;
use std::process::{Command, Stdio};

use super::*;

pub(crate) fn repository_with(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("tempdir");
    for (name, text) in files {
        let path = dir.path().join(name);
        fs_err::create_dir_all(path.parent().expect("has a parent")).expect("mkdir");
        fs_err::write(path, text).expect("write");
    }
    dir
}

pub(crate) fn git_init(dir: &Path) {
    let quiet = |arguments: &[&str]| {
        let status = Command::new("git")
            .arg("-C")
            .arg(dir)
            .args(arguments)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        status.is_ok_and(|status| status.success())
    };
    assert!(quiet(&["init", "-q", "-b", "main"]), "these tests need git");
}

/// Imports the DVC pipeline of `dir` and asserts that it parses without warnings.
/// The notes and gaps are appended to its text.
pub(crate) fn written(dir: &Path) -> GeneratedPipeline {
    checked(generate_from_dvc(dir, "wine").expect("dvc.yaml has stages"))
}

/// Like [`written`], for a pipeline that is already generated.
pub(crate) fn checked(mut composed: GeneratedPipeline) -> GeneratedPipeline {
    match runyard_pipeline::parse("runyard.yaml", &composed.text) {
        Ok(parsed) => {
            let mut warnings: Vec<String> =
                parsed.warnings.iter().map(|warning| warning.render(&composed.text)).collect();
            // A launcher in the user's own command stays, although `launch:` could replace it.
            warnings.retain(|warning| !warning.contains("can start these processes itself"));
            assert!(warnings.is_empty(), "{}\n{}", composed.text, warnings.join("\n"));
        }
        Err(found) => {
            let shown: Vec<String> = found.iter().map(|d| d.render(&composed.text)).collect();
            panic!("{}\n{}", composed.text, shown.join("\n"));
        }
    }
    assert_eq!(composed.text.matches("# TODO:").count(), composed.gaps.len(), "{}", composed.text);
    composed.text.push_str(&format!("\n--- notes\n{}\n--- gaps\n", composed.notes.join("\n")));
    for gap in &composed.gaps {
        composed.text.push_str(&format!(
            "{}: {}\n",
            gap.stage.as_deref().unwrap_or("-"),
            gap.message
        ));
    }
    composed
}

/// Imports the DVC pipeline of a repository with these files. Returns it parsed and as text.
pub(crate) fn pipeline(files: &[(&str, &str)]) -> (runyard_pipeline::Pipeline, String) {
    let dir = repository_with(files);
    git_init(dir.path());
    let text = written(dir.path()).text;
    let file = text.split("\n--- notes").next().unwrap_or_default();
    let parsed = runyard_pipeline::parse("runyard.yaml", file).expect("`written` parsed it");
    (parsed.pipeline, text)
}

/// Returns the commands of the named stages, and the generated text.
pub(crate) fn commands(files: &[(&str, &str)], stages: &[&str]) -> (Vec<String>, String) {
    let (pipeline, text) = pipeline(files);
    let command = |name: &&str| {
        let stage = pipeline.stage(name).unwrap_or_else(|| panic!("no stage {name} in\n{text}"));
        stage.command().unwrap_or_default().to_owned()
    };
    (stages.iter().map(command).collect(), text)
}
