//! Formats short summaries of stages.

use std::cmp::Reverse;

use runyard_proto::v1;
use runyard_types::states::{TaskStatus, WorkerStatus};

use crate::approval::awaits_approval;
use crate::glyph::stage_state_label;
use crate::{count, describe_sweep_progress, duration, escape_controls, glyph, wrap_with_indent};

/// Summarizes a stage's state. Includes the elapsed time if the stage has ended or `now_ms` is
/// non-zero. A `now_ms` of 0 selects plain mode, for text that is printed once and not redrawn.
pub(super) fn summarize_stage(stage: &v1::Stage, now_ms: u64) -> String {
    if awaits_approval(stage) {
        return escape_controls(&stage.reason);
    }
    if let Some(sweep) = &stage.sweep
        && !stage.tasks.is_empty()
    {
        return summarize_sweep(stage, sweep, now_ms);
    }

    let tasks = &stage.tasks;
    let mut summary = escape_controls(stage_state_label(stage));
    let has_failed =
        |task: &&v1::Task| task.state == TaskStatus::Failed || task.state == TaskStatus::Error;
    let failed_count = tasks.iter().filter(has_failed).count();
    if let Some(first) = tasks.iter().find(has_failed)
        && stage.has_shards
        && TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_final)
    {
        let (first, more) =
            (escape_controls(&first.label), if failed_count > 1 { ", …" } else { "" });
        summary
            .push_str(&format!(" in {failed_count} of {} shards (`{first}`{more})", tasks.len()));
    } else if tasks.len() > 1 && stage.task_counts.iter().any(is_unsuccessful) {
        let counts = stage.task_counts.iter().map(|it| format!("{} {}", it.tasks, it.state));
        summary
            .push_str(&format!(" ({})", escape_controls(&counts.collect::<Vec<_>>().join(", "))));
    } else if tasks.len() > 1 {
        let finished_count = tasks.iter().filter(|task| task.ended_ms > 0).count();
        summary.push_str(&format!(" {finished_count}/{}", tasks.len()));
    }

    let cached_count = tasks.iter().filter(|task| task.cached).count();
    if cached_count > 0 && cached_count == tasks.len() {
        summary.push_str(" from the cache");
        let reason =
            tasks.first().map(|task| escape_controls(&task.cache_reason)).unwrap_or_default();
        if !reason.is_empty() {
            summary.push_str(&format!(" ({reason})"));
        }
        summary.extend(check_result(stage).map(|result| format!(": {}", escape_controls(result))));
        return summary;
    }

    if stage.has_shards && cached_count > 0 {
        summary.push_str(&format!(" ({cached_count} from the cache)"));
    }

    let attempt =
        tasks.iter().filter(|task| task.ended_ms == 0).find_map(|task| task.attempts.last());
    if let Some(attempt) = attempt {
        let nodes: Vec<String> =
            attempt.workers.iter().map(|worker| escape_controls(&worker.node)).collect();
        if !nodes.is_empty() {
            summary.push_str(&format!(" on {}", nodes.join(", ")));
        }
        let is_uploading = |worker: &v1::Worker| worker.phase == WorkerStatus::Publishing;
        if tasks.len() == 1 && attempt.workers.first().is_some_and(is_uploading) {
            summary.push_str(": uploading its result");
        }
        if let Some(worker) = slowest_preparing_worker(&attempt.workers) {
            // In plain mode every change prints a line, so omit details such as pip's output.
            let short_detail = if now_ms > 0 { None } else { worker.detail.split(": ").next() };
            summary.push_str(&format!(
                ": {}",
                escape_controls(short_detail.unwrap_or(&worker.detail))
            ));
        }
    }

    let started =
        tasks.iter().map(|task| task.started_ms).filter(|at_ms| *at_ms > 0).min().unwrap_or(0);
    let ended = tasks.iter().map(|task| task.ended_ms).max().unwrap_or(0);
    let has_ended = tasks.iter().all(|task| task.ended_ms > 0);
    // Gates and deployments run on the coordinator, so they have no start time.
    if has_ended && ended > 0 && started > 0 {
        summary.push_str(&format!(" in {}", duration(ended, started, ended)));
    } else if now_ms > 0 && started > 0 {
        summary.push_str(&format!(" {}", duration(now_ms, started, /* end_ms */ 0)));
    }

    let reason = check_result(stage).unwrap_or(reason(stage));
    let reason = if stage.kind == "gate" { reason.lines().next().unwrap_or("") } else { reason };
    if !reason.is_empty() {
        summary.push_str(&format!(": {}", escape_controls(reason)));
    }
    summary
}

fn is_unsuccessful(counted: &v1::TaskCount) -> bool {
    TaskStatus::parse(&counted.state).is_some_and(|it| it.is_final() && it != TaskStatus::Succeeded)
}

/// Returns a worker that reports a step of its preparation: the one with most left to fetch, or else
/// the first.
pub(super) fn slowest_preparing_worker<'a>(
    workers: impl IntoIterator<Item = &'a v1::Worker>,
) -> Option<&'a v1::Worker> {
    workers
        .into_iter()
        .filter(|worker| worker.phase == WorkerStatus::Preparing && !worker.detail.is_empty())
        .min_by_key(|worker| {
            Reverse(worker.download.map(|it| it.total_bytes.saturating_sub(it.done_bytes)))
        })
}

/// Returns what a stage of data checks did, if they passed.
fn check_result(stage: &v1::Stage) -> Option<&str> {
    let result = stage.tasks.first()?.check_result.as_str();
    (stage.state == TaskStatus::Succeeded && !result.is_empty()).then_some(result)
}

/// Summarizes a sweep that has started. What its single trials do is left to `runyard sweep show`.
fn summarize_sweep(stage: &v1::Stage, sweep: &v1::SweepProgress, now_ms: u64) -> String {
    let mut summary = escape_controls(&stage.state);
    match stage_start_and_end_ms(stage) {
        (0, _) => {}
        (_, 0) if now_ms == 0 => {}
        (started, 0) => summary.push_str(&format!(" {}", duration(now_ms, started, 0))),
        (started, ended) => summary.push_str(&format!(" in {}", duration(0, started, ended))),
    }
    if stage.state == TaskStatus::Succeeded && stage.tasks.iter().all(|task| task.cached) {
        summary.push_str(" from the cache");
    }

    summary.push_str(&format!(": {}", describe_sweep_progress(sweep)));
    if !stage.reason.is_empty() {
        summary.push_str(&format!("; {}", escape_controls(&stage.reason)));
    }
    summary
}

/// Returns when a stage's first task started and when the stage ended. Each is 0 until then.
pub fn stage_start_and_end_ms(stage: &v1::Stage) -> (u64, u64) {
    let started = stage.tasks.iter().map(|task| task.started_ms).filter(|at_ms| *at_ms > 0).min();
    let has_ended = TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_final);
    let ended = if has_ended { stage.tasks.iter().map(|task| task.ended_ms).max() } else { None };
    (started.unwrap_or(0), ended.unwrap_or(0))
}

fn reason(stage: &v1::Stage) -> &str {
    // A shard that failed stands for a failed stage, but a cached one explains nothing.
    let mut tasks = stage.tasks.iter();
    let task = tasks.find(|it| !stage.has_shards || it.state == stage.state && !it.cached);
    match task {
        Some(task) if stage.reason.is_empty() => &task.reason,
        _ => &stage.reason,
    }
}

/// Returns the indented lines of a gate's summary that follow the one in [`summarize_stage`].
pub(super) fn further_gate_check_lines(stage: &v1::Stage) -> impl Iterator<Item = String> {
    let summary = if stage.kind == "gate" { reason(stage) } else { "" };
    summary.lines().skip(1).map(|line| format!("  {}", escape_controls(line)))
}

/// Returns the summary to print after the live display is cleared: failed stages, and successful
/// data checks, sweeps, gates and deployments.
pub fn final_stage_summary(run: &v1::Run, width: Option<u16>) -> String {
    let is_reported = |stage: &&v1::Stage| match TaskStatus::parse(&stage.state) {
        Some(TaskStatus::Failed | TaskStatus::Error) => true,
        Some(TaskStatus::Succeeded) => {
            stage.sweep.is_some()
                || matches!(stage.kind.as_str(), "gate" | "deploy")
                || check_result(stage).is_some()
        }
        Some(
            TaskStatus::Waiting
            | TaskStatus::Queued
            | TaskStatus::Starting
            | TaskStatus::Running
            | TaskStatus::Unknown
            | TaskStatus::Cancelled
            | TaskStatus::Skipped,
        )
        | None => false,
    };

    let mut out = String::new();
    for stage in run.stages.iter().filter(is_reported) {
        let checks: String =
            further_gate_check_lines(stage).map(|line| wrap_with_indent(&line, width)).collect();
        let mut stage = stage.clone();
        // Further lines, such as installer output, are left to `runyard why`.
        let keep_first_line =
            |text: &mut String| text.truncate(text.find('\n').unwrap_or(text.len()));
        keep_first_line(&mut stage.reason);
        stage.tasks.iter_mut().for_each(|task| keep_first_line(&mut task.reason));

        let name = escape_controls(&stage.name);
        let summary = summarize_stage(&stage, /* now_ms */ 0);
        let line = format!("{} {name}: {}", glyph(&stage.state), summary.trim_end_matches(':'));
        out.push_str(&wrap_with_indent(&line, width));
        out.push_str(&checks);
    }
    out
}

/// Separates the reasons from the suggested command.
const COMMAND_SEPARATOR: &str = " → ";
/// Maximum number of wait reasons shown.
const REASONS_MAX: usize = 3;

/// Summarizes why a task is waiting: `GPUs busy on 2 nodes, draining on 1`.
fn summarize_reasons(response: &v1::WhyResponse) -> String {
    let mut phrases = Vec::new();
    for reason in response.reasons.iter().filter(|reason| reason.nodes > 0).take(REASONS_MAX) {
        // The details are left to `runyard why`.
        let short_reason = reason.reason.split([',', '(']).next().unwrap_or_default();
        let nodes = if phrases.is_empty() {
            count(reason.nodes.into(), "node")
        } else {
            reason.nodes.to_string()
        };
        phrases.push(format!("{} on {nodes}", escape_controls(short_reason.trim_end())));
    }

    if phrases.is_empty() {
        return escape_controls(response.sentence.lines().next().unwrap_or_default());
    }
    if response.reasons.len() > REASONS_MAX {
        phrases.push("…".to_owned());
    }
    phrases.join(", ")
}

/// Returns the waiting stage's name, and a line with the reasons and the `runyard why` command.
pub fn describe_wait(response: &v1::WhyResponse) -> (String, String) {
    let (run, task) = response.task.split_once('/').unwrap_or((&response.task, ""));
    let stage = task.split('[').next().unwrap_or_default();
    let reasons = if response.state == TaskStatus::Waiting {
        // The second line has the failure of a lookup, such as that of an image in its registry.
        let lines = Vec::from_iter(response.sentence.lines().take(2));
        format!("waiting: {}", escape_controls(&lines.join("; ")))
    } else {
        format!("queued: {}", summarize_reasons(response))
    };
    let line = format!("{reasons}{COMMAND_SEPARATOR}runyard why {}", escape_controls(run));
    (escape_controls(stage), line)
}

/// Truncates a line from [`describe_wait`] to `columns`. The reasons are shortened, and the command that
/// lists them all is kept.
pub(super) fn truncate_wait_line(line: &str, columns: usize) -> String {
    let excess = line.chars().count().saturating_sub(columns);
    if excess == 0 {
        return line.to_owned();
    }
    let Some((reasons, command)) = line.rsplit_once(COMMAND_SEPARATOR) else {
        return line.to_owned();
    };

    // Reserve one column for the ellipsis.
    let reasons_width = reasons.chars().count().saturating_sub(excess + 1);
    let shortened: String = reasons.chars().take(reasons_width).collect();
    format!("{}…{COMMAND_SEPARATOR}{command}", shortened.trim_end_matches([' ', ',']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_task_is_described_with_the_failure_of_its_lookup() {
        let sentence = "an agent is resolving image a\nthe registry timed out\nuse a digest".into();
        let (task, state) = ("t-1/train".into(), "waiting".into());
        let (_, line) =
            describe_wait(&v1::WhyResponse { task, state, sentence, ..Default::default() });
        assert!(line.starts_with("waiting: an agent is resolving image a; the registry timed out"));
        assert!(!line.contains("digest"), "{line}");
    }

    #[test]
    fn stage_that_has_exited_says_that_it_uploads() {
        let worker =
            v1::Worker { node: "a".into(), phase: "publishing".into(), ..Default::default() };
        let attempts = vec![v1::Attempt { workers: vec![worker], ..Default::default() }];
        let tasks = vec![v1::Task { attempts, ..Default::default() }];
        let stage = v1::Stage { state: "running".into(), tasks, ..Default::default() };
        assert_eq!(summarize_stage(&stage, 0), "running on a: uploading its result");
    }

    #[test]
    fn queued_stage_summary_gives_wait_reasons_in_one_line() {
        let reason =
            |reason: &str, nodes| v1::Reason { reason: reason.into(), nodes, ..Default::default() };
        let mut why = v1::WhyResponse {
            task: "churn-3/train[2]".into(),
            reasons: vec![
                reason("GPUs busy (at most 1 free, 2 wanted)", 2),
                reason("draining (maintenance: new fan)", 1),
                reason("tainted a=b, which the stage does not tolerate", 1),
                reason("no h100", 4),
            ],
            ..Default::default()
        };
        let (stage, wait_line) = describe_wait(&why);
        assert_eq!(stage, "train");
        assert_eq!(
            wait_line,
            "queued: GPUs busy on 2 nodes, draining on 1, tainted a=b on 1, … → runyard why churn-3"
        );
        // The space left in 80 columns after the stage's name, and then a width shorter than the
        // reasons alone.
        let narrow = truncate_wait_line(&wait_line, 71);
        assert_eq!(
            narrow,
            "queued: GPUs busy on 2 nodes, draining on 1, tai… → runyard why churn-3"
        );
        assert_eq!(
            truncate_wait_line(&wait_line, 47),
            "queued: GPUs busy on 2 n… → runyard why churn-3"
        );
        assert_eq!(truncate_wait_line(&wait_line, wait_line.chars().count()), wait_line);
        why.reasons.clear();
        why.sentence = "it is about to be placed".into();
        assert_eq!(describe_wait(&why).1, "queued: it is about to be placed → runyard why churn-3");
    }

    #[test]
    fn final_summary_keeps_gate_decisions_and_failures() {
        let stage = |name: &str, kind: &str, state: &str, reason: &str| v1::Stage {
            name: name.into(),
            kind: kind.into(),
            state: state.into(),
            reason: reason.into(),
            ..Default::default()
        };
        let mut run = v1::Run {
            stages: vec![
                stage("train", "task", "succeeded", ""),
                stage("gate", "gate", "failed", "accuracy: lower than the champion"),
                stage("serve", "deploy", "skipped", "gate failed"),
            ],
            ..Default::default()
        };
        let narrow = final_stage_summary(&run, Some(30));
        assert_eq!(narrow, "✗ gate: failed: accuracy:\n  lower than the champion\n");
        run.stages = vec![stage("gate", "gate", "failed", "f1 fails: 0.4\nlatency passes: 9")];
        assert_eq!(summarize_stage(&run.stages[0], 0), "failed: f1 fails: 0.4");
        assert_eq!(
            final_stage_summary(&run, None),
            "✗ gate: failed: f1 fails: 0.4\n  latency passes: 9\n"
        );
        run.stages = vec![
            stage("train", "task", "failed", "pip failed:\nno such package"),
            stage("serve", "deploy", "succeeded", "churn revision 2 serves"),
        ];
        assert_eq!(
            final_stage_summary(&run, Some(80)),
            "✗ train: failed: pip failed\n✓ serve: succeeded: churn revision 2 serves\n"
        );
    }

    #[test]
    fn stage_summary_is_one_line() {
        let worker = v1::Worker { node: "gpu-01".into(), ..Default::default() };
        let attempt =
            v1::Attempt { state: "running".into(), workers: vec![worker], ..Default::default() };
        let running = v1::Task { attempts: vec![attempt], started_ms: 1_000, ..Default::default() };
        let stage =
            |state: &str, tasks| v1::Stage { state: state.into(), tasks, ..Default::default() };
        assert_eq!(
            summarize_stage(&stage("running", vec![running.clone()]), 61_000),
            "running on gpu-01 1m00s"
        );
        let cached = v1::Task {
            cached: true,
            cache_reason: "same code, data and parameters as digits-1".into(),
            ..Default::default()
        };
        assert_eq!(
            summarize_stage(&stage("succeeded", vec![cached]), 5),
            "succeeded from the cache (same code, data and parameters as digits-1)"
        );
        let worker = v1::Worker {
            node: "gpu-01".into(),
            phase: "preparing".into(),
            detail: "building the Python environment: Collecting torch".into(),
            ..Default::default()
        };
        let attempt =
            v1::Attempt { state: "placed".into(), workers: vec![worker], ..Default::default() };
        let placed = v1::Task { attempts: vec![attempt], ..Default::default() };
        let starting = stage("starting", vec![placed]);
        let brief = "starting on gpu-01: building the Python environment";
        assert_eq!(summarize_stage(&starting, 0), brief);
        assert_eq!(summarize_stage(&starting, 5), format!("{brief}: Collecting torch"));
        let done = v1::Task { started_ms: 1_000, ended_ms: 3_000, ..Default::default() };
        assert_eq!(
            summarize_stage(&stage("running", vec![done, running]), 0),
            "running 1/2 on gpu-01"
        );
    }

    #[test]
    fn cancelled_tasks_do_not_count_as_done() {
        let counted = |state: &str, tasks| v1::TaskCount { state: state.into(), tasks };
        let stage = v1::Stage {
            state: "failed".into(),
            tasks: vec![v1::Task { ended_ms: 1, ..Default::default() }; 30],
            task_counts: vec![counted("failed", 1), counted("cancelled", 29)],
            ..Default::default()
        };
        assert_eq!(summarize_stage(&stage, 0), "failed (1 failed, 29 cancelled)");
    }
}
