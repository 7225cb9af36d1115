//! Reads the parts of a comment that are not in the state: gates' reports, log lines and what
//! merging will do. A part that cannot be read is left out, because the comment is still useful.

use std::time::Duration;

use futures::future::join_all;
use runyard_evaluation::gate::{ChampionCheck, Remark};
use runyard_evaluation::results::without_cell_values;
use runyard_leader::release::merge_forecast;
use runyard_pipeline::OverlapCheck;
use runyard_proto::v1::{LogRecord, LogsRequest};
use runyard_state::entity::ObjectionKind;
use runyard_text::{
    FAILURE_CONTEXT_LINES_MAX, FAILURE_CONTEXT_LINES_MIN, Sanitiser, TailScreen, failure_lines,
};
use runyard_transport::task::blocking;
use tokio::sync::mpsc;

use super::run_summary::{CheckReport, FailedTask, GateSummary, RunSummary};
use crate::context::CiContext;

/// Number of lines shown per log.
const LOG_LINES: usize = 15;
/// Maximum number of bytes shown per log, however long its lines are.
const LOG_BYTES_MAX: usize = 3_000;
/// Timeout for reading a log, which may have to come from its node.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Fills in the reports, the logs and the forecast. The state that `ctx` reads must contain its run.
pub(super) async fn add(ctx: CiContext, mut report: CheckReport, is_public: bool) -> CheckReport {
    if let Some(run) = &mut report.run {
        if is_public {
            make_public(&ctx, run).await;
        } else {
            join_all(run.gates.iter_mut().map(|gate| add_gate_report(&ctx, gate, is_public))).await;
            join_all(run.failures.iter_mut().map(|task| add_log(&ctx, task))).await;
        }
        add_forecast(ctx, run).await;
    }
    report
}

/// Fills in the gates' figures, and removes every text that may quote a log or name an example.
pub(super) async fn make_public(ctx: &CiContext, run: &mut RunSummary) {
    let is_public = true;
    join_all(run.gates.iter_mut().map(|gate| add_gate_report(ctx, gate, is_public))).await;
    run.has_withheld_details = run.may_quote();

    for task in &mut run.failures {
        task.log.clear();
        // An overlap's reason is a count, by which the headline recognizes it.
        if !(task.is_overlap_check && OverlapCheck::is_limit_exceeded(&task.reason)) {
            task.reason = public_reason(&task.reason).to_owned();
        }
    }

    for gate in &mut run.gates {
        gate.remarks.retain(|remark| remark.is_warning() && !remark.title.is_empty());
        for remark in &mut gate.remarks {
            remark.text = format!("The gate's report warns: {}.", remark.title);
        }

        let cause = gate.waiting_cause().to_owned();
        let outcome = &mut gate.outcome;
        let doubts = outcome.objections.iter_mut();
        for doubt in doubts.filter(|it| it.kind == ObjectionKind::ChampionScoresWorse) {
            doubt.message.clone_from(&cause);
        }
        if !outcome.objections.is_empty() {
            outcome.summary = format!("{cause}\n{}", outcome.summary);
        }
    }
}

/// Returns the start of `reason` if that says how the process ended. The rest, and other reasons, may
/// quote a log or a file.
fn public_reason(reason: &str) -> &str {
    let start = reason.split([':', ';', '(', '\n']).next().unwrap_or_default().trim_end();
    let endings = ["exit status ", "killed by signal ", "timed out after ", "out of memory"];
    if endings.iter().any(|ending| start.starts_with(ending)) { start } else { "" }
}

async fn add_forecast(ctx: CiContext, run: &mut RunSummary) {
    let (project, name) = (run.project.clone(), run.name.clone());
    let forecast = blocking(move || {
        let state = &ctx.replicated.local_view().state;
        merge_forecast(&*ctx.store, state, state.run(&project, &name)?)
    });
    run.forecast = forecast.await.ok().flatten().unwrap_or_default();
}

async fn add_gate_report(ctx: &CiContext, gate: &mut GateSummary, is_public: bool) {
    if is_public {
        "see the gate's report".clone_into(&mut gate.outcome.summary);
    }

    let (ctx, key) = (ctx.clone(), gate.task.clone());
    let Ok(Some(record)) = blocking(move || ctx.host.decision_record(&key)).await else {
        // The record may hold a warning, so the headline must not advise a merge without it.
        let text = format!("The report of {} could not be read; see runyard gate show.", gate.task);
        gate.remarks = vec![Remark::warning("the report is missing", text)];
        return;
    };

    if is_public {
        gate.markdown = record.render_public_markdown();
        gate.outcome.summary = record.public_summary();
    } else {
        gate.markdown = record.render_markdown();
    }
    gate.standing = record.standing();
    gate.baseline_role = record.spec.champion_role();
    gate.champion_scores = record.champion_check.as_ref().and_then(ChampionCheck::scores_line);
    gate.unopened_model = record.unopened_model.as_ref().map(|it| it.warning.title.clone());
    gate.question = record.questions.first().map(|it| it.title.clone());
    gate.remarks = record.unopened_model.iter().map(|it| it.warning.clone()).collect();
    gate.remarks.extend(record.statistical_remarks());
    gate.remarks.extend(record.remarks);
    for remark in &mut gate.remarks {
        remark.text = without_cell_values(&remark.text);
    }
}

async fn add_log(ctx: &CiContext, task: &mut FailedTask) {
    // A distributed task's `log` may already hold the error of its first failing rank, which says
    // more than the end of its log.
    if !task.log.is_empty() {
        task.log = last_lines(&Sanitiser::default().push(task.log.as_bytes())).to_owned();
        return;
    }

    let Some(rank) = task.rank else { return };
    let request = LogsRequest {
        project: task.key.project.to_string(),
        target: task.key.to_string(),
        worker: Some(rank),
        tail_lines: FAILURE_CONTEXT_LINES_MIN as u64,
        ..LogsRequest::default()
    };

    let (sink, mut records) = mpsc::channel(16);
    let mut screen = TailScreen::new(FAILURE_CONTEXT_LINES_MAX, 2 * LOG_BYTES_MAX);
    let collect = async {
        while let Some(record) = records.recv().await {
            let Ok(LogRecord { data, .. }) = record else { continue };
            let no_tag = &();
            screen.push(&data, no_tag);
        }
    };
    let read = futures::future::join(ctx.host.read_logs(request, sink), collect);
    // After a timeout, the lines so far are the last ones that can be had.
    let _ = tokio::time::timeout(LOG_TIMEOUT, read).await;

    let mut sanitiser = Sanitiser::default();
    let lines: Vec<String> =
        screen.finish().iter().map(|line| sanitiser.push(&line.bytes)).collect();
    let text = failure_lines(lines, LOG_LINES).concat();
    task.log = last_bytes(text.trim_end(), LOG_BYTES_MAX).to_owned();
}

fn last_lines(text: &str) -> &str {
    let text = last_bytes(text.trim_end(), LOG_BYTES_MAX);
    text.rmatch_indices('\n').nth(LOG_LINES - 1).map_or(text, |(offset, _)| &text[offset + 1..])
}

fn last_bytes(text: &str, bytes_max: usize) -> &str {
    (text.len().saturating_sub(bytes_max)..)
        .find_map(|offset| text.get(offset..))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_reason_says_only_how_the_process_ended() {
        for (reason, expected) in [
            ("exit status 1", "exit status 1"),
            ("exit status 1: KeyError: 'patient-42'", "exit status 1"),
            ("out of memory (peak 2 GiB); request more", "out of memory"),
            ("row patient-42 has no label: exit status 1", ""),
        ] {
            assert_eq!(public_reason(reason), expected);
        }
    }

    #[test]
    fn log_is_cut_to_its_last_lines_and_bytes() {
        let lines: String = (1..=40).map(|number| format!("line {number}\n")).collect();
        let tail = last_lines(&lines);
        assert!(tail.starts_with("line 26\n") && tail.ends_with("\nline 40"), "{tail}");
        let long = "ü".repeat(LOG_BYTES_MAX) + "!";
        assert_eq!(last_lines(&long).len(), LOG_BYTES_MAX - 1);
        assert_eq!(last_lines(""), "");
    }
}
