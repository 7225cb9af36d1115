//! Runs the real tools, and compares a gate's figures with theirs.

use std::path::Path;
use std::process::Command;

use runyard_testkit::skip;
use serde_json::Value;
use tempfile::TempDir;

use super::{WEIGHTED_STYLE, assert_figure, table};

const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools");

/// Runs a tool in a new directory. It gets no network, because promptfoo sends an event even when
/// its telemetry is off.
fn run_offline(command: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let features = ["TELEMETRY", "UPDATE", "SHARING", "REMOTE_GENERATION"];
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net"])
        .args(command)
        .current_dir(dir.path())
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .env("HOME", dir.path())
        .env("PROMPTFOO_FAILED_TEST_EXIT_CODE", "0")
        .envs(features.map(|feature| (format!("PROMPTFOO_DISABLE_{feature}"), "1")))
        .output()
        .expect("unshare starts");
    assert!(output.status.success(), "{output:?}");
    dir
}

fn contents(dir: &Path, file: &str) -> Vec<u8> {
    std::fs::read(dir.join(file)).expect("the tool wrote the file")
}

fn number(value: &Value) -> f64 {
    value.as_f64().expect("a number")
}

#[test]
#[ignore = "long: runs promptfoo"]
fn figures_equal_those_of_promptfoo() {
    let Ok(prefix) = std::env::var("RUNYARD_TEST_PROMPTFOO") else {
        return skip("RUNYARD_TEST_PROMPTFOO names no directory with bin/node and promptfoo");
    };
    let (node, program) =
        (format!("{prefix}/bin/node"), format!("{prefix}/node_modules/.bin/promptfoo"));
    let config = format!("{TOOLS}/promptfoo.yaml");
    let dir =
        run_offline(&[&node, &program, "eval", "-c", &config, "-o", "r.jsonl", "-o", "r.json"]);

    let report = table("r.json", contents(dir.path(), "r.json"));
    let table = table("r.jsonl", contents(dir.path(), "r.jsonl"));
    let summary: Value = serde_json::from_slice(&contents(dir.path(), "r.json")).expect("JSON");
    let totals = &summary["results"]["prompts"][0]["metrics"];
    let tests = number(&totals["testPassCount"]) + number(&totals["testFailCount"]);
    assert_eq!((table.len(), tests), (4, 8.0));
    assert_eq!(report.ids(), table.ids());
    assert_figure(&report, "results.stats.failures", number(&totals["testFailCount"]));

    for (metric, total) in
        [("success", "testPassCount"), ("score", "score"), ("latencyMs", "totalLatencyMs")]
    {
        assert_figure(&table, metric, number(&totals[total]) / tests);
        assert_figure(&report, metric, number(&totals[total]) / tests);
    }
    for (metric, name) in [
        ("namedScores.agrees", "agrees"),
        ("namedScores.polite", "polite"),
        (WEIGHTED_STYLE, "style"),
    ] {
        let weight = number(&totals["namedScoreWeights"][name]);
        assert_figure(&table, metric, number(&totals["namedScores"][name]) / weight);
        assert_figure(&report, metric, number(&totals["namedScores"][name]) / weight);
    }
}

#[test]
#[ignore = "long: runs Inspect"]
fn figures_equal_those_of_inspect() {
    let Ok(python) = std::env::var("RUNYARD_TEST_INSPECT_PYTHON") else {
        return skip("RUNYARD_TEST_INSPECT_PYTHON names no environment with inspect-ai");
    };
    let dir = run_offline(&[&python, &format!("{TOOLS}/run_inspect.py")]);

    let figures: Value =
        serde_json::from_slice(&contents(dir.path(), "figures.json")).expect("JSON");
    let figures = figures.as_object().expect("figures by metric");
    assert_eq!(figures.len(), 9);
    for file in ["inspect.eval", "inspect.json"] {
        let table = table(file, contents(dir.path(), file));
        for (metric, figure) in figures {
            assert_figure(&table, metric, number(figure));
        }
    }
}
