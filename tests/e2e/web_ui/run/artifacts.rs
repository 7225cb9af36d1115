//! The previews of a run's files, and its Markdown.

use runyard_harness::{Cluster, skip_without, write_files};
use serde_json::json;

use super::submit;
use crate::web_ui::{BINARY, EVIL, RUN_TIMEOUT, WebUi};

/// Writes a summary, a value and one file of each kind. `fake.png` is markup.
pub(super) const PLOT: &str = r#"cat report.md > "$RUNYARD_SUMMARY"
echo "note=$(cat evil.txt)" >> "$RUNYARD_OUTPUT"
mkdir -p out/plots
cp report.md out/README.md
cp evil.txt out/page.html
cp evil.txt out/plots/fake.png
cp evil.txt 'out/<img src=x onerror=window.owned=8>?&#.txt'
echo R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw== | base64 -d > out/plots/dot.gif
printf '<b onclick=window.owned=9>,score\n<script>window.owned=10</script>,10\nplain,9\n' > out/rows.csv
printf 'a\000b' > out/weights
"#;

/// Logs a text artifact with the requests that the MLflow client makes.
const LOG_ARTIFACT: &str = r#"import json, os, urllib.request
def call(method, path, body):
    url = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/" + path
    request = urllib.request.Request(url, body, {"content-type": "application/json"}, method=method)
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))
created = call("POST", "mlflow/runs/create", json.dumps({"experiment_id": "0", "run_name": "<b onclick=x>fit"}).encode())
root = created["run"]["info"]["artifact_uri"].removeprefix("mlflow-artifacts:").lstrip("/")
call("PUT", f"mlflow-artifacts/artifacts/{root}/notes/result.txt", b"logged through MLflow")
"#;

pub(super) fn hostile_markdown() -> String {
    format!(
        "# Results\n\n| metric | value |\n|---|--:|\n| **accuracy** | 0.9 |\n\n\
         [docs](https://docs.invalid/a) [script](javascript:window.owned=13) [out](/logout)\n\
         ![remote](https://images.invalid/a.png) ![api](api/v1/me) ![local](plots/dot.gif)\n\n\
         inline {EVIL}\n\n{EVIL}\n"
    )
}

/// Checks how [`hostile_markdown`] is shown within the element `container`.
pub(super) fn check_markdown(ui: &mut WebUi, container: &str) {
    ui.wait_for_texts(&format!("{container} h3"), &["Results"]);
    assert_eq!(ui.texts(&format!("{container} td strong")), ["accuracy"]);
    let links =
        ui.value(&format!("[...document.querySelectorAll('{container} a')].map((a) => a.href)"));
    assert_eq!(links, json!(["https://docs.invalid/a", "https://images.invalid/a.png"]));
    assert!(ui.texts(&format!("{container} p")).iter().any(|text| text == EVIL));
    ui.assert_harmless();
}

pub(super) fn open_file(ui: &mut WebUi, name: &str) {
    ui.click_text("[aria-label=Files] .truncate", name);
}

pub(super) fn check_previews(ui: &mut WebUi, run: &str) {
    const IS_IMAGE_LOADED: &str = "document.querySelector('.file-content img').naturalWidth === 1";
    ui.go(&format!("/runs/{run}?tab=artifacts"));
    check_markdown(ui, ".file-content");
    assert_eq!(ui.count("main img"), 1, "only the image beside the file is loaded");
    ui.wait_until(IS_IMAGE_LOADED);

    for name in ["page.html", "<img src=x onerror=window.owned=8>?&#.txt"] {
        open_file(ui, name);
        ui.wait_for_texts(".file-preview b", &[name]);
        ui.wait_for_texts(".file-text", &[EVIL]);
    }
    let download =
        "fetch(document.querySelector('.file-preview a[download]').href).then((it) => it.text())";
    assert_eq!(ui.value(download), format!("{EVIL}\n"));

    open_file(ui, "rows.csv");
    let cells = ".file-content td:nth-child(2)";
    ui.wait_for_texts(cells, &["<script>window.owned=10</script>", "plain"]);
    ui.click_text(".file-content th button", "score");
    ui.wait_for_texts(cells, &["plain", "<script>window.owned=10</script>"]);
    ui.assert_harmless();
    ui.click_text(".file-head button", "Source");
    ui.wait_for_text("plain,9");

    open_file(ui, "weights");
    ui.wait_for_text("This is a binary file.");

    open_file(ui, "plots");
    ui.wait_for_texts(".file-gallery a", &["dot.gif", "fake.png"]);
    open_file(ui, "fake.png");
    ui.wait_for_text("could not be loaded as a PNG");
    open_file(ui, "dot.gif");
    ui.wait_for_route("path=plots&file=dot.gif");
    ui.wait_until(IS_IMAGE_LOADED);
    ui.assert_harmless();
}

#[test]
#[ignore = "long: browses an MLflow run's artifacts"]
fn artifacts_tab_shows_the_files_that_a_stage_logged_through_mlflow() {
    if skip_without(&["python3"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("tracked");
    let pipeline = "version: 3\nname: tracked\nstages:\n  fit: { run: python3 fit.py }\n";
    write_files(&folder, &[("runyard.yaml", pipeline), ("fit.py", LOG_ARTIFACT)]);
    let run = submit(&cluster, &folder, &[]);
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    let ended = cluster.wait_over(&run, RUN_TIMEOUT);
    assert_eq!(ended["state"], "succeeded", "{}", cluster.cli(&folder, &["logs", &run]));

    ui.go(&format!("/runs/{run}?tab=artifacts"));
    ui.wait_for_text("<b onclick=x>fit");
    open_file(&mut ui, "notes");
    ui.wait_for_texts(".file-text", &["logged through MLflow"]);
    ui.assert_harmless();
}
