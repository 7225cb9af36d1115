//! Kills the coordinator during a hyperparameter sweep, and checks that nothing was lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_devcluster::COORDINATOR;
use runyard_errors::Result;
use runyard_output::Tone;
use runyard_proto::v1;

use super::context::{DemoContext, ensure, failed_expectation};
use super::run_follower::RunFollower;

/// How long the coordinator stays down.
const DOWNTIME: Duration = Duration::from_millis(1_500);

/// The outcome of the injected crash.
pub(super) struct CrashReport {
    /// Time from the kill until the coordinator served again.
    pub(super) downtime: Duration,
}

/// Returns the progress of the run's sweep once a third of its trials have finished, until its last
/// trial has.
pub(super) fn sweep_under_way(run: &v1::Run) -> Option<&v1::SweepProgress> {
    let sweep = run.stages.iter().find_map(|stage| stage.sweep.as_ref())?;
    (sweep.finished * 3 >= sweep.planned && sweep.finished < sweep.planned).then_some(sweep)
}

/// Kills the coordinator, waits, and restarts it.
pub(super) async fn crash_coordinator(
    demo: &DemoContext<'_>,
    sweep: &v1::SweepProgress,
) -> Result<CrashReport> {
    let killed_at = Instant::now();
    let pid = demo.cluster.try_with(|cluster| cluster.kill(COORDINATOR)).await?;
    let pid = pid.ok_or_else(|| failed_expectation("there was no coordinator to kill"))?;
    demo.narrator.event(
        Tone::Bad,
        &format!(
            "kill -9 {pid}: killed the coordinator on purpose, after {} of {} trials",
            sweep.finished, sweep.planned
        ),
    )?;

    tokio::time::sleep(DOWNTIME).await;
    demo.cluster.try_with(|cluster| cluster.start_process(COORDINATOR)).await?;
    let downtime = killed_at.elapsed();
    demo.narrator.event(
        Tone::Good,
        "the coordinator restarted and recovered its state from disk; the trials never stopped",
    )?;
    Ok(CrashReport { downtime })
}

/// Checks that each planned trial ran exactly once and succeeded, and that its log was stored
/// through the crash. Returns the number of trials.
pub(super) async fn check_trials(demo: &DemoContext<'_>, follower: &RunFollower) -> Result<u32> {
    let sweep = follower.stage("train").and_then(|stage| stage.sweep.as_ref());
    let sweep = sweep.ok_or_else(|| failed_expectation("the `train` stage is not a sweep"))?;
    // Unlike `finished`, `complete` leaves out the stopped, failed and abandoned trials.
    let (planned, complete) = (sweep.planned, sweep.complete);
    ensure(complete == planned, || format!("{complete} of {planned} trials completed"))?;

    let mut worker_logs: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    let request =
        v1::LogsRequest { target: format!("{}/train", follower.run().name), ..Default::default() };
    let mut logs = demo.client.logs(request);
    while let Some(record) = logs.next().await? {
        worker_logs.entry(record.worker).or_default().extend_from_slice(&record.data);
    }

    // A trial's last line has its score. An attempt that was requeued before it started has no log.
    worker_logs.retain(|_, log| !log.is_empty());
    let has_score = |log: &&Vec<u8>| String::from_utf8_lossy(log).contains("cross-validated");
    let (started, complete_logs) =
        (worker_logs.len(), worker_logs.values().filter(has_score).count());
    ensure([started, complete_logs] == [planned as usize; 2], || {
        format!("{planned} trials left {started} logs, of which {complete_logs} are complete")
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
