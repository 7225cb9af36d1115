//! Builds the reports that the tests of statuses and comments render.

use runyard_leader::release::MergeForecast;
use runyard_state::entity::{
    CheckOutcome, CommitCheck, GateDecision, GateOutcome, GateVerdict, RunState, StageProgress,
    TaskState,
};
use runyard_test_state::task;
use runyard_types::{Digest, ProjectName, StageName};

use super::run_summary::{CheckReport, FailedTask, GateSummary, RunSummary, StageSummary};

pub(super) fn without_run(outcome: CheckOutcome) -> CheckReport {
    let (file, context) = ("runyard.yaml".to_owned(), "runyard/digits".to_owned());
    let check = CommitCheck { file, status_name: context, commit: "0123456789".repeat(4), outcome };
    CheckReport { check, run: None }
}

pub(super) fn follows_run(gate_approver: Option<&str>) -> CheckOutcome {
    let run = "digits-3".parse().expect("a run");
    CheckOutcome::Run { run, gate_approver: gate_approver.map(str::to_owned) }
}

/// Returns the report of the run `digits-3` in `state`, after `change`.
pub(super) fn with_run(state: RunState, change: impl FnOnce(&mut RunSummary)) -> CheckReport {
    let mut run = RunSummary {
        name: "digits-3".parse().expect("a run"),
        project: ProjectName::default_project(),
        link: "https://ci.example/#/runs/digits-3".to_owned(),
        state,
        hold: None,
        cancel_reason: None,
        changed_gates: Vec::new(),
        changed_tests: Vec::new(),
        withheld_secrets: Vec::new(),
        warnings: Vec::new(),
        remarks: Vec::new(),
        staleness: None,
        skipped_releases: None,
        forecast: MergeForecast::default(),
        stages: Vec::new(),
        gates: Vec::new(),
        failures: Vec::new(),
        has_withheld_details: false,
        device_ms: 0,
    };
    change(&mut run);
    CheckReport { run: Some(run), ..without_run(follows_run(None)) }
}

pub(super) fn name(stage: &str) -> StageName {
    stage.parse().expect("a name")
}

pub(super) fn stage(stage: &str, succeeded: u32, failed: u32, cached: usize) -> StageSummary {
    let progress = StageProgress { succeeded, failed, ..StageProgress::default() };
    StageSummary { name: name(stage), progress, cached, sweep: None, has_summary: false }
}

pub(super) fn gate(decision: GateDecision, markdown: &str) -> GateSummary {
    let outcome = GateOutcome {
        verdict: GateVerdict::Fail,
        decision,
        record: Digest::of(b"record"),
        summary: "accuracy is 3 pt lower".to_owned(),
        approver: None,
        reason: String::new(),
        champion: None,
        objections: Vec::new(),
        not_promoted: None,
        stays_on_staging: false,
        evaluation: None,
        champion_evaluation: None,
        overridden: None,
        basis: None,
        served: None,
        precedent: None,
    };
    let (stage, task) = (name("gate"), task("digits-3/gate"));
    GateSummary {
        stage,
        task,
        outcome,
        markdown: markdown.to_owned(),
        standing: None,
        baseline_role: "champion",
        champion_scores: None,
        unopened_model: None,
        question: None,
        remarks: Vec::new(),
    }
}

pub(super) fn failure(state: TaskState, reason: &str, log: &str) -> FailedTask {
    FailedTask {
        key: task("digits-3/train"),
        name: "train".to_owned(),
        state,
        reason: reason.to_owned(),
        rank: Some(0),
        is_log_complete: true,
        is_overlap_check: false,
        log: log.to_owned(),
    }
}
