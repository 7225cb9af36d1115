//! Benchmarks the latency from submission to process start on an idle cluster.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::HyperQueue;
use crate::client::{POLL_INTERVAL, payload, pipeline};
use crate::cluster::BenchCluster;
use crate::payload::now_ns;
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Pause between submissions, so that the cluster is idle again.
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    let n = args.submissions;
    heading(&format!("submit to process started, idle cluster, {n} times"));
    let mut hq = HyperQueue::start(&args.hq)?;
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    let client = cluster.client().await?;
    let marks = cluster.marks()?;
    let (mut ours, mut accepted, mut over) =
        (Samples::default(), Samples::default(), Samples::default());
    let (mut theirs, mut bare) = (Samples::default(), Samples::default());
    // Discard the first run, which opens resources that later runs share.
    for number in 0..=n {
        let mark = marks.join(format!("ours-{number}"));
        let text = pipeline(&payload(&["__started", &mark.display().to_string()])?, 1);
        let before = now_ns();
        let run = client.submit(text).await?;
        let answered = now_ns();
        client.quiet(POLL_INTERVAL).await?;
        let ended = now_ns();
        client.succeeded(&run).await?;
        let started = read_mark(&mark)?;
        let ms = |from: u128, to: u128| to.saturating_sub(from) as f64 / 1e6;
        if number > 0 {
            ours.push(ms(before, started));
            accepted.push(ms(before, answered));
            over.push(ms(started, ended));
        }
        let mark = marks.join(format!("bare-{number}"));
        let before = now_ns();
        let status = Command::new(std::env::current_exe()?).arg("__started").arg(&mark).status()?;
        if number > 0 && status.success() {
            bare.push(ms(before, read_mark(&mark)?));
        }
        if let Some(hq) = &mut hq {
            let mark = marks.join(format!("theirs-{number}"));
            let own = std::env::current_exe()?.display().to_string();
            let took = hq.one(&[&own, "__started", &mark.display().to_string()], &mark)?;
            if number > 0 {
                theirs.push(ms(took.submitted_ns, read_mark(&mark)?));
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    line("runyard", &ours.percentiles("ms"));
    line("  submission acknowledged after", &accepted.percentiles("ms"));
    line("  run over, after the start", &over.percentiles("ms"));
    if !theirs.is_empty() {
        line("HyperQueue", &theirs.percentiles("ms"));
        line("  ratio of the medians", &format!("{:.2}", ours.median() / theirs.median()));
    }
    line("the bare command", &bare.percentiles("ms"));
    goal("beyond the bare command, ms", ours.median() - bare.median(), Threshold::Below(15.0), 2);
    goal("p50, ms", ours.percentile(50.0), Threshold::Below(10.0), 2);
    goal("p99, ms", ours.percentile(99.0), Threshold::Below(30.0), 2);
    Ok(())
}

/// Returns the time at which a payload's `main` started. Retries because the file may exist before
/// it is written.
fn read_mark(path: &Path) -> Result<u128, BenchError> {
    for _ in 0..1_000 {
        if let Ok(started) = std::fs::read_to_string(path).unwrap_or_default().parse() {
            return Ok(started);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Err(format!("{} holds no time", path.display()).into())
}
