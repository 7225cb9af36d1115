//! Memory of a coordinator: it grows with what is live, not with its history.

use std::time::Duration;

use crate::BenchError;
use crate::args::Args;
use crate::client::pipeline;
use crate::cluster::BenchCluster;
use crate::processes::memory;
use crate::stats::{Threshold, goal, heading, line};

/// Tasks of one run.
const TASKS: usize = 2_500;
/// Between two looks whether a run is over.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// In this time the archive takes what is old, and what a burst took is given back.
const REST: Duration = Duration::from_secs(20);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading("resident memory of a coordinator after so many finished tasks");
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    let client = cluster.client().await?;
    let (mut done, mut first) = (0, None);
    for &finished in &args.finished {
        while done < finished {
            let run = client.submit(pipeline("/bin/true", TASKS)).await?;
            // With fewer looks than `succeeded` takes: each is a walk over all tasks.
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
