//! Follows a run and narrates its stages, their logs and their GPU usage.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_client::{Client, RunUpdate, RunUpdateStream};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{bytes, duration, join_lines, number, percent, plain};
use runyard_proto::v1;

use super::narrator::Narrator;
use crate::commands::host::dev::handle::nodes;

/// How often GPU telemetry is printed.
const TELEMETRY_INTERVAL: Duration = Duration::from_millis(2_500);
/// Minimum interval between preparation details of one stage.
const DETAIL_INTERVAL: Duration = Duration::from_millis(1_500);
/// Delay before reconnecting.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A run that takes longer than this fails the demo.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// Follows and narrates one run.
pub(super) struct RunFollower {
    client: Client,
    narrator: Narrator,
    follow: RunUpdateStream,
    run: v1::Run,
    /// The summary last printed for each stage.
    told: BTreeMap<String, String>,
    details: BTreeMap<String, (Instant, String)>,
    /// The log received so far from each worker.
    logs: BTreeMap<String, WorkerLogBuffer>,
    telemetry: tokio::time::Interval,
    give_up: tokio::time::Instant,
}

/// One worker's log as received.
#[derive(Debug, Default, Clone)]
pub(super) struct WorkerLogBuffer {
    pub(super) bytes: Vec<u8>,
    /// Number of records that left a gap or contradicted earlier data at the same offset.
    pub(super) breaks: u32,
    shown: usize,
}

/// An event that the follower has just printed.
pub(super) enum FollowerEvent {
    /// The run's state has changed.
    Run,
    /// A stage wrote this line.
    Line { stage: String, line: String },
}

impl WorkerLogBuffer {
    /// Appends the new part of a record. After a reconnect, the stream restarts from the beginning.
    fn take(&mut self, record: &v1::LogRecord) {
        let reached = self.bytes.len() as u64;
        if record.offset > reached || record.cut_bytes > 0 {
            self.breaks += 1;
        }
        let known = usize::try_from(reached.saturating_sub(record.offset)).unwrap_or(usize::MAX);
        let (known, new) = record.data.split_at(known.min(record.data.len()));
        let from = usize::try_from(record.offset).unwrap_or(usize::MAX);
        if !known.is_empty() && self.bytes.get(from..from + known.len()) != Some(known) {
            self.breaks += 1;
        }
        self.bytes.extend_from_slice(new);
    }
}

impl RunFollower {
    pub(super) fn new(client: &Client, narrator: &Narrator, run: &str) -> Self {
        Self {
            client: client.clone(),
            narrator: narrator.clone(),
            follow: client.follow(run),
            run: v1::Run { name: run.to_owned(), ..Default::default() },
            told: BTreeMap::new(),
            details: BTreeMap::new(),
            logs: BTreeMap::new(),
            telemetry: tokio::time::interval(TELEMETRY_INTERVAL),
            give_up: tokio::time::Instant::now() + RUN_TIMEOUT,
        }
    }

    /// Returns the run's latest state.
    pub(super) fn run(&self) -> &v1::Run {
        &self.run
    }

    /// Returns whether a stage has a result. A skipped stage has none.
    pub(super) fn is_decided(&self, stage: &str) -> bool {
        self.stage(stage)
            .is_some_and(|stage| matches!(stage.state.as_str(), "succeeded" | "failed" | "error"))
    }

    /// Returns the logs received so far, by worker.
    pub(super) fn logs(&self) -> &BTreeMap<String, WorkerLogBuffer> {
        &self.logs
    }

    /// Returns a stage's latest state.
    pub(super) fn stage(&self, name: &str) -> Option<&v1::Stage> {
        self.run.stages.iter().find(|stage| stage.name == name)
    }

    /// Prints and returns the next event. Returns `None` once the run has finished and its logs are
    /// complete.
    pub(super) async fn next(&mut self) -> Result<Option<FollowerEvent>> {
        loop {
            if let Some(told) = self.next_line()? {
                return Ok(Some(told));
            }
            tokio::select! {
                // Cancel-safe: an unreceived update stays in the channel.
                next = self.follow.next() => match next {
                    None => return Ok(None),
                    Some(Ok(RunUpdate::Run(run))) => {
                        self.run = *run;
                        self.report_stages()?;
                        return Ok(Some(FollowerEvent::Run));
                    }
                    Some(Ok(RunUpdate::Log(record))) => self.keep(&record),
                    Some(Ok(RunUpdate::Waits(_))) => {}
                    Some(Err(error)) => self.reconnect(error).await?,
                },
                // Cancel-safe: a tick that is not consumed fires again.
                _ = self.telemetry.tick() => self.report_devices().await?,
                () = tokio::time::sleep_until(self.give_up) => {
                    let told = format!("timed out: {} did not finish within {} s", self.run.name, RUN_TIMEOUT.as_secs());
                    return Err(CliError::new(CliErrorKind::Failed, told));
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
        self.follow = self.client.follow(&self.run.name);
        Ok(())
    }

    fn keep(&mut self, record: &v1::LogRecord) {
        self.logs.entry(record.worker.clone()).or_default().take(record);
    }

    /// Prints and returns the next complete log line not yet shown.
    fn next_line(&mut self) -> Result<Option<FollowerEvent>> {
        for (worker, log) in &mut self.logs {
            let rest = &log.bytes[log.shown..];
            let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { continue };
            let line = String::from_utf8_lossy(&rest[..end]).into_owned();
            log.shown += end + 1;
            let stage = stage_of(worker);
            self.narrator.quote(&stage, &line)?;
            return Ok(Some(FollowerEvent::Line { stage, line }));
        }
        Ok(None)
    }

    fn report_stages(&mut self) -> Result<()> {
        for stage in &self.run.stages {
            let Some(task) = stage.tasks.first() else { continue };
            let words = words(stage, task);
            let known = self.told.insert(stage.name.clone(), words.clone());
            let quiet = matches!(stage.state.as_str(), "waiting" | "queued");
            if !quiet && known.as_ref() != Some(&words) {
                self.narrator.event(&stage.state, &format!("{:<8} {words}", plain(&stage.name)))?;
            }
            let worker = task.attempts.last().and_then(|attempt| attempt.workers.first());
            if let Some(worker) = worker.filter(|w| !w.detail.is_empty() && task.ended_ms == 0) {
                let due = self.details.get(&stage.name).is_none_or(|(at, last)| {
                    at.elapsed() >= DETAIL_INTERVAL && *last != worker.detail
                });
                if due {
                    self.details
                        .insert(stage.name.clone(), (Instant::now(), worker.detail.clone()));
                    self.narrator.quote(&stage.name, &worker.detail)?;
                }
            }
        }
        Ok(())
    }

    /// Prints telemetry for the GPUs that this run currently holds.
    async fn report_devices(&mut self) -> Result<()> {
        let tasks = self.run.stages.iter().flat_map(|stage| &stage.tasks);
        if !tasks.clone().any(|task| task.state == "running") {
            return Ok(());
        }
        // Skip the telemetry while the coordinator is down.
        let Ok(Ok(nodes)) = tokio::time::timeout(Duration::from_secs(1), nodes(&self.client)).await
        else {
            return Ok(());
        };
        let held = |device: &&v1::Device| {
            device.held_by.rsplit('/').nth(1).is_some_and(|run| run == self.run.name)
        };
        for node in &nodes {
            for device in node.devices.iter().filter(held) {
                let Some(sample) = &device.last else { continue };
                let mut facts = Vec::new();
                facts.extend(
                    sample.utilization_ratio.map(|ratio| format!("{} busy", percent(ratio))),
                );
                facts.extend(sample.memory_used_bytes.map(bytes));
                facts.extend(
                    sample.temperature_celsius.map(|c| format!("{} °C", number(c.round()))),
                );
                facts.extend(sample.power_watts.map(|w| format!("{} W", number(w.round()))));
                let label = if device.simulated { " (simulated)" } else { "" };
                let text = format!("GPU {}{label}: {}", device.index, facts.join(", "));
                self.narrator.quote(&node.name, &text)?;
            }
        }
        Ok(())
    }
}

/// Summarizes a stage in one line, without a running timer.
fn words(stage: &v1::Stage, task: &v1::Task) -> String {
    let mut words = plain(&stage.state);
    if task.cached {
        words.push_str(&format!(", restored from the cache: {}", plain(&task.cache_reason)));
        return words;
    }
    if task.ended_ms > 0 {
        if task.started_ms > 0 {
            let took = duration(task.ended_ms, task.started_ms, task.ended_ms);
            words.push_str(&format!(" in {took}"));
        }
    } else if let Some(worker) = task.attempts.last().and_then(|attempt| attempt.workers.first()) {
        words.push_str(&format!(" on {}", plain(&worker.node)));
    }
    let reason = if stage.reason.is_empty() { &task.reason } else { &stage.reason };
    if !reason.is_empty() {
        words.push_str(&format!(": {}", join_lines(reason)));
    }
    words
}

/// Returns the stage in a worker key: `digits-2/train.1:0` → `train`.
pub(super) fn stage_of(worker: &str) -> String {
    let task = worker.split_once('/').map_or(worker, |(_, rest)| rest);
    task.split(['.', '[', ':']).next().unwrap_or(task).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_log_buffer_deduplicates_records_and_detects_gaps() {
        let record = |offset, data: &str| v1::LogRecord {
            offset,
            data: bytes::Bytes::copy_from_slice(data.as_bytes()),
            ..Default::default()
        };
        let mut log = WorkerLogBuffer::default();
        for (offset, data) in [(0, "abc"), (3, "def"), (0, "ab"), (2, "cdefgh")] {
            log.take(&record(offset, data));
        }
        assert_eq!((&log.bytes[..], log.breaks), (&b"abcdefgh"[..], 0));
        log.take(&record(9, "j"));
        assert_eq!(log.breaks, 1, "a byte is missing");
        log.take(&record(0, "xbc"));
        assert_eq!(log.breaks, 2, "the past has changed");
    }

    #[test]
    fn stage_name_is_extracted_from_worker_key() {
        assert_eq!(stage_of("digits-2/train.1:0"), "train");
        assert_eq!(stage_of("digits-2/train[3].2:0"), "train");
    }
}
