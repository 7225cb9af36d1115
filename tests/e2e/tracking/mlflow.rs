//! Tests MLflow clients in a stage and on a laptop.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, HaCluster, skip, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(600);

const PLAIN_HTTP: &str = include_str!("mlflow/plain_http.py");
const ORDINARY_SCRIPT: &str = include_str!("mlflow/ordinary_script.py");

/// Returns the interpreter that has MLflow's `major` version, or reports a skip.
pub(crate) fn mlflow_python(major: u32) -> Option<String> {
    let variable = format!("RUNYARD_TEST_MLFLOW{major}_PYTHON");
    let python = std::env::var(&variable).ok();
    if python.is_none() {
        skip(format_args!("{variable} does not name a Python with MLflow {major}"));
    }
    python
}

/// The settings of an MLflow client outside the cluster.
pub(super) struct LaptopLogin {
    pub(super) uri: String,
    pub(super) token: String,
    pub(super) ca: String,
}

impl LaptopLogin {
    /// Returns the admin's settings for the tracking URI that ends in `path`.
    pub(super) fn of(cluster: &Cluster, path: &str) -> Self {
        let cli = cluster.command(cluster.root(), &[]);
        let variable = |name: &str| {
            let (_, value) = cli.get_envs().find(|(key, _)| *key == name).unwrap();
            value.unwrap().to_str().unwrap().to_owned()
        };
        let uri = format!("https://{}{path}", cluster.address());
        Self { uri, token: variable("RUNYARD_TOKEN"), ca: variable("RUNYARD_CA") }
    }

    /// Runs Python with `args` in `folder`.
    pub(super) fn python(&self, python: &str, folder: &Path, args: &[&str]) -> CliOutput {
        let mut command = Command::new(python);
        command.args(args).current_dir(folder).envs([
            ("MLFLOW_DISABLE_TELEMETRY", "true"),
            ("MLFLOW_MODEL_CATALOG_URI", ""),
            ("MLFLOW_TRACKING_URI", &self.uri),
            ("MLFLOW_TRACKING_TOKEN", &self.token),
            ("MLFLOW_TRACKING_SERVER_CERT_PATH", &self.ca),
        ]);
        CliOutput::new(format!("python {}", args.join(" ")), command.output().unwrap())
    }
}

fn pipeline(command: &str) -> String {
    format!(
        "version: 3\nname: tracked\nstages:\n  train:\n    run: {command}\n    \
         env: {{ MLFLOW_DISABLE_TELEMETRY: \"true\", MLFLOW_MODEL_CATALOG_URI: \"\" }}\n"
    )
}

fn task_metrics(run: &Value) -> &Value {
    &run["stages"][0]["tasks"][0]["metrics"]
}

#[test]
fn stage_and_laptop_log_through_any_coordinator_and_survive_a_failover() {
    let mut cluster = HaCluster::start(BINARY, 3, 1);
    let folder = cluster.folder("code");
    let pipeline = pipeline("python3 -S plain_http.py stage");
    write_files(&folder, &[("runyard.yaml", &pipeline), ("plain_http.py", PLAIN_HTTP)]);
    let leader = cluster.leader();
    let follower = cluster.names().into_iter().find(|name| *name != leader).unwrap();
    let token = cluster
        .names()
        .into_iter()
        .find_map(|name| fs_err::read_to_string(cluster.home(&name).join("admin.token")).ok());
    let python = runyard_testkit::python3().to_string_lossy();
    let laptop = LaptopLogin {
        uri: format!("https://{}/mlflow/default", cluster.address(&follower)),
        token: token.unwrap().trim().to_owned(),
        ca: cluster.root().join("ca.pem").display().to_string(),
    };
    laptop.python(&python, &folder, &["-S", "plain_http.py", "laptop"]).exits(0);

    let run = cluster.submit(&folder);
    let over = cluster.wait_state(&run, "succeeded");
    assert_eq!(task_metrics(&over)["loss"], 0.25, "{over}");

    cluster.kill(&leader);
    let tags = wait_for("the next leader to serve the stage's run", OVER, || {
        let read = laptop.python(&python, &folder, &["-S", "plain_http.py", "read"]);
        // Until then, the errors have MLflow's form and a status that its client retries.
        let is_transient = ["TEMPORARILY_UNAVAILABLE", "IncompleteRead"];
        match read.code {
            Some(0) => Ok(read.json()),
            _ if is_transient.iter().any(|text| read.stderr.contains(text)) => Err(read.stderr),
            _ => panic!("{read}"),
        }
    });
    assert_eq!(tags["runyard.run"], run);
    assert_eq!(tags["runyard.task"], format!("{run}/train"));
}

/// Runs an ordinary training script on a laptop, and then in a stage, which loads the laptop's champion.
fn run_ordinary_script(major: u32) {
    let Some(python) = mlflow_python(major) else { return };
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("code");
    let pipeline = pipeline(&format!("{python} script.py train"));
    write_files(&folder, &[("runyard.yaml", &pipeline), ("script.py", ORDINARY_SCRIPT)]);

    let laptop = LaptopLogin::of(&cluster, if major == 3 { "/mlflow/default" } else { "" });
    let said = laptop.python(&python, &folder, &["script.py", "promote"]).exits(0);
    assert!(!said.stderr.contains("Retrying"), "{said}");

    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let over = cluster.wait_over(&run, OVER);
    let log = cluster.cli(&folder, &["logs", &run, "--no-follow"]);
    assert_eq!(over["state"], "succeeded", "{log}");
    assert!(log.stdout.contains("the script has finished"), "{log}");
    assert!(!log.to_string().contains("Retrying"), "{log}");
    assert_eq!(task_metrics(&over)["loss"], 0.2, "a nested run is not the task: {over}");
}

#[test]
#[ignore = "long: runs MLflow 3 and scikit-learn"]
fn mlflow_3_script_runs_unmodified_on_a_laptop_and_in_a_stage() {
    run_ordinary_script(3);
}

#[test]
#[ignore = "long: runs MLflow 2 and scikit-learn"]
fn mlflow_2_script_runs_unmodified_on_a_laptop_and_in_a_stage() {
    run_ordinary_script(2);
}
