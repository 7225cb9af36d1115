//! Tests the loggers of real training frameworks, and sweeps and conditions that read their metrics.

use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::{Value, json};

use super::mlflow::mlflow_python;
use super::tensorboard::{curves, first_task};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(900);

const SCRIPTS: [(&str, &str); 4] = [
    ("trainer.py", include_str!("frameworks/trainer.py")),
    ("fit.py", include_str!("frameworks/fit.py")),
    ("writers.py", include_str!("frameworks/writers.py")),
    ("offline.py", include_str!("frameworks/offline.py")),
];
const HEADER: &str = r#"version: 3
name: t
defaults:
  env: { MLFLOW_DISABLE_TELEMETRY: "true", HF_HUB_OFFLINE: "1", OMP_NUM_THREADS: "1" }
stages:
"#;

/// A cluster that has run a pipeline as `t-1`.
struct FinishedRun {
    cluster: Cluster,
    run: Value,
}

impl FinishedRun {
    /// Runs `stages`, in which `PYTHON` has the frameworks. Reports a skip if there is none.
    fn of(stages: &str) -> Option<Self> {
        let pipeline = format!("{HEADER}{stages}").replace("PYTHON", &mlflow_python(3)?);
        let cluster = Cluster::builder(BINARY).agents(1).start();
        let folder = cluster.folder("code");
        write_files(&folder, &SCRIPTS);
        write_files(&folder, &[("runyard.yaml", &pipeline)]);
        cluster.cli(&folder, &["run", "-d"]).exits(0);
        let this = Self { run: cluster.wait_over("t-1", OVER), cluster };
        let log = this.log("t-1");
        assert_eq!(this.run["state"], "succeeded", "{log}");
        assert!(!log.contains("View run") && !log.contains("Retrying"), "{log}");
        Some(this)
    }

    fn log(&self, target: &str) -> String {
        self.cluster.cli(self.cluster.root(), &["logs", target]).to_string()
    }

    fn metrics(&self, stage: &str) -> &Value {
        let task = first_task(&self.run, stage);
        assert!(task["state"] == "succeeded" && task["warning"] == "", "{task}");
        &task["metrics"]
    }

    #[track_caller]
    fn wait_for_steps(&self, target: &str, name: &str, expected: &[u32]) {
        wait_for(&format!("the steps of {name} in {target}"), Duration::from_secs(60), || {
            let answer = self.cluster.cli(self.cluster.root(), &["metrics", target, "-o", "json"]);
            let all = curves(&answer.exits(0));
            let steps = all[name].as_array().into_iter().flatten().map(|point| point[0].clone());
            if steps.collect::<Value>() == json!(expected) { Ok(()) } else { Err(all.to_string()) }
        });
    }
}

#[test]
#[ignore = "long: runs Hugging Face's Trainer"]
fn trainer_reports_to_mlflow_and_to_tensorboard() {
    let stages = r#"
  mlflow: { run: PYTHON trainer.py mlflow }
  board: { run: PYTHON trainer.py tensorboard }
  both:
    needs: [mlflow, board]
    if: mlflow.metrics["eval_loss"] > 0.0 && board.metrics["eval/loss"] > 0.0
    run: PYTHON trainer.py mlflow tensorboard
"#;
    let Some(done) = FinishedRun::of(stages) else { return };
    let (mlflow, board) = (["loss", "eval_loss"], ["train/loss", "eval/loss"]);
    for (stage, [loss, eval]) in
        [("mlflow", mlflow), ("board", board), ("both", mlflow), ("both", board)]
    {
        let target = format!("t-1/{stage}");
        let log = done.log(&target);
        let expected = log.split("expected ").nth(1).and_then(|it| it.split_whitespace().next());
        let expected: f32 = expected.and_then(|it| it.parse().ok()).expect("the last loss");
        assert_eq!(done.metrics(stage)[eval].as_f64().map(|it| it as f32), Some(expected));
        done.wait_for_steps(&target, loss, &[1, 2, 3, 4, 5, 6]);
        done.wait_for_steps(&target, eval, &[3, 6]);
    }
}

#[test]
#[ignore = "long: runs Lightning"]
fn lightning_loggers_feed_sweeps_conditions_and_the_cache() {
    let sweep = |logger: &str| {
        format!(
            r#"
  {logger}:
    run: PYTHON fit.py {logger}
    tune:
      metric: {{ name: val_loss, goal: min }}
      parameters: {{ x: {{ values: [2, 9] }} }}
      start-with: [{{ x: 2 }}, {{ x: 9 }}]
      trials: 2
      parallel: 1
      early-stop: {{ type: asha, min-step: 1, max-step: 3, eta: 3 }}"#
        )
    };
    let later = r#"
  both: { run: PYTHON fit.py mlflow tensorboard }
  later:
    needs: [both]
    if: both.metrics["val_loss"] == 1.0
    run: echo it ran
    cache: false
"#;
    let stages = format!("{}{}{later}", sweep("mlflow"), sweep("tensorboard"));
    let Some(done) = FinishedRun::of(&stages) else { return };
    let cli = |args: &[&str]| done.cluster.cli(&done.cluster.folder("code"), args).exits(0);
    for logger in ["mlflow", "tensorboard"] {
        let sweep = cli(&["sweep", "show", &format!("t-1/{logger}"), "-o", "json"]).json();
        assert_eq!(sweep["best"]["value"], 2.0, "{sweep}");
        let bad = &sweep["trials"][1];
        assert!(bad["status"] == "stopped" && bad["stopped_step"] == 1, "{sweep}");
    }
    done.wait_for_steps("t-1/both", "train_loss", &[0, 1, 2, 3, 4, 5]);
    done.wait_for_steps("t-1/both", "val_loss", &[1, 3, 5]);
    assert!(done.log("t-1/later").contains("it ran"));

    cli(&["run", "-d"]);
    let again = done.cluster.wait_over("t-2", OVER);
    let both = first_task(&again, "both");
    assert!(both["cached"] == true && both["metrics"] == *done.metrics("both"), "{both}");
    assert!(done.log("t-2/later").contains("it ran"));
}

#[test]
#[ignore = "long: runs torch, tensorboardX and TensorBoard"]
fn scalars_of_each_tensorboard_writer_are_read() {
    let Some(done) = FinishedRun::of("  write: { run: PYTHON writers.py }\n") else { return };
    let mut expected = json!({
        "torch/tensor": 0.1,
        "torch/double": 0.123_456_789_012,
        "train/epoch_loss": 0.3,
        "validation/epoch_loss": 0.4,
    });
    for writer in ["torch", "x"] {
        let each = [("simple", 0.9), ("group/train", 0.25), ("group/other", 0.5), ("best", 0.75)];
        for (name, value) in each {
            expected[format!("{writer}/{name}")] = value.into();
        }
    }
    assert_eq!(*done.metrics("write"), expected);
}

#[test]
#[ignore = "long: runs W&B offline"]
fn offline_wandb_runs_feed_curves_and_sweeps() {
    let stages = r#"
  log:
    run: PYTHON offline.py log
    env: { OFFLINE, WANDB_DIR: .cache }
  synced:
    run: PYTHON offline.py synced
    env: { OFFLINE }
  search:
    run: PYTHON offline.py folds
    env: { OFFLINE }
    tune:
      metric: { name: val.loss, goal: min, summary: best, runs: mean }
      parameters: { x: { values: [2, 9] } }
      start-with: [{ x: 2 }, { x: 9 }]
      trials: 2
      parallel: 1
      early-stop: { by: reports, min-step: 2, max-step: 3 }
"#;
    let offline = r#"WANDB_MODE: offline, WANDB_ERROR_REPORTING: "false""#;
    let Some(done) = FinishedRun::of(&stages.replace("OFFLINE", offline)) else { return };

    let metrics = done.metrics("log").as_object().expect("a map");
    assert_eq!(
        metrics.keys().collect::<Vec<_>>(),
        ["diverged", "flag", "loss", "test_acc", "val.top.1"]
    );
    assert!(metrics["loss"] == 0.25 && metrics["val.top.1"] == 4.0, "{metrics:?}");
    done.wait_for_steps("t-1/log", "loss", &[1, 2, 3, 4]);
    done.wait_for_steps("t-1/synced", "val/loss", &[100, 200, 300]);

    let compared = done.cluster.cli(done.cluster.root(), &["compare", "t-1", "-o", "json"]);
    assert_eq!(compared.exits(0).json()["items"][0]["summary"]["params"]["optimizer.lr"], "0.1");

    let show = ["sweep", "show", "t-1/search", "-o", "json"];
    let sweep = done.cluster.cli(done.cluster.root(), &show).exits(0).json();
    let (good, bad) = (&sweep["trials"][0], &sweep["trials"][1]);
    assert!(good["value"] == 2.5 && good["last_value"] == 3.5, "{sweep}");
    assert!(bad["status"] == "stopped" && bad["stopped_step"] == 2, "{sweep}");
}
