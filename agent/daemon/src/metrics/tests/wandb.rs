//! Tests the merger on the files of W&B runs.

use prost::Message as _;

use super::super::fixtures::{wandb_file, wandb_row, wandb_update};
use super::super::wandb_rows::{RunInfo, Timestamp, WandbRecord};
use super::*;

const RUN_FILE: &str = "wandb/offline-run-20260101_120000-abcd1234/run-abcd1234.wandb";

impl TestWorker {
    /// Returns a row that is logged `step` seconds after the start, with that value under `step_key`.
    fn row(&self, step_key: &str, step: i64, loss: &str) -> Vec<u8> {
        let at_ms = self.started_ms.saturating_add_signed(step * 1_000);
        let (time, step) = (((at_ms as f64 + 0.5) / 1e3).to_string(), step.to_string());
        wandb_row(&[("_timestamp", time.as_str()), (step_key, step.as_str()), ("loss", loss)])
    }
}

#[test]
fn growing_file_is_read_across_a_restart_and_its_torn_end_is_reported() {
    let worker = TestWorker::new();
    let rows =
        [(1, "0.9"), (2, "NaN"), (3, "0.7")].map(|(step, loss)| worker.row("_step", step, loss));
    let (file, path) = (wandb_file(&rows), format!("work/{RUN_FILE}"));
    let cut = wandb_file(&rows[..1]).len() + 10;
    worker.append(&path, &file[..cut]);
    let summary = worker.merger().poll(&[]);
    assert_eq!((worker.series(&summary), warnings(&summary)), (vec!["loss@1=0.9".into()], vec![]));

    worker.append(&path, &file[cut..file.len() - 1]);
    let summary = worker.merger().finish();
    assert_eq!(worker.series(&summary), ["loss@1=0.9", "loss@2=NaN"]);
    assert!(warnings(&summary)[0].starts_with(&format!("W&B file `{RUN_FILE}` is truncated")));
}

#[test]
fn synced_tensorboard_events_and_old_runs_add_no_points() {
    let worker = TestWorker::new();
    worker.append(EVENTS, &[worker.event(1, "loss", 0.9), worker.event(2, "loss", 0.8)].concat());
    let rows = [worker.row("global_step", 1, "0.9"), worker.row("global_step", 2, "0.8")];
    worker.append(&format!("work/{RUN_FILE}"), &wandb_file(&rows));
    worker.append("work/old/run-1.wandb", &wandb_file(&[worker.row("_step", -9, "5")]));
    assert_eq!(worker.series(&worker.merger().finish()), ["loss@1=0.9", "loss@2=0.8"]);
}

#[test]
fn wandb_dir_is_searched_wherever_it_is_in_the_workspace() {
    for (wandb_dir, path) in
        [("./.cache/", "work/.cache"), ("/tmp/logs", "tmp/logs"), ("/tmp", "tmp"), (".", "work")]
    {
        let worker = TestWorker::new();
        worker.append(&format!("{path}/{RUN_FILE}"), &wandb_file(&[worker.row("_step", 1, "0.5")]));
        let env = [("WANDB_DIR".to_owned(), wandb_dir.to_owned())].into();
        let spec = WorkerSpec { env, ..WorkerSpec::default() };
        assert!(!has_no_sources(worker.folder.path(), &spec, 32));
        assert_eq!(worker.series(&worker.merger_of(&spec).finish()), ["loss@1=0.5"], "{wandb_dir}");
    }
}

#[test]
fn summary_and_config_are_read_unless_the_run_is_old() {
    let worker = TestWorker::new();
    for (path, second, name) in [(RUN_FILE, 1, "new"), ("old/run-1.wandb", -9, "old")] {
        let start_time =
            Some(Timestamp { seconds: worker.started_ms as i64 / 1_000 + second, nanos: 0 });
        let config = wandb_update(&[
            ("_wandb", "1"),
            ("HF_TOKEN", r#""hf_12345""#),
            (name, r#"{"kind": "adam"}"#),
        ]);
        let run = Some(RunInfo { config, display_name: name.into(), start_time });
        let row = WandbRecord::decode(&worker.row("_step", second + 1, "0.5")[..]).expect("a row");
        let records = [
            WandbRecord { run, ..Default::default() },
            WandbRecord { summary: row.history.clone(), ..Default::default() },
            row,
            WandbRecord { summary: wandb_update(&[(name, "0.875")]), ..Default::default() },
        ];
        worker.append(&format!("work/{path}"), &wandb_file(&records.map(|it| it.encode_to_vec())));
    }

    let spec = WorkerSpec { secrets: vec!["TOKEN".into()], ..WorkerSpec::default() };
    let summary = worker.merger_of(&spec).finish();
    assert_eq!(worker.curves_of(&summary, "new wandb:abcd1234"), ["loss@2=0.5", "new@2=0.875"]);
    assert!(summary.values.keys().eq(["loss", "new"]));
    assert_eq!(summary.params, [("new.kind".into(), "adam".into())].into());
}
