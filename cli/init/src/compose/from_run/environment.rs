//! Turns the environment that a run had into a file from which any node can build it.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::super::yaml;
use super::paths::summarize;
use crate::job::Job;
use crate::observed::{ObservedPython, ObservedRun};

const REQUIREMENTS_FILE: &str = "runyard-requirements.txt";
const CONDA_FILE: &str = "runyard-environment.yml";
/// The packages whose builds, such as `2.5.1+cpu`, are on PyTorch's index of the same name.
const PYTORCH_PACKAGES: [&str; 6] =
    ["torch", "torchvision", "torchaudio", "torchtext", "torchao", "torchcodec"];

/// The name and the text of a list of packages.
pub(super) type EnvironmentFile = (&'static str, String);

/// Sets the stage's `python:` to the run's environment, and returns that file's name and text.
pub(super) fn declare(
    run: &ObservedRun,
    stage: &mut Map<String, Value>,
    job: &mut Job,
) -> Option<EnvironmentFile> {
    let Some(python) = &run.submission.python else {
        if !stage.contains_key("python")
            && !stage.contains_key("image")
            && !job.run.contains("uv run ")
        {
            job.todos.push(
                "the run used its node's own packages, which are not in the cache key: list them in \
                 requirements.txt and add `defaults: { python: requirements.txt }` above `stages:`"
                    .into(),
            );
        }
        return None;
    };
    for path in &python.live_paths {
        job.todos.push(format!(
            "the run could import `{path}`, and the stage cannot: if it needs that code, add it to \
             the packages as `NAME @ git+URL`"
        ));
    }

    let lines = requirement_lines(python, job);
    let mut text = format!(
        "# The packages that {} had, without pip and runyard.\n",
        yaml::comment_text(&run.name)
    );
    if python.conda_packages.is_empty() {
        text.extend(lines.iter().map(|line| format!("{line}\n")));
        let key = json!({ "requirements": REQUIREMENTS_FILE, "version": python.version });
        stage.insert("python".into(), key);
        return Some((REQUIREMENTS_FILE, text));
    }

    text += &format!("channels: {}\ndependencies:\n", yaml::list(&python.conda_channels));
    text.extend(python.conda_packages.iter().map(|it| format!("  - {}\n", yaml::string(it))));
    if !lines.is_empty() {
        text += "  - pip:\n";
        text.extend(lines.iter().map(|line| format!("      - {}\n", yaml::string(line))));
    }
    if !run.has_micromamba {
        job.blockers.push(format!(
            "building {CONDA_FILE} needs micromamba: install it on your PATH, outside the environment, \
             and run `runyard dev --workstation --restart`; or use the `python:` in the comment"
        ));
    }
    stage.insert("python".into(), json!(CONDA_FILE));
    Some((CONDA_FILE, text))
}

/// Returns the indexes and the requirements. Installers do not record a package's index, and PyPI has
/// no local versions.
fn requirement_lines(python: &ObservedPython, job: &mut Job) -> Vec<String> {
    let mut indexes = BTreeSet::new();
    let mut private = BTreeSet::from_iter(python.private_packages.iter().map(String::as_str));
    for (name, version) in python.requirements.iter().filter_map(|line| line.split_once("==")) {
        let Some((release, build)) = version.split_once('+') else { continue };
        if PYTORCH_PACKAGES.contains(&name)
            && ["cpu", "cu", "rocm", "xpu"].iter().any(|kind| build.starts_with(kind))
        {
            let channel = if release.contains("dev") { "nightly/" } else { "" };
            indexes.insert(format!(
                "--extra-index-url https://download.pytorch.org/whl/{channel}{build}"
            ));
        } else {
            private.insert(name);
        }
    }

    if !private.is_empty() {
        job.todos.push(format!(
            "the run's build of {} is not from PyPI: if a node cannot install it, add its URL or an \
             `--extra-index-url` to the file that `python:` names",
            Vec::from_iter(private).join(", ")
        ));
    }
    if !python.inherited_packages.is_empty() {
        let names: Vec<&str> = python.inherited_packages.iter().map(String::as_str).collect();
        job.notes.push(format!(
            "your virtual environment gets {} from the conda or system Python that it was made with. A \
             node installs the same versions from PyPI; if that fails, remove the unused ones from \
             {REQUIREMENTS_FILE}",
            summarize(&names)
        ));
    }
    indexes.into_iter().chain(python.requirements.iter().cloned()).collect()
}
