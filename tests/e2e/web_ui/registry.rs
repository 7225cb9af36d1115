//! Tests the screens of models and datasets.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, hostile_repository};

const PIPELINE: &str = r#"version: 3
name: pets
triggers: { dataset: [photos] }
params: { word: none }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    inputs: { rows: "dataset://photos@latest", base: "model://base@stable" }
    run: mkdir m && cp "$RUNYARD_INPUT_ROWS/rows.csv" m && echo "$RUNYARD_PARAM_WORD" > m/word.txt
    outputs: { model: { path: m, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp "$RUNYARD_INPUT_MODEL/rows.csv" rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: pets@champion, if-none: absolute }
      checks:
        overall: { metric: correct, min: 0.5, margin: 2pt }
      promote: { model: train.model, to: pets@champion }
"#;

/// Returns the results of 200 examples, of which every `period`th is wrong.
fn rows(period: usize) -> String {
    let rows = (0..200).map(|i: usize| format!("e{i},{}\n", u8::from(!i.is_multiple_of(period))));
    std::iter::once("id,correct\n".to_owned()).chain(rows).collect()
}

#[test]
#[ignore = "long: starts a browser and promotes two models"]
fn models_and_datasets_show_versions_metrics_lineage_and_files() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    for (route, text) in [("/models", "No models yet"), ("/datasets", "No datasets yet")] {
        ui.go(route);
        ui.wait_for_text(text);
    }
    let (data, tag) = (cluster.folder("data"), format!("note={EVIL}"));
    let folder = hostile_repository(&cluster, &[("runyard.yaml", PIPELINE)]);
    write_files(&data, &[("<img src=x onerror=window.owned=14>.txt", EVIL)]);
    let add = ["models", "add", "base", ".", "--alias", "stable", "-m", EVIL, "--tag", &tag];
    cluster.cli(&data, &add).exits(0);
    let add_photos = |period| {
        write_files(&data, &[("rows.csv", &rows(period))]);
        cluster.cli(&data, &["datasets", "add", "photos", ".", "-m", EVIL]).exits(0);
    };
    add_photos(5);
    cluster.cli(&folder, &["run", "--wait", "-p", &format!("word={EVIL}")]).exits(0);
    add_photos(10);
    assert_eq!(cluster.wait_over("pets-2", RUN_TIMEOUT)["state"], "succeeded");

    ui.go("/models");
    ui.wait_for_text(EVIL);
    ui.fill("input[type=search]", "pet");
    ui.wait_for_route("q=pet");
    ui.wait_for_texts("tbody td:first-child", &["pets"]);
    ui.click("tbody a");
    ui.wait_for_texts(".trend-value", &["90.00%"]);
    ui.wait_for_element(".trend canvas");
    ui.wait_for_texts("[aria-label=Versions] td:nth-child(4)", &["90.00%", "80.00%"]);
    assert_eq!(ui.count("[aria-label=Versions] .chip[title^=Protected]"), 1);
    ui.wait_for_text("moved from version 1 to 2 by gate pets-2/gate");

    ui.click_text("[aria-label=Versions] a", "pets@1");
    ui.wait_for_route("version=1");
    ui.wait_for_text("pets-1 passes: ");
    ui.wait_for_text(&format!("word = {EVIL}"));
    ui.click("a[href*='word.txt']");
    ui.wait_until("document.querySelector('.file-pane').innerText.includes('window.owned=2')");
    ui.assert_harmless();

    ui.click(".graph-node[href*='datasets/photos']");
    ui.wait_for_route("/datasets/photos?version=1");
    ui.wait_for_texts(".graph-title b", &["photos@1", "pets@1"]);
    ui.wait_for_text("<img src=x onerror=window.owned=14>.txt");
    ui.wait_for_texts(".lineage-read-by a", &["pets-1"]);
    ui.assert_harmless();
    ui.go("/datasets/photos");
    ui.wait_for_texts("[aria-label=Versions] td:first-child", &["photos@2", "photos@1"]);
    ui.wait_for_texts("[aria-label='Triggered pipelines'] a", &["pets-2"]);
    ui.click_text("button", "Compare");
    ui.wait_for_texts(".diff-summary", &["photos@1 → photos@2: 1 modified"]);
    ui.wait_for_text("200 → 200 rows");
    ui.go("/datasets/photos?before=2");
    ui.wait_for_texts("[aria-label=Versions] td:first-child", &["photos@1"]);
    ui.assert_harmless();
    ui.go("/datasets");
    ui.wait_for_text(EVIL);
    ui.go("/models/base?version=stable");
    ui.wait_for_text(&format!("note = {EVIL}"));
    ui.assert_harmless();

    for route in ["/models/absent", "/models/pets?version=9", "/datasets/<img src=x>"] {
        ui.go(route);
        ui.wait_for_element("[role=alert]");
        ui.assert_harmless();
    }
}

#[test]
#[ignore = "long: starts a browser"]
fn drift_check_draws_both_distributions() {
    const COLUMN: &str = "<img src=x onerror=window.owned=1>";
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    let (data, code) = (cluster.folder("data"), cluster.folder("code"));
    for has_gaps in [false, true] {
        write_files(&data, &[("rows.csv", &crate::drift::clicks(COLUMN, has_gaps))]);
        cluster.cli(&data, &["datasets", "add", "clicks", "."]).exits(0);
    }
    let input = "{ from: 'dataset://clicks', checks: { drift: 'dataset://clicks@1' } }";
    let pipeline = format!(
        "version: 3\nname: shop\nstages:\n  a: {{ run: 'true', inputs: {{ data: {input} }} }}\n"
    );
    write_files(&code, &[("runyard.yaml", &pipeline)]);
    cluster.cli(&code, &["run", "--detach"]).exits(0);
    assert_eq!(cluster.wait_over("shop-1", RUN_TIMEOUT)["state"], "failed");

    for route in ["/runs/shop-1", "/runs/shop-1?stage=data.check"] {
        ui.go(route);
        ui.wait_for_texts(".drift .stack > .drift-columns figcaption b", &[COLUMN]);
        ui.wait_for_text("0% → 50%");
        ui.wait_for_element(".drift-bin .drift-bar.reference");
        ui.assert_harmless();
    }
}
