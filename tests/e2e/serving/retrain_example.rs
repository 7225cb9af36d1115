//! Sends real flights through the retraining example in time order, with late labels.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, wait_for, write_files};
use serde_json::Value;

use super::fixture::BINARY;
use super::programs::ml_environment;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/retrain");
const TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster that serves the example's first model.
struct Example {
    cluster: Cluster,
    folder: PathBuf,
    venv: String,
}

impl Example {
    fn start(run_args: &[&str]) -> Option<Self> {
        let venv = ml_environment()?;
        let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
        let folder = cluster.folder("retrain");

        // The tests' environment has the packages.
        let python = format!("python: {{ venv: {venv} }}");
        for entry in fs_err::read_dir(EXAMPLE).expect("the example").flatten() {
            let Ok(text) = fs_err::read_to_string(entry.path()) else { continue };
            let text = text.replace("python: requirements.txt", &python);
            write_files(&folder, &[(&entry.file_name().to_string_lossy(), &text)]);
        }

        cluster.cli(&folder, &[&["run"], run_args].concat()).exits(0);
        Some(Self { cluster, folder, venv })
    }

    /// Runs `send.py`, and returns the live quality once it covers all that was sent.
    fn send(&self, args: &[&str]) -> Value {
        let gateway = format!("http://{}", self.cluster.gateway().expect("a gateway"));
        let cli = self.cluster.command(&self.folder, &[]);
        let login = cli.get_envs().filter_map(|(name, value)| Some((name, value?)));
        let output = Command::new(format!("{}/bin/python", self.venv))
            .args(["send.py", "--gateway", &gateway])
            .args(args)
            .current_dir(&self.folder)
            .envs(login)
            .env("PATH", Path::new(BINARY).parent().expect("a folder"))
            .env("no_proxy", "*")
            .output();
        CliOutput::new("send.py".to_owned(), output.expect("Python starts")).exits(0);

        wait_for("the live report", TIMEOUT, || {
            let shown = self.deployment();
            let is_current = shown["live"]["dataset_version"] == shown["capture"]["version"];
            let metric = &shown["live"]["quality"]["metrics"][0];
            (is_current && metric.is_object())
                .then(|| metric.clone())
                .ok_or_else(|| format!("{shown:#}"))
        })
    }

    fn deployment(&self) -> Value {
        self.cli(&["deploy", "get", "air-time", "-o", "json"]).json()
    }

    fn cli(&self, args: &[&str]) -> CliOutput {
        self.cluster.cli(&self.folder, args).exits(0)
    }

    fn assert_no_alarm(&self) {
        // A finding is recorded a moment before its alarm.
        let live = &self.deployment()["live"];
        assert_eq!(live["quality"]["metrics"][0]["has_fallen"], false, "{live:#}");
        assert_eq!(live["drift"]["has_drifted"], false, "{live:#}");

        let events = self.cli(&["events", "air-time"]);
        assert!(!events.stdout.contains("revision.alarm"), "{events}");
    }

    /// Waits until an alarm has started this run, and the run has ended.
    fn wait_for_retraining(&self, run: &str) -> Value {
        wait_for("the alarm's run", TIMEOUT, || self.cluster.run(run));
        let described = self.cli(&["describe", run]);
        assert!(described.stdout.contains("alarm of air-time"), "{described}");
        self.cluster.wait_over(run, TIMEOUT)
    }
}

fn recent_error(metric: &Value) -> f64 {
    metric["recent"]["value"].as_f64().unwrap_or_else(|| panic!("{metric:#}"))
}

#[test]
#[ignore = "long: sends months of flights, and needs pandas"]
fn seasonal_drift_retrains_the_model_and_the_live_error_falls() {
    let Some(example) = Example::start(&[]) else { return };
    let february = example.send(&["2", "--days", "7"]);
    assert!(recent_error(&february) < 10.0, "{february:#}");
    example.assert_no_alarm();

    example.send(&["6"]);
    let run = example.wait_for_retraining("air-time-2");
    assert_eq!(run["state"], "succeeded", "{run:#}");
    let lineage = example.cli(&["lineage", "air-time@champion"]);
    assert!(lineage.stdout.contains("air-time-traffic"), "{lineage}");

    // January's model is 16.6 minutes off in July.
    let july = example.send(&["7"]);
    assert!(recent_error(&july) < 10.0, "{july:#}");
    let shown = example.deployment();
    assert!(shown["serving_revision"].as_u64() > Some(1), "{shown:#}");

    // The restored model raises the alarm again, but newer rows do not undo the rollback.
    example.cli(&["rollback", "air-time", "--yes", "--reason", "a trial"]);
    wait_for("a retraining that waits for an operator", TIMEOUT, || {
        example.send(&["8", "--days", "1"]);
        let events = example.cli(&["events", "--limit", "200"]).stdout;
        if events.contains("approver: air-time is pinned") { Ok(()) } else { Err(events) }
    });
}

#[test]
#[ignore = "long: sends months of flights, and needs pandas"]
fn shuffled_flights_raise_no_alarm() {
    let Some(example) = Example::start(&["-p", "shuffle=true"]) else { return };
    for month in ["2", "6", "7"] {
        let metric = example.send(&[month, "--shuffle"]);
        assert!(recent_error(&metric) < 10.0, "{metric:#}");
    }

    example.assert_no_alarm();
    assert!(example.cluster.run("air-time-2").is_err());
}

#[test]
#[ignore = "long: sends months of flights, and needs pandas"]
fn corrupted_labels_promote_nothing() {
    let Some(example) = Example::start(&[]) else { return };
    example.send(&["6", "--corrupt-labels"]);
    let run = example.wait_for_retraining("air-time-2");
    assert_eq!(run["outcome"], "rejected", "{run:#}");

    // Now the test rows are right, and only the training labels are wrong.
    example.send(&["7", "--days", "4"]);
    let run = example.cluster.cli(&example.folder, &["run"]);
    assert!(run.code != Some(0) && run.to_string().contains("rejected"), "{run}");
    let shown = example.deployment();
    assert_eq!(shown["revisions"].as_array().map(Vec::len), Some(1), "{shown:#}");
}
