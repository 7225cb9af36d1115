//! Tests the gate screen: its verdict, plots and examples, and approval and rejection.

use runyard_harness::Cluster;
use serde_json::json;

use super::audited::assert_audited;
use super::{EVIL, RUN_TIMEOUT, WebUi, hostile_repository, user_token};

/// The model is its own results.
const PIPELINE: &str = r#"version: 3
name: pets
params:
  rows: { type: string, default: first }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir m && cp "$RUNYARD_PARAM_ROWS.csv" m/rows.csv
    outputs: { model: { path: m, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp "$RUNYARD_INPUT_MODEL/rows.csv" rows.csv
    cache: true
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: pets@champion, if-none: absolute }
      inconclusive: ask
      checks:
        overall: { metric: correct, min: 0.5, margin: 2pt }
        clinics: { metric: correct, by: clinic, margin: 10pt, on-fail: warn }
        tail: { metric: latency_ms, stat: p99, alpha: 0.01, max: 90, on-fail: warn }
        latency: { metric: latency_ms, goal: min, margin: 20 }
      promote: { model: train.model, to: pets@champion }
"#;

/// Returns the results of 300 examples from three clinics. `is_wrong` selects among the odd ones.
fn rows(latency_ms: usize, is_wrong: fn(usize) -> bool) -> String {
    let evil = EVIL.replace('"', "\"\"");
    let row = |i: usize| {
        let correct = u8::from(!i.is_multiple_of(50) && !is_wrong(i));
        let clinic = ["north", evil.as_str(), "west"][i % 3];
        let latency_ms = latency_ms + (i * latency_ms) % 7;
        format!("<img src=x {i:03}>,{correct},{latency_ms},\"{clinic}\",\"{i}? {evil}\"\n")
    };
    let header = "id,correct,latency_ms,clinic,<svg onload=window.owned=13>\n";
    std::iter::once(header.to_owned()).chain((0..300).map(row)).collect()
}

/// Returns on which side a check's first plot is shaded, and whether its estimate is drawn there.
fn drawn(ui: &mut WebUi, check: &str) -> (String, bool) {
    let found = ui.value(&format!(
        "(() => {{
            const card = [...document.querySelectorAll('.check')]
                .find((it) => it.querySelector('h2').firstChild.textContent === {});
            const [plot, shade, dot] = ['.interval-plot', '.interval-failing', '.interval-estimate']
                .map((selector) => card.querySelector(selector).getBoundingClientRect());
            const center = (box) => box.x + box.width / 2;
            return [center(shade) < center(plot) ? 'left' : 'right', shade.left < center(dot) && center(dot) < shade.right];
        }})()",
        json!(check)
    ));
    serde_json::from_value(found).expect("a side and a flag")
}

/// Asserts that the page has the differences and notes of `gate show`, and its methods on request.
fn assert_matches_cli(cluster: &Cluster, ui: &mut WebUi, run: &str) {
    let gate = cluster.cli(cluster.root(), &["gate", "show", run, "-o", "json"]).exits(7).json();
    let lines = gate["text"].as_str().expect("a report").lines();
    let lines = lines.skip_while(|line| !line.starts_with("what differs")).skip(1);
    let differences: Vec<&str> =
        lines.map_while(|line| Some(line.strip_prefix("  ")?.split_once(": ")?.1)).collect();
    assert!(differences.iter().any(|text| text.contains("worse")), "{gate}");
    ui.wait_for_texts(".gate-differences dd", &differences);
    ui.wait_for_text("With one seed, this compares two sets of weights");

    assert!(!ui.text().contains("mcnemar"));
    ui.click_text("button", "Show methods");
    ui.wait_for_text("mcnemar");
    ui.click_text("button", "Hide methods");
}

/// Checks that a gate explains its verdict and only an operator decides it. Leaves one logged in.
pub(super) fn check_verdicts_and_decisions(cluster: &Cluster, ui: &mut WebUi) {
    let files = [
        ("runyard.yaml", PIPELINE),
        ("first.csv", &rows(22, |_| false)),
        ("worse.csv", &rows(20, |i| i % 6 == 1)),
        ("unsure.csv", &rows(20, |i| i % 2 == 1 && i < 12)),
    ];
    let folder = hostile_repository(cluster, &files);
    cluster.cli(&folder, &["run", "--wait"]).exits(0);
    for rows in ["rows=worse", "rows=unsure"] {
        cluster.cli(&folder, &["run", "-d", "-p", rows]).exits(0);
    }
    ui.log_in(&user_token(cluster, "vera", "viewer", "default"));

    ui.go("/gates/pets-1/gate");
    ui.wait_for_text("pets-1 passes: its accuracy is 98.00 %, which meets the minimum of 50.00 %.");
    ui.wait_for_text("Skipped, because there is no champion");

    ui.go("/gates/pets-2");
    ui.wait_for_text("pets-2 fails: its accuracy is 16.67 pt lower than that of pets@1");
    assert_matches_cli(cluster, ui, "pets-2");
    assert_eq!(drawn(ui, "overall"), ("left".to_owned(), true));
    assert_eq!(drawn(ui, "latency"), ("right".to_owned(), false));
    // 300 examples give this percentile no upper bound.
    ui.wait_for_element(".interval-plot[aria-label$='or more), max 90']");
    ui.wait_for_texts(".condition-slice a", &[EVIL, "north", "west"]);
    ui.click(".condition-slice a");
    ui.wait_for_text("only the champion on 50");
    ui.wait_for_text("50 examples got worse, 0 better, 250 unchanged");
    for text in ["<img src=x 001>", "<svg onload=window.owned=13>", &format!("7? {EVIL}")] {
        ui.wait_for_text(text);
    }
    ui.wait_for_text(&format!("clinic = {EVIL}"));
    ui.go("/gates/pets-2?check=latency&change=better");
    ui.wait_for_text("scored by latency_ms; lower is better");
    ui.wait_for_element(".examples td .good");
    ui.assert_harmless();

    ui.go("/gates/pets-3/gate");
    ui.wait_for_text("pets-3 is inconclusive: its accuracy may be ");
    let request = json!({ "target": "pets-3/gate", "approve": true, "reason": "mine" });
    ui.assert_needs_operator("Approve", "Models/DecideGate", &request);

    ui.log_in(&user_token(cluster, "olga", "operator", "default"));
    ui.go("/gates/pets-3/gate");
    let command = ui.perform("Reject", Some("too close"));
    assert_eq!(command, "runyard reject pets-3/gate '--reason=too close'");
    ui.wait_for_text("Rejected by olga: “too close”");
    assert_eq!(cluster.wait_over("pets-3", RUN_TIMEOUT)["state"], "failed");

    // Submitted earlier, this run would have superseded the waiting one.
    cluster.cli(&folder, &["run", "-d", "-p", "rows=unsure"]).exits(0);
    ui.go("/gates/pets-4/gate");
    ui.perform("Approve", Some(EVIL));
    ui.wait_for_text(&format!("Approved by olga: “{EVIL}”"));
    assert_eq!(cluster.wait_over("pets-4", RUN_TIMEOUT)["state"], "succeeded");
    let model = cluster.cli(&folder, &["models", "get", "pets", "-o", "json"]).exits(0).json();
    assert_eq!(model["aliases"][0]["version"], 2, "{model}");
    assert_eq!(model["versions"][1]["run"], "pets-4", "{model}");
    let entries = ["vera refused pets-3/gate", "olga ok pets-3/gate", "olga ok pets-4/gate"];
    assert_audited(cluster, "DecideGate", &entries);

    ui.go("/gates/pets-9/gate");
    ui.wait_for_element("[role=alert]");
    ui.assert_harmless();
}
