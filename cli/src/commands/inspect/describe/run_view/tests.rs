//! Tests for the detail view of runs, tasks and attempts.

use super::*;

fn run() -> v1::Run {
    let worker = v1::Worker {
        key: "d-1/train[1].2:0".into(),
        node: "gpu-01".into(),
        exit_code: Some(1),
        memory_peak_bytes: 2_000_000_000,
        log_bytes: 1_234,
        devices: vec!["GPU-0".into()],
        ..Default::default()
    };
    let attempt = |number: u32, outcome: &str, workers: Vec<v1::Worker>| v1::Attempt {
        key: format!("d-1/train[1].{number}"),
        state: "finished".into(),
        outcome: outcome.into(),
        reason: "exit status 1".into(),
        workers,
        started_ms: 1_000,
        ended_ms: 5_000,
        released: number == 1,
        ..Default::default()
    };
    let task = |index: u32, state: &str| v1::Task {
        key: format!("d-1/train[{index}]"),
        label: format!("seed={index}"),
        state: state.into(),
        started_ms: 1_000,
        ended_ms: 5_000,
        metrics: [("loss".to_owned(), 0.25)].into_iter().collect(),
        ..Default::default()
    };
    let failed = v1::Task {
        attempts: vec![attempt(1, "failure", Vec::new()), attempt(2, "failure", vec![worker])],
        reason: "exit status 1".into(),
        ..task(1, "failed")
    };
    let stage = v1::Stage {
        name: "train".into(),
        kind: "task".into(),
        state: "failed".into(),
        tasks: vec![task(0, "succeeded"), failed],
        ..Default::default()
    };
    v1::Run {
        name: "d-1".into(),
        state: "failed".into(),
        created_ms: 500,
        started_ms: 1_000,
        ended_ms: 5_000,
        principal: "ada".into(),
        stages: vec![stage],
        ..Default::default()
    }
}

fn look() -> RenderOptions {
    RenderOptions { now_ms: 10_000, wide: false, width: None, color: false }
}

#[test]
fn a_run_with_its_tasks() {
    insta::assert_snapshot!(RunView::new(run()).text(&look()).expect("text"));
}

#[test]
fn long_task_reason_wraps_below_its_row() {
    let mut run = run();
    run.stages[0].tasks[1].reason =
        "the difference is -8.40 pt: lower than the champion by more than the margin".into();
    let look = RenderOptions { width: Some(60), ..look() };
    let text = RunView::new(run).text(&look).expect("text");
    let below =
        "  the difference is -8.40 pt: lower than the champion by\n  more than the margin\n";
    assert!(text.contains(below), "{text}");
}

#[test]
fn run_view_shows_gpu_time_energy_and_cpu_time() {
    let spent =
        v1::Run { device_ms: 11_520_000, energy_joules: Some(7_560_000), cpu_ms: 90_000, ..run() };
    let text = RunView::new(spent).text(&look()).expect("text");
    assert!(text.contains("3h12m of GPU time, 2.1 kWh, 1m30s of CPU time\n"), "{text}");
}

#[test]
fn run_view_shows_gpu_cost_per_run_and_stage() {
    let euros = |micros| [("EUR".to_owned(), micros)].into();
    let mut run = v1::Run { device_ms: 11_520_000, cost_micros: euros(8_000_000), ..run() };
    run.stages[0].cost_micros = euros(7_500_000);
    let told = |run: &v1::Run| RunView::new(run.clone()).text(&look()).expect("text");
    assert!(told(&run).contains("8.00 EUR, 3h12m of GPU time\n"), "{}", told(&run));
    let judge =
        v1::Stage { name: "judge".into(), cost_micros: euros(500_000), ..run.stages[0].clone() };
    run.stages.push(judge);
    let both = "8.00 EUR (train 7.50 EUR, judge 0.50 EUR), 3h12m of GPU time\n";
    assert!(told(&run).contains(both), "{}", told(&run));
}

#[test]
fn a_task_shows_its_attempts_and_workers() {
    let target = RunTarget { run: "d-1".into(), subpath: "train[1]".into() };
    let view = RunView::for_target(run(), &target).expect("is there");
    assert_eq!(view.names(), ["d-1/train[1]"]);
    insta::assert_snapshot!(view.text(&look()).expect("text"));
}

#[test]
fn large_run_view_details_only_tasks_needing_attention() {
    let mut run = run();
    let good = run.stages[0].tasks[0].clone();
    run.stages[0].tasks.extend(
        (2..60).map(|index| v1::Task { key: format!("d-1/train[{index}]"), ..good.clone() }),
    );
    let text = RunView::new(run).text(&look()).expect("text");
    assert!(text.contains("\nd-1/train[1]\n"), "the one that failed: {text}");
    assert!(text.contains("train: 59 more tasks; `runyard describe d-1/train[0]`"), "{text}");
    assert!(text.lines().count() < 90, "{text}");
}

#[test]
fn describing_missing_stage_is_not_found() {
    let target = RunTarget { run: "d-1".into(), subpath: "eval".into() };
    assert_eq!(
        RunView::for_target(run(), &target).expect_err("no eval").kind,
        runyard_errors::CliErrorKind::NotFound
    );
}

#[test]
fn attempt_shows_resume_checkpoint_and_lost_work() {
    let point = |attempt: &str, step: &str| v1::Checkpoint {
        attempt: attempt.into(),
        step: step.into(),
        saved_ms: 1_000,
    };
    let attempt = v1::Attempt {
        from: Some(point("d-1/train.1", "step-5")),
        saved: Some(point("d-1/train.2", "step-9")),
        lost_ms: Some(95_000),
        ..Default::default()
    };
    assert_eq!(
        describe_checkpoints(&attempt),
        "resumed from step-5 of d-1/train.1, last checkpoint step-9 at 1970-01-01T00:00:01.000Z, 1m35s of work lost"
    );
    let none = v1::Attempt { lost_ms: Some(5_000), ..Default::default() };
    assert_eq!(describe_checkpoints(&none), "saved no checkpoint, 5s of work lost");
    assert_eq!(describe_checkpoints(&v1::Attempt::default()), "");
}

#[test]
fn csv_lists_every_trial_of_a_sweep() {
    let mut run = run();
    run.stages[0].sweep = Some(Default::default());
    let csv = RunView::new(run).table(&look()).csv();
    assert!(csv.contains("train[0]") && csv.contains("train[1]"), "{csv}");
}
