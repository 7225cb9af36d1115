//! What a failed run has kept: a notebook among its partial outputs, a checkpoint and its code.

use std::path::Path;

use runyard_harness::{Cluster, write_files};
use serde_json::{Value, json};

use super::artifacts::{check_markdown, hostile_markdown, open_file};
use super::submit;
use crate::web_ui::{EVIL, RUN_TIMEOUT, WebUi};

const PIPELINE: &str = r#"version: 3
name: study
stages:
  fit:
    run: sh fit.sh
    outputs: { report: out }
    checkpoint: checkpoints
    resources: { cpu: 0.1 }
"#;

/// Writes its output and saves a checkpoint. It then fails, unless it has resumed.
const FIT: &str = r#"mkdir -p out checkpoints
cp study.ipynb out/
[ -e checkpoints/step-1 ] && exit 0
head -c 100 study.ipynb > out/torn.ipynb
head -c 20000001 /dev/zero > out/vast.ipynb
mkdir checkpoints/tmp-1
echo 'weights of step 1' > checkpoints/tmp-1/state.txt
mv checkpoints/tmp-1 checkpoints/step-1
exit 3
"#;

/// One red pixel.
const PNG: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGP4z8AAAAMBAQDJ/pLvAAAAAElFTkSuQmCC";
/// `<svg onload=window.owned=15>` in base64.
const SVG: &str = "PHN2ZyBvbmxvYWQ9d2luZG93Lm93bmVkPTE1Pg==";

/// Returns a notebook whose last cell has failed, with markup wherever it can have text.
fn hostile_notebook() -> Value {
    let display = |data| json!({ "output_type": "display_data", "data": data });
    let outputs = [
        json!({ "output_type": "stream", "name": "stdout", "text": ["\r10%", "\r100%\n", EVIL] }),
        display(json!({ "image/png": PNG, "text/plain": EVIL })),
        display(json!({ "image/png": SVG })),
        display(json!({ "image/png": PNG[..44] })),
        display(json!({ "image/svg+xml": EVIL })),
        display(json!({ "text/html": EVIL, "text/plain": "a table" })),
        display(json!({ "application/javascript": "window.owned=16" })),
        json!({ "output_type": "error", "traceback": ["\u{1b}[0;31mValueError\u{1b}[0m: NaN", EVIL] }),
    ];
    json!({
        "nbformat": 4,
        "cells": [
            { "cell_type": "markdown", "source": hostile_markdown().replace("plots/dot.gif", "#") },
            { "cell_type": "code", "execution_count": 1, "source": EVIL, "outputs": outputs },
        ],
    })
}

pub(super) fn check_files_and_resume(cluster: &Cluster, ui: &mut WebUi) {
    let (folder, notebook) = (cluster.folder("study"), hostile_notebook().to_string());
    let files = [("runyard.yaml", PIPELINE), ("fit.sh", FIT), ("study.ipynb", &notebook)];
    write_files(&folder, &files);
    let run = submit(cluster, &folder, &[]);
    assert_eq!(cluster.wait_over(&run, RUN_TIMEOUT)["state"], "failed");

    ui.go(&format!("/runs/{run}?task=fit"));
    ui.wait_for_texts(".run-kept .chip.tone-warn", &["partial output"]);
    ui.click_text(".run-kept a", "report");
    ui.wait_for_texts("[aria-label=Artifacts] .chip", &["partial"]);
    ui.wait_for_text("The partial output of fit.1. The attempt did not succeed");
    check_notebook(ui);
    let download =
        "fetch(document.querySelector('.file-preview a[download]').href).then((it) => it.text())";
    assert_eq!(ui.value(download), notebook);
    assert_command_downloads(cluster, ui, "study.ipynb");

    for (name, reason) in [("torn.ipynb", "is not valid JSON"), ("vast.ipynb", "larger than 20 MB")]
    {
        open_file(ui, name);
        ui.wait_for_text(reason);
        assert_eq!(ui.count(".file-preview a[download]"), 1);
    }

    ui.click("[aria-label=Artifacts] [title*='· checkpoint ·']");
    open_file(ui, "step-1");
    ui.wait_for_texts(".file-text", &["weights of step 1"]);
    assert_command_downloads(cluster, ui, "state.txt");

    ui.go(&format!("/runs/{run}"));
    ui.click_text("aside a", "Browse the files");
    open_file(ui, "fit.sh");
    ui.wait_for_text("exit 3");
    assert_command_downloads(cluster, ui, "fit.sh");

    check_resume(cluster, ui, &folder, &run);
    ui.assert_harmless();
}

fn check_notebook(ui: &mut WebUi) {
    check_markdown(ui, ".notebook .markdown");
    ui.wait_for_texts(".notebook-code", &[EVIL]);
    ui.wait_for_texts(".notebook-output", &[&format!("100%\n{EVIL}"), "a table"]);
    ui.wait_for_texts(".notebook-error", &[&format!("ValueError: NaN\n{EVIL}")]);
    ui.wait_for_texts(
        ".notebook-placeholder",
        &[
            "An image is not shown, because it is not a valid PNG, JPEG or GIF image.",
            "An image is not shown, because it is damaged.",
            "An SVG image is not shown. Open the notebook in Jupyter to see it.",
            "HTML output is not shown. Open the notebook in Jupyter to see it.",
            "JavaScript output is not shown. Open the notebook in Jupyter to see it.",
        ],
    );

    // Reading a copy avoids Chromium's warning about frequent reads of one canvas.
    ui.wait_until(
        "((copy) => {
            copy.drawImage(document.querySelector('.notebook canvas'), 0, 0);
            return copy.getImageData(0, 0, 1, 1).data.join() === '255,0,0,255';
        })(new OffscreenCanvas(1, 1).getContext('2d'))",
    );
    assert_eq!(ui.count(".notebook :is(img, svg)"), 0);
    ui.assert_harmless();
}

/// Returns the arguments of the command within the element `container`. None may need quotes.
fn shown_arguments(ui: &mut WebUi, container: &str) -> Vec<String> {
    let selector = format!("{container} .cli code");
    ui.wait_for_element(&selector);
    ui.texts(&selector).concat().split(' ').skip(1).map(str::to_owned).collect()
}

/// Runs the command below the files, and asserts that it downloads a file with this name.
#[track_caller]
fn assert_command_downloads(cluster: &Cluster, ui: &mut WebUi, name: &str) {
    fn contains(path: &Path, name: &str) -> bool {
        let mut entries = fs_err::read_dir(path).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name() == name || contains(&entry.path(), name))
    }

    let arguments = shown_arguments(ui, ".run-files");
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let folder = cluster.folder(&format!("download-{name}"));
    cluster.cli(&folder, &arguments).exits(0);
    assert!(contains(&folder, name), "{arguments:?} did not download {name}");
}

/// Runs the command that the failed run shows, and follows the new run's links back to it.
fn check_resume(cluster: &Cluster, ui: &mut WebUi, folder: &Path, failed_run: &str) {
    ui.go(&format!("/runs/{failed_run}"));
    let arguments = shown_arguments(ui, ".run-resume");
    let options: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
    let run = submit(cluster, folder, &options);
    assert_eq!(cluster.wait_over(&run, RUN_TIMEOUT)["state"], "succeeded");

    ui.go(&format!("/runs/{run}?task=fit"));
    ui.wait_for_texts(".run-meta a", &[failed_run]);
    assert_eq!(ui.count(".run-resume"), 0);
    ui.click_text(".run-attempt a", &format!("{failed_run}/fit.1"));
    ui.wait_for_texts("h1", &[failed_run]);
    ui.wait_for_text("exit code 3");
}
