//! Checks that a coordinator's memory grows with live state, not with history.

use std::time::Duration;

use crate::BenchError;
use crate::args::Args;
use crate::client::pipeline;
use crate::cluster::BenchCluster;
use crate::processes::memory;
use crate::stats::{Threshold, goal, heading, line};

/// Tasks per run.
const TASKS: usize = 2_500;
/// Interval between checks for a run's completion.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for old runs to be archived and for memory used by a burst to be released.
const REST: Duration = Duration::from_secs(20);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading("resident memory of a coordinator after so many finished tasks");
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    let client = cluster.client().await?;
    let (mut done, mut first) = (0, None);
    for &finished in &args.finished {
        while done < finished {
            let run = client.submit(pipeline("/bin/true", TASKS)).await?;
            // Poll less often than `succeeded` does: each poll visits all tasks.
            client.quiet(POLL_INTERVAL).await?;
            client.succeeded(&run).await?;
            done += TASKS;
        }
        tokio::time::sleep(REST).await;
        let resident = memory(cluster.server.id()).resident_kib as f64 * 1024.0 / 1e6;
        line(&format!("{done} tasks in {} runs", done / TASKS), &format!("{resident:.1} MB"));
        let before = *first.get_or_insert(resident);
        if before != resident {
            goal("times the memory of the first", resident / before, Threshold::Below(1.1), 2);
        }
    }
    Ok(())
}
