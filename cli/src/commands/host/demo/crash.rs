//! Kills the coordinator during a hyperparameter sweep, and checks that nothing was lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_devcluster::COORDINATOR;
use runyard_errors::Result;
use runyard_proto::v1;

use super::context::{DemoContext, ensure, failed_expectation};
use super::run_follower::RunFollower;

/// How long the coordinator stays down.
const DOWNTIME: Duration = Duration::from_millis(1_500);

/// The outcome of the injected crash.
pub(super) struct CrashReport {
    /// Time from the kill until the coordinator served again.
    pub(super) away: Duration,
}

/// Returns the progress of the run's sweep once a third of its trials have finished, until its last
/// trial has.
pub(super) fn sweep_under_way(run: &v1::Run) -> Option<&v1::SweepProgress> {
    let sweep = run.stages.iter().find_map(|stage| stage.sweep.as_ref())?;
    (sweep.finished * 3 >= sweep.planned && sweep.finished < sweep.planned).then_some(sweep)
}

/// Kills the coordinator, waits, and restarts it.
pub(super) async fn crash(
    scene: &DemoContext<'_>,
    sweep: &v1::SweepProgress,
) -> Result<CrashReport> {
    let begun = Instant::now();
    let pid = scene.handle.try_with(|cluster| cluster.kill(COORDINATOR)).await?;
    let pid = pid.ok_or_else(|| failed_expectation("there was no coordinator to kill"))?;
    scene.narrator.event(
        "failed",
        &format!(
            "kill -9 {pid}: killed the coordinator on purpose, after {} of {} trials",
            sweep.finished, sweep.planned
        ),
    )?;
    tokio::time::sleep(DOWNTIME).await;
    scene.handle.try_with(|cluster| cluster.start_one(COORDINATOR)).await?;
    let away = begun.elapsed();
    scene.narrator.event(
        "ok",
        "the coordinator restarted and recovered its state from disk; the trials never stopped",
    )?;
    Ok(CrashReport { away })
}

/// Checks that each planned trial ran exactly once and succeeded, and that its log was stored
/// through the crash. Returns the number of trials.
pub(super) async fn check_trials(scene: &DemoContext<'_>, follower: &RunFollower) -> Result<u32> {
    let sweep = follower.stage("train").and_then(|stage| stage.sweep.as_ref());
    let sweep = sweep.ok_or_else(|| failed_expectation("the `train` stage is not a sweep"))?;
    let (planned, complete) = (sweep.planned, sweep.complete);
    ensure(complete == planned, || format!("{complete} of {planned} trials completed"))?;
    let mut stored: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    let request =
        v1::LogsRequest { target: format!("{}/train", follower.run().name), ..Default::default() };
    let mut logs = scene.client.logs(request);
    while let Some(record) = logs.next().await? {
        stored.entry(record.worker).or_default().extend_from_slice(&record.data);
    }
    // A trial's last line has its score. An attempt that was requeued before it started has no log.
    stored.retain(|_, log| !log.is_empty());
    let has_score = |log: &&Vec<u8>| String::from_utf8_lossy(log).contains("cross-validated");
    let (started, whole) = (stored.len(), stored.values().filter(has_score).count());
    ensure([started, whole] == [planned as usize; 2], || {
        format!("{planned} trials left {started} logs, of which {whole} are complete")
    })?;
    Ok(planned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_crash_is_due_from_a_third_of_the_trials_until_the_last() {
        let is_due = |finished| {
            let sweep = Some(v1::SweepProgress { planned: 16, finished, ..Default::default() });
            let stages = vec![v1::Stage::default(), v1::Stage { sweep, ..Default::default() }];
            sweep_under_way(&v1::Run { stages, ..Default::default() }).is_some()
        };
        assert_eq!([0, 5, 6, 15, 16].map(is_due), [false, false, true, true, false]);
    }
}
