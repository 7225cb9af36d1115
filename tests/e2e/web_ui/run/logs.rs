//! The log viewer.

use runyard_harness::{Cluster, write_files};
use serde_json::json;

use super::submit;
use crate::web_ui::{BINARY, EVIL, RUN_TIMEOUT, WebUi};

/// Prints a million lines and an unfinished progress bar, which it completes after the barrier.
const FLOOD: &str = r#"version: 3
name: flood
stages:
  print:
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    run: |
      seq -f 'line %.0f.' 1000000
      printf '\r 50%%'
      while [ ! -e hold/go ]; do sleep 0.1; done
      printf '\r100%%\ndone\n'
"#;

/// Waits until a line has this text and lies within the log's viewport.
#[track_caller]
fn wait_for_line(ui: &mut WebUi, number: u32, text: &str) {
    ui.wait_until(&format!(
        "((row, view) => row.querySelector('.log-text').textContent === {}
            && row.getBoundingClientRect().top >= view.getBoundingClientRect().top - 1
            && row.getBoundingClientRect().bottom <= view.getBoundingClientRect().bottom + 1)
         (document.querySelector('.log-row[data-line=\"{number}\"]'), document.querySelector('.log-rows'))",
        json!(text)
    ));
}

fn press_in_log(ui: &mut WebUi, key: &str) {
    ui.value("document.querySelector('.log-rows').focus()");
    ui.press(key);
}

fn choose(ui: &mut WebUi, label: &str, key: &str) {
    ui.wait_for_element(&format!("select[aria-label={label}]"));
    ui.value(&format!("document.querySelector('select[aria-label={label}]').focus()"));
    ui.press(key);
}

pub(super) fn check_logs(ui: &mut WebUi, run: &str) {
    // The tab opens at the end of the failed task's last attempt.
    ui.go(&format!("/runs/{run}?tab=logs"));
    wait_for_line(ui, 305, "ValueError: loss is NaN");
    press_in_log(ui, "Home");
    for (number, text) in (1..).zip(["green and plain", "100%|###|", "click", EVIL]) {
        wait_for_line(ui, number, text);
    }
    assert_eq!(ui.texts(".log-text [style*='--ansi-2']"), ["green"]);
    ui.assert_harmless();

    ui.press("/");
    ui.fill("input[type=search]:focus", "STEP 29");
    ui.wait_for_texts(".log-matches", &["1 of 11"]);
    ui.press("Enter");
    ui.wait_for_texts(".log-row.selected mark", &["step 29"]);
    wait_for_line(ui, 294, "step 290");
    ui.wait_for_route(&format!("task={run}/train[0].2:0&line=294"));

    ui.click_text(".log-toolbar button", "Timestamps");
    ui.wait_for_element(".log-time");
    choose(ui, "Attempt", "ArrowUp");
    ui.wait_for_route(&format!("task={run}/train[0].1&"));
    let download = "fetch(document.querySelector('.log-toolbar a[download]').href)";
    let log = ui.value(&format!("{download}.then((response) => response.text())"));
    assert!(log.as_str().is_some_and(|log| log.contains("step 300\n")), "{log}");

    // A screen can change a parameter, as a search result does, just after a link was followed.
    let link = json!(format!("/runs/{run}?tab=logs&task=train[0].2&line=104-105"));
    let timestamps = "document.querySelector('.log-toolbar [aria-pressed=true]')";
    ui.value(&format!("location.hash = {link}; {timestamps}.click()"));
    ui.wait_for_texts(".log-row.selected .log-text", &["step 100", "step 101"]);
    wait_for_line(ui, 104, "step 100");
    ui.click_text(".log-number", "106");
    ui.wait_for_route("line=106");
    // Another tab may select another task, in whose log the number means nothing.
    ui.wait_until(
        "[...document.querySelectorAll('.tabs a')].every((tab) => !tab.href.includes('line='))",
    );
    ui.go(&format!("/runs/{run}?tab=logs&task=train[0].2&line=999"));
    ui.wait_for_text("but this log has 305 lines");
    ui.go(&format!("/runs/{run}?tab=logs&task=publish"));
    ui.wait_for_text("publish did not run");
    ui.assert_harmless();
}

#[test]
#[ignore = "long: reads a log of a million lines in a browser"]
fn log_of_a_million_lines_is_followed_scrolled_and_searched_in_bounded_memory() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let (folder, barrier) = (cluster.folder("flood"), cluster.hold());
    write_files(&folder, &[("runyard.yaml", &barrier.named_in(FLOOD))]);
    let run = submit(&cluster, &folder, &[]);
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };

    ui.go(&format!("/runs/{run}?tab=logs"));
    wait_for_line(&mut ui, 1_000_001, " 50%");
    ui.wait_for_texts(".log-toolbar [aria-pressed=true]", &["Follow"]);
    barrier.release();
    wait_for_line(&mut ui, 1_000_001, "100%");
    wait_for_line(&mut ui, 1_000_002, "done");
    cluster.wait_over(&run, RUN_TIMEOUT);
    ui.wait_for_text("1,000,002 lines · complete");

    // The scroll bar reaches every part, and a key or the wheel moves by single lines.
    let view = "document.querySelector('.log-rows')";
    assert!(ui.value(&format!("{view}.scrollHeight")).as_u64() < Some(8_000_000));
    for part in (0..100).rev() {
        ui.value(&format!("{view}.scrollTop = {view}.scrollHeight * {part} / 100"));
        ui.wait_until(&format!(
            "((rows) => Math.abs(rows[0].dataset.line - {part} * 10000) < 500 && rows.length < 200
                && rows.every((row) => row.querySelector('.log-text').textContent === `line ${{row.dataset.line}}.`))
             ([...document.querySelectorAll('.log-row')])"
        ));
    }
    wait_for_line(&mut ui, 1, "line 1.");
    press_in_log(&mut ui, "ArrowDown");
    let wheel = "new WheelEvent('wheel', { deltaY: 40, cancelable: true })";
    ui.value(&format!("{view}.dispatchEvent({wheel})"));
    ui.press("j");
    ui.wait_for_texts(".log-row.selected .log-text", &["line 4."]);

    ui.fill("input[type=search]", "line 777777.");
    wait_for_line(&mut ui, 777_777, "line 777777.");
    ui.wait_for_texts(".log-matches", &["1 of 1"]);
    ui.fill("input[type=search]", "line");
    ui.wait_for_texts(".log-matches", &["1 of 10,000+"]);
    ui.go(&format!("/runs/{run}?tab=logs&task=print&line=654321"));
    wait_for_line(&mut ui, 654_321, "line 654321.");

    ui.call("HeapProfiler.collectGarbage", json!({})).expect("a garbage collection");
    let heap = ui.call("Runtime.getHeapUsage", json!({})).expect("the heap's size");
    assert!(heap["usedSize"].as_f64().is_some_and(|bytes| bytes < 30e6), "{heap}");
    ui.assert_harmless();
}

#[test]
#[ignore = "long: runs a gang on two nodes"]
fn each_worker_of_a_gang_has_its_own_log() {
    let cluster = Cluster::builder(BINARY).agents(2).start();
    let folder = cluster.folder("gang");
    let stage = "  train: { nodes: 2, run: 'echo \"I am $NODE_RANK\"' }\n";
    write_files(&folder, &[("runyard.yaml", &format!("version: 3\nname: gang\nstages:\n{stage}"))]);
    let run = submit(&cluster, &folder, &[]);
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    cluster.wait_over(&run, RUN_TIMEOUT);

    ui.go(&format!("/runs/{run}?tab=logs"));
    wait_for_line(&mut ui, 1, "I am 0");
    choose(&mut ui, "Worker", "ArrowDown");
    wait_for_line(&mut ui, 1, "I am 1");
    ui.wait_for_route(&format!("task={run}/train.1:1"));
}
