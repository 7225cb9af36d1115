//! The screen of a run: each of its tabs and actions.

mod actions;
mod artifacts;
mod kept_files;
mod logs;

use std::path::Path;

use runyard_harness::{Cluster, write_files};

use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, hostile_repository};

const PIPELINE: &str = r#"version: 3
name: report
params:
  word: { type: string, default: none }
defaults: { resources: { cpu: 0.1 } }
stages:
  plot:
    run: sh plot.sh
    outputs: { files: out }
  train:
    needs: plot
    run: sh train.sh
    retry: { max: 1, on: [failure], backoff: 100ms }
    matrix: { axes: { seed: [7] } }
  publish: { needs: train, run: "true" }
"#;

/// Prints colours, a progress bar and escape sequences that a terminal would act on, and fails.
const TRAIN: &str = r#"echo '{"step":1,"loss":0.5,"<img src=x onerror=window.owned=6>":1}' >> "$RUNYARD_METRICS"
echo '{"step":2,"loss":0.25}' >> "$RUNYARD_METRICS"
printf '\033[32mgreen\033[0m and plain\n'
printf '\r 10%%|#  |\r100%%|###|\n'
printf '\033]0;owned\007\033]8;;javascript:window.owned=7\033\\click\033]8;;\033\\\n'
cat evil.txt
seq -f 'step %.0f' 300
printf '\033[31mValueError\033[0m: loss is NaN\n'
exit 3
"#;

/// Submits the pipeline in `folder` without waiting for it, and returns the run's name.
fn submit(cluster: &Cluster, folder: &Path, args: &[&str]) -> String {
    cluster.cli(folder, &[&["run", "-d"], args].concat()).exits(0).stdout.trim().to_owned()
}

#[test]
fn run_screen_explains_a_failure_and_shows_hostile_text_as_text_in_every_tab() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let (evil, markdown) = (format!("{EVIL}\n"), artifacts::hostile_markdown());
    let files = [
        ("runyard.yaml", PIPELINE),
        ("train.sh", TRAIN),
        ("plot.sh", artifacts::PLOT),
        ("evil.txt", &evil),
        ("report.md", &markdown),
    ];
    let folder = hostile_repository(&cluster, &files);
    let word = format!("word={EVIL}");
    let run = submit(&cluster, &folder, &["-p", &word]);
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    assert_eq!(cluster.wait_over(&run, RUN_TIMEOUT)["state"], "failed");

    check_overview(&mut ui, &run);
    logs::check_logs(&mut ui, &run);
    artifacts::check_previews(&mut ui, &run);
    check_other_tabs(&mut ui, &run);
    kept_files::check_files_and_resume(&cluster, &mut ui);
    actions::check_cancel_and_retry(&cluster, &mut ui);

    let again = submit(&cluster, &folder, &["-p", &word]);
    ui.go(&format!("/runs/{again}"));
    ui.wait_for_text("1 from the cache");
    ui.go(&format!("/runs/{again}?tab=logs&task=plot"));
    ui.click_text(".empty a", "Open that log");
    ui.wait_for_route(&format!("/runs/{run}?tab=logs&task={run}/plot.1"));
    ui.wait_for_text("This log is empty.");

    ui.go("/runs/report-99");
    ui.wait_for_text("Check the name and the project");
    for query in ["tab=logs&task=", "tab=artifacts&source=", "tab=", "stage=", "page="] {
        ui.go(&format!("/runs/{run}?{query}{EVIL}"));
        ui.assert_harmless();
    }
}

fn check_overview(ui: &mut WebUi, run: &str) {
    ui.go(&format!("/runs/{run}"));
    ui.wait_for_texts(".run-subject", &[EVIL]);
    ui.wait_for_texts(".run-finding h2", &["train[0] seed=7 failed"]);
    ui.wait_for_texts(".run-finding .log-tail p:last-child", &["ValueError: loss is NaN"]);
    ui.wait_for_text("attempt 2 of 2");
    ui.wait_for_texts(".run-curves h3", &["loss"]);
    ui.wait_for_texts(".graph-node b", &["plot", "train", "publish"]);
    assert_eq!(ui.count(".graph-node.tone-bad"), 1);
    assert!(ui.texts("aside code").iter().any(|value| value == EVIL), "the parameter");
    artifacts::check_markdown(ui, ".run-summary");
    assert_eq!(ui.count("main img"), 0, "a summary has no images");

    ui.click(".graph-node.tone-bad");
    ui.wait_for_route("stage=train");
    ui.wait_for_texts(".run-task .run-attempt b", &["Attempt 2", "Attempt 1"]);
    ui.wait_for_text("exit code 3");
    ui.go(&format!("/runs/{run}?task=plot"));
    ui.wait_for_texts(".run-task dd div code", &[EVIL]);
    ui.assert_harmless();
}

fn check_other_tabs(ui: &mut WebUi, run: &str) {
    ui.go(&format!("/runs/{run}?tab=timeline"));
    ui.wait_for_text("In failed attempts");
    assert_eq!(ui.count(".timeline-track .running.tone-bad"), 2);
    ui.wait_for_element(".timeline-track .waiting[title$='before attempt 2']");
    ui.click(".timeline-track .running.tone-bad");
    ui.wait_for_route(&format!("tab=logs&task={run}/train[0].1"));

    ui.click_text(".tabs a", "Metrics");
    ui.wait_for_element(".metric-charts canvas");
    ui.wait_for_text("<img src=x onerror=window.owned=6>");
    ui.assert_harmless();

    ui.click_text(".tabs a", "Events");
    ui.wait_for_text("run.submitted");
    ui.assert_harmless();
}

#[test]
#[ignore = "long: submits a stage of 2,000 tasks"]
fn stage_of_thousands_of_tasks_is_summarized_paged_and_filtered() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let folder = cluster.folder("wide");
    let (rows, columns): (Vec<u32>, Vec<u32>) = ((0..40).collect(), (0..50).collect());
    let pipeline = format!(
        "version: 3\nname: wide\nstages:\n  \
         cell: {{ run: 'true', matrix: {{ axes: {{ row: {rows:?}, column: {columns:?} }} }} }}\n"
    );
    write_files(&folder, &[("runyard.yaml", &pipeline)]);
    let run = submit(&cluster, &folder, &[]);
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };

    ui.go(&format!("/runs/{run}"));
    ui.wait_for_text("and 1,999 more like it");
    ui.wait_for_text("no node has joined yet");
    for query in ["", "stage=cell", "tab=timeline", "tab=logs", "tab=metrics"] {
        ui.go(&format!("/runs/{run}?{query}"));
        assert!(ui.count("main *") < 3_000, "{query} draws every task");
    }
    ui.go(&format!("/runs/{run}?tab=logs"));
    ui.wait_until("document.querySelector('.item-list .table-foot').innerText.includes('2,000')");
    ui.click_text(".item-list button", "Show more");
    ui.wait_until("document.querySelectorAll('.item-list a').length >= 400");
    ui.go(&format!("/runs/{run}?stage=cell&sort=-task"));
    ui.wait_for_texts("tbody tr:first-child a", &["cell[1999]"]);
    ui.click_text(".table-foot button", "Next");
    ui.wait_for_text("51–100 of 2,000");
    ui.click_text("th button", "State");
    ui.wait_until("document.querySelector('.table-foot').innerText.startsWith('1–50 of')");
    ui.fill("input[type=search]", "cell[1234]");
    ui.wait_for_texts("tbody a", &["cell[1234]"]);
    ui.assert_harmless();
}
