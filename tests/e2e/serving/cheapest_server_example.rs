//! Follows the README of the example that searches for the cheapest server, with a real model and
//! llama.cpp. Which setting is fastest depends on the machine, so nothing here relies on that.

use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, exclusive_host, http_get, skip_without, write_files};
use serde_json::Value;

use super::fixture::BINARY;
use super::programs::{ml_environment, run};

const README: &str = include_str!("../../../examples/cheapest-server/README.md");
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/cheapest-server");
const RUN_TIMEOUT: Duration = Duration::from_secs(1200);
const TEST_ORDERS: usize = 60;

/// A copy of the example, and a cluster for it.
struct ServerSearch {
    cluster: Cluster,
    folder: PathBuf,
}

impl ServerSearch {
    fn start(venv: &str) -> Self {
        let builder = Cluster::builder(BINARY).agents(1).gateway();
        let cluster = builder.environments_in(crate::target_tmpdir()).start();
        let folder = cluster.folder("cheapest-server");

        let environment = format!("python: {{ venv: {venv} }}");
        for entry in fs_err::read_dir(EXAMPLE).expect("the example").flatten() {
            let Ok(text) = fs_err::read_to_string(entry.path()) else { continue };
            // The gate still compares the latencies, but a busy machine cannot change its verdict.
            let text = text.replace("20% relative", "20% relative, on-fail: warn");
            let text = text.replace("python: requirements.txt", &environment);
            write_files(&folder, &[(&entry.file_name().to_string_lossy(), &text)]);
        }
        Self { cluster, folder }
    }

    fn cli(&self, args: &[&str]) -> CliOutput {
        self.cluster.cli(&self.folder, args)
    }

    /// Runs the README's shell command that contains `part`.
    fn edit(&self, part: &str) {
        let line = README.lines().find(|line| line.contains(part)).expect(part);
        run(&self.folder, "sh", &["-c", line]).exits(0);
    }

    /// Runs the pipeline, checks its exit code, and returns the description of its sweep.
    #[track_caller]
    fn run_pipeline(&self, code: i32) -> Value {
        let submitted = self.cli(&["run", "-d"]).exits(0);
        let name = submitted.stdout.trim();
        self.cluster.wait_over(name, RUN_TIMEOUT);
        self.cli(&["watch", name]).exits(code);
        self.cli(&["sweep", "show", name, "-o", "json"]).exits(0).json()
    }

    /// Returns the rows of a CSV file among a run's outputs, without its header.
    fn rows(&self, run: &str, stage: &str, file: &str) -> Vec<String> {
        self.cli(&["artifacts", "get", &format!("{run}/{stage}"), "--force"]).exits(0);
        let path = self.folder.join("artifacts").join(run).join(stage).join(file);
        let text = fs_err::read_to_string(path).expect("an output");
        text.lines().skip(1).map(str::to_owned).collect()
    }

    /// Checks that the server with this setting answered the whole test, and no validation order.
    #[track_caller]
    fn assert_tested(&self, run: &str, stage: &str, setting: &str) {
        let rows = self.rows(run, stage, "results/rows.csv");
        assert_eq!(rows.len(), TEST_ORDERS, "{rows:#?}");
        assert!(rows.iter().all(|row| row.ends_with(setting)), "{setting}: {rows:#?}");

        for order in self.rows(run, "data", "validation/orders.csv") {
            let (_, city) = order.rsplit_once(',').expect("two columns");
            assert!(!rows.iter().any(|row| row.contains(city)), "{city}: {rows:#?}");
        }
    }

    #[track_caller]
    fn assert_live(&self, setting: &str) {
        let gateway = self.cluster.gateway().expect("a gateway");
        let (status, body) = http_get(gateway, "/cities/v1/models");
        assert!(status == 200 && body.contains(&format!(r#""id":"{setting}""#)), "{body}");
    }

    /// Returns the gate's check of this name.
    fn check(&self, run: &str, name: &str) -> Value {
        let shown = self.cli(&["gate", "show", &format!("{run}/gate"), "-o", "json"]).json();
        let record = shown["record_json"].as_str().expect("a record");
        let record: Value = serde_json::from_str(record).expect("JSON");
        let mut checks = record["checks"].as_array().into_iter().flatten();
        checks.find(|check| check["name"] == name).expect(name).clone()
    }

    /// Returns the setting that went live.
    fn first_release_avoids_harmful_settings(&self) -> String {
        self.cli(&["validate", "--strict"]).exits(0);
        let sweep = self.run_pipeline(0);
        let trials = sweep["trials"].as_array().expect("trials");
        let pruned = Vec::from_iter(trials.iter().filter(|it| it["params"]["weights"] == "pruned"));
        assert_eq!(pruned.len(), 2, "{sweep:#}");
        for trial in pruned {
            assert!(trial["status"] == "complete" && trial["value"] == 0.0, "{trial:#}");

            // It is the trial's own server that gave the wrong answers.
            let log = self.cli(&["logs", trial["task"].as_str().expect("a task"), "--no-follow"]);
            assert!(log.stdout.contains(&setting_of(trial)), "{log}");
        }

        assert!(sweep["best"]["value"].as_f64() > Some(0.0), "{sweep:#}");
        let winner = setting_of(&sweep["best"]);
        self.assert_tested("cities-1", "eval", &winner);
        self.assert_live(&winner);
        winner
    }

    /// Returns the setting that went live.
    fn second_release_is_compared_with(&self, live: &str) -> String {
        self.edit("s/Q4_0, Q2_K/Q8_0/");
        let winner = setting_of(&self.run_pipeline(0)["best"]);
        self.assert_tested("cities-2", "eval", &winner);
        self.assert_tested("cities-2", "eval.champion", live);

        for name in ["quality", "latency"] {
            let check = self.check("cities-2", name);
            let mut conditions = check["conditions"].as_array().into_iter().flatten();
            let margin = conditions.find(|it| it["kind"] == "margin").expect("a margin");
            assert!(margin["n"] == TEST_ORDERS && margin["champion"].is_number(), "{check:#}");
        }
        self.assert_live(&winner);
        winner
    }

    fn harmful_winner_does_not_replace(&self, live: &str) {
        self.edit("s/Q8_0, pruned/pruned/");
        self.run_pipeline(7);
        let check = self.check("cities-3", "quality");
        assert_eq!(check["verdict"], "fail", "{check:#}");
        self.assert_live(live);
    }
}

/// Returns the name under which a server with a trial's values answers.
fn setting_of(trial: &Value) -> String {
    let value = |name| trial["params"][name].as_str().expect(name);
    format!("{}/{}", value("weights"), value("kv_cache"))
}

#[test]
#[ignore = "long: installs llama.cpp, and downloads, quantizes and serves a language model"]
fn cheapest_server_example_releases_only_settings_that_keep_quality() {
    let Some(venv) = ml_environment() else { return };
    if skip_without(&["micromamba"]) {
        return;
    }
    let _host = exclusive_host();
    let example = ServerSearch::start(&venv);

    let first = example.first_release_avoids_harmful_settings();
    let second = example.second_release_is_compared_with(&first);
    example.harmful_winner_does_not_replace(&second);
}
