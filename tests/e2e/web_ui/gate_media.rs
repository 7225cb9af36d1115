//! Tests the images and audio of a gate's changed examples.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, WebUi};

const PIPELINE: &str = r#"version: 3
name: masks
params:
  number: { type: string, default: "1" }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir m && echo "$RUNYARD_PARAM_NUMBER" >m/number
    outputs: { model: { path: m, type: model } }
  eval:
    evaluates: { model: train.model }
    run: python3 evaluate.py
    results: "*.csv"
    outputs: { pictures: viz }
  gate:
    gate:
      results: eval
      against: { model: masks@champion, if-none: absolute }
      checks:
        quality: { metric: mIoU, goal: max, min: 0.5, margin: 0.01 }
      promote: { model: train.model, to: masks@champion }
"#;
const FIRST_ROW: &str = ".examples tbody tr:first-child";

/// Returns an expression for the first example's elements with this tag.
fn elements(tag: &str) -> String {
    format!("[...document.querySelectorAll('{FIRST_ROW} {tag}')]")
}

#[test]
#[ignore = "long: two releases and a browser"]
fn worst_example_shows_the_cached_champions_files_beside_the_candidates() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    let folder = cluster.folder("code");
    write_files(
        &folder,
        &[("runyard.yaml", PIPELINE), ("evaluate.py", include_str!("gate_media.py"))],
    );
    cluster.cli(&folder, &["run", "--wait"]).exits(0);
    cluster.cli(&folder, &["run", "--wait", "-p", "number=3"]).exits(7);

    // The only check has no score per example, so the column that changed ranks them.
    ui.go("/gates/masks-2/gate");
    ui.wait_for_texts(&format!("{FIRST_ROW} .mono"), &["e39"]);
    ui.wait_for_text("scored by overlap, assuming that higher is better");
    ui.value("document.querySelector('.examples').scrollIntoView()");
    ui.wait_for_text("viz/page.png could not be loaded");
    ui.wait_for_text("No preview for photo: the file is in none of the evaluation's outputs");
    ui.wait_until(&format!("{}.map((it) => it.naturalWidth).join() === '1,3'", elements("img")));

    let audio = elements("audio");
    ui.value(&format!("{audio}.forEach((it) => {{ it.preload = 'auto'; it.load(); }})"));
    ui.wait_until(&format!(
        "{audio}.map((it) => it.seekable.length && it.seekable.end(0)).join() === '1,3'"
    ));

    // The files are wider than the window, and must not push the prediction or the score out of it.
    ui.wait_for_texts(&format!("{FIRST_ROW} ins"), &["labrador retriever"]);
    for width in [390, 1280] {
        ui.resize(width, 1000);
        ui.wait_until(&format!(
            "{}.filter((it) => it.getBoundingClientRect().right <= innerWidth).length === 2",
            elements(":is(ins, b.bad)")
        ));
    }
    assert_eq!(ui.count(&format!("{FIRST_ROW} figcaption")), 4, "the shared file has no caption");

    ui.click_text("button", "Lower is better");
    ui.wait_for_text("0 examples got worse, 39 better");
    ui.assert_harmless();

    let args = ["gate", "diff", "masks-2", "--score", "overlap", "--goal", "min", "-o", "json"];
    assert_eq!(cluster.cli(&folder, &args).exits(0).json()["counts"]["better"], 39);
}
