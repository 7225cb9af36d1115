//! Kills the coordinator during a hyperparameter search, and checks that nothing was lost.

use std::time::{Duration, Instant};

use runyard_devcluster::COORDINATOR;
use runyard_errors::Result;
use runyard_proto::v1;

use super::context::{DemoContext, ensure, failed_expectation};
use super::run_follower::{RunFollower, stage_of};

/// How long the coordinator stays down.
const DOWNTIME: Duration = Duration::from_millis(1_500);

/// The outcome of the injected crash.
pub(super) struct CrashReport {
    /// Time from the kill until the coordinator served again.
    pub(super) away: Duration,
}

/// Parses `candidate 9/36: …` into (9, 36).
fn candidate(line: &str) -> Option<(u32, u32)> {
    let (number, rest) = line.strip_prefix("candidate ")?.split_once('/')?;
    let (of, _) = rest.split_once(':')?;
    Some((number.parse().ok()?, of.parse().ok()?))
}

/// Returns whether a log line shows that the search is at least a third complete.
pub(super) fn is_search_one_third_done(line: &str) -> bool {
    candidate(line).is_some_and(|(number, of)| number * 3 >= of)
}

/// Kills the coordinator, waits, and restarts it.
pub(super) async fn crash(scene: &DemoContext<'_>, line: &str) -> Result<CrashReport> {
    let begun = Instant::now();
    let pid = scene.handle.try_with(|cluster| cluster.kill(COORDINATOR)).await?;
    let pid = pid.ok_or_else(|| failed_expectation("there was no coordinator to kill"))?;
    let at = line.split(':').next().unwrap_or(line);
    scene.narrator.event(
        "failed",
        &format!("kill -9 {pid}: killed the coordinator on purpose, at {at} of the search"),
    )?;
    tokio::time::sleep(DOWNTIME).await;
    scene.handle.try_with(|cluster| cluster.start_one(COORDINATOR)).await?;
    let away = begun.elapsed();
    scene.narrator.event(
        "ok",
        "the coordinator restarted and recovered its state from disk; training never stopped",
    )?;
    Ok(CrashReport { away })
}

/// Checks that the log followed through the crash equals the stored log and contains every
/// candidate in order. Returns its number of lines.
pub(super) async fn check_log(scene: &DemoContext<'_>, follower: &RunFollower) -> Result<usize> {
    let train = follower.stage("train").and_then(|stage| stage.tasks.first());
    let attempts = train.map_or(0, |task| task.attempts.len());
    ensure(attempts == 1, || format!("the search took {attempts} attempts, expected 1"))?;
    let mut own = follower.logs().iter().filter(|(worker, _)| stage_of(worker) == "train");
    let (Some((_, followed)), None) = (own.next(), own.next()) else {
        return Err(failed_expectation("expected a log from exactly one training worker"));
    };
    ensure(followed.breaks == 0, || format!("the streamed log has {} gaps", followed.breaks))?;
    let mut stored = Vec::new();
    let request =
        v1::LogsRequest { target: format!("{}/train", follower.run().name), ..Default::default() };
    let mut logs = scene.client.logs(request);
    while let Some(record) = logs.next().await? {
        stored.extend_from_slice(&record.data);
    }
    ensure(stored == followed.bytes, || {
        format!(
            "the stored log ({} bytes) differs from the streamed log ({} bytes)",
            stored.len(),
            followed.bytes.len()
        )
    })?;
    let text = String::from_utf8_lossy(&stored);
    let seen: Vec<(u32, u32)> = text.lines().filter_map(candidate).collect();
    let of = seen.last().map_or(0, |(_, of)| *of);
    let whole: Vec<(u32, u32)> = (1..=of).map(|number| (number, of)).collect();
    ensure(of > 0 && seen == whole, || {
        format!("expected {of} candidates in order, but the log has {}", seen.len())
    })?;
    Ok(text.lines().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_search_progress_is_parsed_from_log_lines() {
        let line = "candidate 12/36: C=1 gamma=0.05 accuracy 0.9811, best 0.9822, 3.1 s";
        assert_eq!(candidate(line), Some((12, 36)));
        assert!(is_search_one_third_done(line));
        assert!(!is_search_one_third_done("candidate 11/36: C=1"));
        assert!(!is_search_one_third_done("training `search` on 898 examples"));
    }
}
