//! Tests the text of pull request comments.

use runyard_state::entity::{
    CheckOutcome, GateDecision, Objection, ObjectionKind, RunState, TaskState,
};

use crate::outbox::comment::render;
use crate::outbox::run_summary::{CheckReport, HoldReason, SweepResult};
use crate::outbox::testing::{failure, follows_run, gate, name, stage, with_run, without_run};

const TABLE: &str =
    "### Gate: ❌ fail\n\n| check | verdict |\n| --- | --- |\n| accuracy | ❌ fail |\n";
const HOSTILE: &str = "@team #1 <img src=x> [a](https://evil.example) \u{1b}[31m\u{202e}\n\
                       ````\n# heading\n /runyard run 0123456";

/// Renders without a size limit, and makes zero-width spaces visible.
fn shown(reports: &[CheckReport]) -> String {
    render(reports, usize::MAX).replace('\u{200b}', "°")
}

fn rejected(table: &str, log: &str) -> CheckReport {
    with_run(RunState::Failed, |run| {
        run.changed_gates = vec![name("gate")];
        run.gates = vec![gate(GateDecision::Rejected, table)];
        run.failures = vec![failure(TaskState::Failed, "exit status 1", log)];
        run.stages = vec![stage("data", 1, 0, 1), stage("train", 7, 1, 3), stage("gate", 0, 1, 0)];
        let releases = vec!["promotion to digits@champion".into(), "deployment (serve)".into()];
        run.skipped_releases = Some((releases, "this run is for a pull request".into()));
        run.withheld_secrets = vec!["HF_TOKEN".into()];
        run.device_ms = 5_400_000;
    })
}

#[test]
fn sweep_shows_its_winner_as_text_and_is_one_row() {
    let report = with_run(RunState::Succeeded, |run| {
        run.stages = vec![stage("search", 1, 0, 4)];
        let winner = Some("trial 7 is best (x=<b>)".to_owned());
        run.stages[0].sweep = Some(SweepResult { tasks: 60, winner });
    });
    let body = shown(&[report]);
    assert!(body.contains("Sweep search: trial 7 is best") && !body.contains("<b>"), "{body}");
    assert!(body.contains("`runyard sweep show digits-3/search`"), "{body}");
    assert!(body.ends_with("| search | succeeded | 4 of 60 |"), "{body}");
}

#[test]
fn stages_with_a_summary_are_linked_above_the_fold() {
    let mut report = rejected(TABLE, "");
    let stages = &mut report.run.as_mut().expect("a run").stages;
    stages[..2].iter_mut().for_each(|stage| stage.has_summary = true);

    let body = shown(&[report]);
    let (unfolded, _) = body.split_once("<details>").expect("a fold");
    let run = "https://ci.example/#/runs/digits-3";
    let line = format!("Read the summary of [data]({run}?stage=data), [train]({run}?stage=train).");
    assert!(unfolded.contains(&line), "{body}");
}

#[test]
fn finished_run_shows_warning_verdict_failure_and_stages() {
    insta::assert_snapshot!(shown(&[rejected(TABLE, "ValueError: bad shape")]), @r"
    ## ❌ Do not merge: model rejected (the gates changed)

    accuracy is 3 pt lower.

    > ⚠️ **This pull request changes how it is judged**: gate in runyard.yaml, or the `seeds`, `overlap`, `results`, `if` or `needs` before it. The status cannot succeed until an operator has reviewed the change and run `runyard approve digits-3`.

    ### ❌ runyard/digits: model rejected

    [digits-3](https://ci.example/#/runs/digits-3) · commit 012345678901 · runyard.yaml · 1.50 GPU-hours

    #### Gate: ❌ fail

    | check | verdict |
    | --- | --- |
    | accuracy | ❌ fail |

    <details>
    <summary>Details</summary>

    **train** failed: exit status 1

    ```text
    ValueError: bad shape
    ```

    | Stage | Result | From the cache |
    |---|---|---|
    | data | succeeded | yes |
    | train | 1 failed, 7 succeeded | 3 of 8 |
    | gate | failed | – |

    Skipped because this run is for a pull request: promotion to digits@°champion, deployment (serve).

    Secrets withheld from this run: HF_TOKEN

    </details>
    ");
}

#[test]
fn waiting_fork_and_invalid_file_get_one_section_each() {
    let fork = with_run(RunState::Queued, |run| run.hold = Some(HoldReason::Approval));
    let invalid = without_run(CheckOutcome::Failed("the file is invalid\n3 | stagez:".into()));
    insta::assert_snapshot!(shown(&[fork, invalid]), @r"
    ## ❌ Do not merge: cannot run

    runyard/digits: the file is invalid.

    ### ⏳ runyard/digits: waiting for approval

    [digits-3](https://ci.example/#/runs/digits-3) · commit 012345678901 · runyard.yaml

    This commit comes from a fork. To run it after a review, use `runyard approve digits-3`, or comment `/runyard run 0123456789012345678901234567890123456789` if you have write access.

    ### ❌ runyard/digits: cannot run

    commit 012345678901 · runyard.yaml

    ```text
    the file is invalid
    3 | stagez:
    ```
    ");
}

#[test]
fn warning_comes_before_all_sections_and_names_the_approver() {
    let mut approved = rejected(TABLE, "");
    approved.check.outcome = follows_run(Some("operator"));
    let body = shown(&[with_run(RunState::Running, |_| {}), approved]);
    let (opening, _) = body.split_once("### ").expect("a section");
    assert!(opening.contains("> ⚠️") && opening.contains("approved by operator."), "{body}");
}

#[test]
fn hostile_text_stays_text() {
    let mut report = with_run(RunState::Cancelled, |run| {
        run.cancel_reason = Some(HOSTILE.into());
        run.changed_gates = vec![name("gate")];
        run.gates = vec![gate(GateDecision::Refused, "")];
        run.gates[0].outcome.reason = HOSTILE.into();
        run.failures = vec![failure(TaskState::Failed, HOSTILE, HOSTILE)];
        run.forecast.sentences = vec![HOSTILE.into()];
        run.failures[0].name = HOSTILE.into();
        run.skipped_releases = Some((vec![HOSTILE.into()], HOSTILE.into()));
    });
    (report.check.file, report.check.status_name) = (HOSTILE.into(), HOSTILE.into());
    report.check.outcome = follows_run(Some(HOSTILE));
    let body = shown(&[report, without_run(CheckOutcome::Failed(HOSTILE.into()))]);
    assert!(!body.contains(['\u{1b}', '\u{202e}']), "{body}");
    assert!(!body.lines().any(|line| line.trim_start().starts_with("/runyard")), "{body}");
    let parts: Vec<&str> = body.split("\n`````").collect();
    assert_eq!(parts.len(), 5, "two code blocks: {body}");
    let outside: String = parts.into_iter().step_by(2).collect();
    for markup in ["@team", "#1", "<img", "[a](", "https://evil", "\n# heading", "``"] {
        assert!(!outside.contains(markup), "`{markup}` in {outside}");
    }
}

#[test]
fn long_comment_loses_logs_then_tables_but_never_verdict_or_warning() {
    let table = format!("{TABLE}{}", "| a row | ❌ fail |\n".repeat(100));
    let reports = [rejected(&table, &"a log line\n".repeat(200))];
    for (chars_max, has_log, has_table) in
        [(65_536, true, true), (3_000, false, true), (1_000, false, false)]
    {
        let body = render(&reports, chars_max);
        assert!(body.chars().count() <= chars_max, "{body}");
        assert_eq!((body.contains("a log line"), body.contains("a row")), (has_log, has_table));
        assert!(body.contains("> ⚠️") && body.contains(": model rejected"), "{body}");
        assert!(has_table || body.contains("accuracy is 3 pt lower"), "{body}");
    }
}

#[test]
fn gate_that_waits_for_an_objection_is_not_called_inconclusive() {
    let mut gate = gate(GateDecision::Waiting, TABLE);
    let message = "it restores <b>digits-1".to_owned();
    gate.outcome.summary.insert_str(0, &format!("{message}\n"));
    gate.outcome.objections.push(Objection { kind: ObjectionKind::Restores, message });
    let report = with_run(RunState::Running, |run| run.gates.push(gate));

    let status = crate::outbox::status::render(&report).description;
    assert!(
        status.starts_with("restores an earlier release; waiting for `runyard approve"),
        "{status}"
    );
    let body = shown(&[report]);
    assert!(body.contains(": restores an earlier release, waiting for an approver"), "{body}");
    assert!(body.contains("gate needs approval: it restores"), "{body}");
    assert!(!body.contains("inconclusive") && !body.contains("<b>"), "{body}");
}

#[test]
fn gate_that_passes_without_moving_its_alias_says_so() {
    let mut gate = gate(GateDecision::Passed, TABLE);
    gate.outcome.not_promoted = Some("the alias stays".to_owned());
    let report = with_run(RunState::Succeeded, |run| run.gates.push(gate));

    assert_eq!(
        crate::outbox::status::render(&report).description,
        "digits-3 succeeded, but the alias stays"
    );
    assert!(shown(&[report]).contains("Not promoted: the alias stays."));
}

#[test]
fn table_in_a_log_does_not_start_the_fold() {
    let body = shown(&[rejected("", "start\n\n| a |\n| - |\n\nend")]);
    assert!(body.contains("| gate | failed | – |\n\n<details>"), "{body}");
}
