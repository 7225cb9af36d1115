//! Runs a pipeline for a range of days.

use runyard_harness::{Cluster, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

const PIPELINE: &str = r#"version: 3
name: nightly
params: { day: "2026-03-01" }
concurrency: { group: nightly, if-running: replace }
stages:
  score:
    resources: { cpu: 0.1 }
    inputs:
      events: { from: "dataset://events", include: ["${{ params.day }}/"] }
      late: { from: "dataset://events", include: ["late-${{ params.day }}/"], optional: true }
    run: test "$(ls "$RUNYARD_INPUT_EVENTS"; ls "$RUNYARD_INPUT_LATE" 2>&1)" = "$RUNYARD_PARAM_DAY"
"#;

#[test]
fn each_day_gets_its_own_files_and_a_missing_day_is_named_until_it_has_run() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("days");
    write_files(
        &folder,
        &[
            ("runyard.yaml", PIPELINE),
            ("events/2026-03-01/rows", "1"),
            ("events/2026-03-03/rows", "3"),
        ],
    );
    cluster.cli(&folder, &["datasets", "add", "events", "events"]).exits(0);

    let output = cluster.cli(&folder, &["run", "--days", "day=2026-03-01..2026-03-03"]).exits(1);

    assert!(output.stderr.contains("1 of 3 days failed: 2026-03-02"), "{}", output.stderr);

    let command = "runyard run -f runyard.yaml --days day=2026-03-02";
    for asking in [&["pipelines"][..], &["why", "nightly-2"]] {
        let shown = cluster.cli(&folder, asking).to_string();
        assert!(shown.contains(command), "{shown}");
    }
    write_files(&folder, &[("events/2026-03-02/rows", "2")]);
    cluster.cli(&folder, &["datasets", "add", "events", "events"]).exits(0);
    cluster.cli(&folder, &command.split(' ').skip(1).collect::<Vec<_>>()).exits(0);
    assert!(!cluster.cli(&folder, &["pipelines"]).exits(0).stderr.contains("2026-03-02"));
}
