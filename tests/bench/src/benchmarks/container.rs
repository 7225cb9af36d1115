//! Benchmarks a containerized stage against the engine's own `run` of the same image.

use std::process::{Command, Stdio};
use std::time::Instant;

use crate::BenchError;
use crate::args::Args;
use crate::client::POLL_INTERVAL;
use crate::cluster::BenchCluster;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

/// Number of repetitions; each takes 0.1 to 0.2 s.
const TIMES: usize = 20;

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!("`true` in a container, idle cluster, {TIMES} times"));
    let image = &args.image;
    let has = podman(&["image", "exists", image]).unwrap_or(false);
    if !has {
        skipped("containers", &format!("no podman with an image {image}; name one with --image"));
        return Ok(());
    }
    let cluster = BenchCluster::start(args, 1, 2, "error").await?;
    let client = cluster.client().await?;
    let text = format!(
        "version: 3\nname: container\nstages:\n  one: {{ run: 'true', image: '{image}', cache: false }}\n"
    );
    let (mut ours, mut theirs) = (Samples::default(), Samples::default());
    // Discard the first run, which checks whether the image is present.
    for number in 0..=TIMES {
        let begun = Instant::now();
        let run = client.submit(text.clone()).await?;
        client.quiet(POLL_INTERVAL).await?;
        let took = begun.elapsed().as_secs_f64() * 1e3;
        client.succeeded(&run).await?;
        let begun = Instant::now();
        if !podman(&["run", "--rm", "--network=host", image, "true"])? {
            return Err("`podman run` fails by itself".into());
        }
        let run = begun.elapsed().as_secs_f64() * 1e3;
        if number > 0 {
            ours.push(took);
            theirs.push(run);
        }
    }
    line("submitted to over", &ours.percentiles("ms"));
    line("podman run --rm", &theirs.percentiles("ms"));
    goal("ratio of the medians", ours.median() / theirs.median(), Threshold::Below(1.2), 2);
    Ok(())
}

fn podman(args: &[&str]) -> std::io::Result<bool> {
    let mut command = Command::new("podman");
    command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(command.status()?.success())
}
