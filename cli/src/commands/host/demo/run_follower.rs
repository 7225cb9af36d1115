//! Follows a run and narrates its stages, their logs and their GPU usage.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_client::{Client, RunUpdate, RunUpdateStream};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{
    bytes, describe_sweep_progress, duration, escape_controls, join_lines, number, percent, tone,
};
use runyard_proto::v1;
use runyard_types::states::{TaskStatus, TrialStatus};

use super::narrator::Narrator;
use crate::commands::host::dev::handle::list_nodes;

/// How often GPU telemetry is printed.
const TELEMETRY_INTERVAL: Duration = Duration::from_millis(2_500);
/// Minimum interval between two lines about one stage's preparation, such as an installer's progress.
const DETAIL_INTERVAL: Duration = Duration::from_millis(1_500);
/// Delay before reconnecting.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A run that takes longer than this fails the demo.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// Follows and narrates one run.
pub(super) struct RunFollower {
    client: Client,
    narrator: Narrator,
    updates: RunUpdateStream,
    run: v1::Run,
    /// The summary last printed for each stage, and for each finished trial.
    printed_summaries: BTreeMap<String, String>,
    /// For each stage, the preparation detail last printed, such as an installer's progress, and when.
    printed_details: BTreeMap<String, (Instant, String)>,
    /// The log received so far from each worker.
    logs: BTreeMap<String, WorkerLogBuffer>,
    telemetry: tokio::time::Interval,
    deadline: tokio::time::Instant,
}

/// One worker's log as received.
#[derive(Debug, Default)]
struct WorkerLogBuffer {
    bytes: Vec<u8>,
    printed_bytes: usize,
}

impl WorkerLogBuffer {
    /// Appends the new part of a record. After a reconnect, the stream restarts from the beginning.
    fn append(&mut self, record: &v1::LogRecord) {
        let overlap = (self.bytes.len() as u64).saturating_sub(record.offset);
        let overlap = usize::try_from(overlap).unwrap_or(usize::MAX);
        self.bytes.extend_from_slice(record.data.get(overlap..).unwrap_or_default());
    }
}

impl RunFollower {
    pub(super) fn new(client: &Client, narrator: &Narrator, run: &str) -> Self {
        Self {
            client: client.clone(),
            narrator: narrator.clone(),
            updates: client.follow(run),
            run: v1::Run { name: run.to_owned(), ..Default::default() },
            printed_summaries: BTreeMap::new(),
            printed_details: BTreeMap::new(),
            logs: BTreeMap::new(),
            telemetry: tokio::time::interval(TELEMETRY_INTERVAL),
            deadline: tokio::time::Instant::now() + RUN_TIMEOUT,
        }
    }

    /// Returns the run's latest state.
    pub(super) fn run(&self) -> &v1::Run {
        &self.run
    }

    /// Returns whether a stage has a result. A skipped stage has none.
    pub(super) fn has_result(&self, stage: &str) -> bool {
        self.stage(stage).is_some_and(has_result)
    }

    /// Returns a stage's latest state.
    pub(super) fn stage(&self, name: &str) -> Option<&v1::Stage> {
        self.run.stages.iter().find(|stage| stage.name == name)
    }

    /// Prints events up to the next change of the run's state. Returns `false` once the run has
    /// finished and its logs are complete.
    pub(super) async fn narrate_next_change(&mut self) -> Result<bool> {
        loop {
            tokio::select! {
                // Cancel-safe: an unreceived update stays in the channel.
                next = self.updates.next() => match next {
                    None => return Ok(false),
                    Some(Ok(RunUpdate::Run(run))) => {
                        self.run = *run;
                        self.report_stages()?;
                        return Ok(true);
                    }
                    Some(Ok(RunUpdate::Log(record))) => self.print_log(&record)?,
                    Some(Ok(RunUpdate::WaitReason(_))) => {}
                    Some(Err(error)) => self.reconnect(error).await?,
                },
                // Cancel-safe: a tick that is not consumed fires again.
                _ = self.telemetry.tick() => self.report_devices().await?,
                () = tokio::time::sleep_until(self.deadline) => {
                    let message = format!("timed out: {} did not finish within {} s", self.run.name, RUN_TIMEOUT.as_secs());
                    return Err(CliError::new(CliErrorKind::Failed, message));
                }
            }
        }
    }

    /// Resumes following if `error` means that the coordinator was unreachable. Returns any other
    /// error.
    async fn reconnect(&mut self, error: CliError) -> Result<()> {
        if error.kind != CliErrorKind::Unreachable {
            return Err(error);
        }
        tracing::info!(error = error.message(), "reconnecting to follow the run");
        tokio::time::sleep(RETRY_INTERVAL).await;
        self.updates = self.client.follow(&self.run.name);
        Ok(())
    }

    /// Stores a log record, and prints the lines that it completes.
    fn print_log(&mut self, record: &v1::LogRecord) -> Result<()> {
        let log = self.logs.entry(record.worker.clone()).or_default();
        log.append(record);
        while let Some(end) = log.bytes[log.printed_bytes..].iter().position(|byte| *byte == b'\n')
        {
            let line =
                String::from_utf8_lossy(&log.bytes[log.printed_bytes..log.printed_bytes + end]);
            self.narrator.quote(stage_of(&record.worker), &line)?;
            log.printed_bytes += end + 1;
        }
        Ok(())
    }

    fn report_stages(&mut self) -> Result<()> {
        for stage in &self.run.stages {
            // A task's `trial` is its status as a sweep's trial.
            for trial in stage.tasks.iter().filter(|task| task.trial == TrialStatus::Complete) {
                let summary = trial_summary(stage, trial);
                if self.printed_summaries.insert(trial.key.clone(), summary.clone()).is_none() {
                    let name = trial.key.rsplit('/').next().unwrap_or(&trial.key);
                    self.narrator.quote(name, &summary)?;
                }
            }

            let Some(task) = stage.tasks.first() else { continue };
            let summary = match &stage.sweep {
                Some(sweep) if has_result(stage) => {
                    format!("{}: {}", escape_controls(&stage.state), describe_sweep_progress(sweep))
                }
                Some(sweep) => {
                    format!(
                        "{}: a sweep of {} trials",
                        escape_controls(&stage.state),
                        sweep.planned
                    )
                }
                None => stage_summary(stage, task),
            };
            let previous = self.printed_summaries.insert(stage.name.clone(), summary.clone());
            let is_pending = TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_pending);
            if !is_pending && previous.as_ref() != Some(&summary) {
                self.narrator.event(
                    tone(&stage.state),
                    &format!("{:<8} {summary}", escape_controls(&stage.name)),
                )?;
            }

            let worker = task.attempts.last().and_then(|attempt| attempt.workers.first());
            if let Some(worker) =
                worker.filter(|worker| !worker.detail.is_empty() && task.ended_ms == 0)
            {
                let is_due = self.printed_details.get(&stage.name).is_none_or(
                    |(printed_at, last_detail)| {
                        printed_at.elapsed() >= DETAIL_INTERVAL && *last_detail != worker.detail
                    },
                );
                if is_due {
                    self.printed_details
                        .insert(stage.name.clone(), (Instant::now(), worker.detail.clone()));
                    self.narrator.quote(&stage.name, &worker.detail)?;
                }
            }
        }
        Ok(())
    }

    /// Prints telemetry for one GPU of each node on which this run holds any.
    async fn report_devices(&mut self) -> Result<()> {
        let tasks = self.run.stages.iter().flat_map(|stage| &stage.tasks);
        if !tasks.clone().any(|task| task.state == TaskStatus::Running) {
            return Ok(());
        }

        // Skip the telemetry while the coordinator is down.
        let Ok(Ok(nodes)) =
            tokio::time::timeout(Duration::from_secs(1), list_nodes(&self.client)).await
        else {
            return Ok(());
        };

        let is_held_by_run = |device: &&v1::Device| {
            // `held_by` is a worker key, in which the run's name precedes the last slash.
            device.held_by.rsplit('/').nth(1).is_some_and(|run| run == self.run.name)
        };
        for node in &nodes {
            for device in node.devices.iter().filter(is_held_by_run).take(1) {
                let Some(sample) = &device.last else { continue };
                let mut facts = Vec::new();
                facts.extend(
                    sample.utilization_ratio.map(|ratio| format!("{} busy", percent(ratio))),
                );
                facts.extend(sample.memory_used_bytes.map(bytes));
                facts.extend(
                    sample
                        .temperature_celsius
                        .map(|celsius| format!("{} °C", number(celsius.round()))),
                );
                facts
                    .extend(sample.power_watts.map(|watts| format!("{} W", number(watts.round()))));

                let label = if device.simulated { " (simulated)" } else { "" };
                let text = format!("GPU {}{label}: {}", device.index, facts.join(", "));
                self.narrator.quote(&node.name, &text)?;
            }
        }
        Ok(())
    }
}

fn has_result(stage: &v1::Stage) -> bool {
    TaskStatus::parse(&stage.state)
        .is_some_and(|state| state == TaskStatus::Succeeded || state.is_failure())
}

/// Summarizes a stage in one line, without a running timer.
fn stage_summary(stage: &v1::Stage, task: &v1::Task) -> String {
    let mut summary = escape_controls(&stage.state);
    if task.cached {
        summary.push_str(&format!(
            ", restored from the cache: {}",
            escape_controls(&task.cache_reason)
        ));
        return summary;
    }

    if task.ended_ms > 0 {
        if task.started_ms > 0 {
            let elapsed = duration(task.ended_ms, task.started_ms, task.ended_ms);
            summary.push_str(&format!(" in {elapsed}"));
        }
    } else if let Some(worker) = task.attempts.last().and_then(|attempt| attempt.workers.first()) {
        summary.push_str(&format!(" on {}", escape_controls(&worker.node)));
    }

    let reason = if stage.reason.is_empty() { &task.reason } else { &stage.reason };
    if !reason.is_empty() {
        summary.push_str(&format!(": {}", join_lines(reason)));
    }
    summary
}

/// Summarizes a trial's values and score: `c=2.5 gamma=0.1: cv_accuracy 0.9878`.
fn trial_summary(stage: &v1::Stage, trial: &v1::Task) -> String {
    let values = trial.label.replace(',', " ");
    match stage.sweep.as_ref().and_then(|sweep| trial.metrics.get_key_value(&sweep.metric)) {
        Some((metric, score)) => format!("{values}: {metric} {score:.4}"),
        None => values,
    }
}

/// Returns the stage in a worker key: `digits-2/train.1:0` → `train`.
fn stage_of(worker: &str) -> &str {
    let task = worker.split_once('/').map_or(worker, |(_, rest)| rest);
    task.split(['.', '[', ':']).next().unwrap_or(task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_log_buffer_deduplicates_records() {
        let record = |offset, data: &str| v1::LogRecord {
            offset,
            data: bytes::Bytes::copy_from_slice(data.as_bytes()),
            ..Default::default()
        };
        let mut log = WorkerLogBuffer::default();
        for (offset, data) in [(0, "abc"), (3, "def"), (0, "ab"), (2, "cdefgh")] {
            log.append(&record(offset, data));
        }
        assert_eq!(log.bytes, b"abcdefgh");
    }

    #[test]
    fn stage_name_is_extracted_from_worker_key() {
        assert_eq!(stage_of("digits-2/train.1:0"), "train");
        assert_eq!(stage_of("digits-2/train[3].2:0"), "train");
    }
}
