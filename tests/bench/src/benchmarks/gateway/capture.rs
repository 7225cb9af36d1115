//! Measures what capturing every request of 1 kB costs the gateway.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Map, Value, json};

use super::wrk;
use crate::BenchError;
use crate::args::Args;
use crate::serving::ServingCluster;
use crate::stats::{Samples, Threshold, goal, line};

const BODY_BYTES: usize = 1_000;
/// Longer rounds could fill the spool while the coordinator is paused.
const SECONDS_MAX: u64 = 3;
const INGEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Compares the deployment `plain` with one that has the same replica, `run`, and captures.
pub(super) async fn measure(
    args: &Args,
    serving: &ServingCluster,
    run: &str,
) -> Result<(), BenchError> {
    let capture = json!({ "to": "traffic", "every": "2s", "drop": ["email"] });
    serving.deploy(json!({ "name": "captured", "run": run, "capture": capture })).await?;
    let script = serving.cluster.marks()?.join("post.lua");
    fs_err::write(&script, format!("wrk.method = 'POST'\nwrk.body = [[{}]]\n", body()))?;
    let seconds = args.load_seconds.min(SECONDS_MAX);
    let rate = |name: &str| -> Result<f64, BenchError> {
        let url = format!("http://{}/{name}/", serving.gateway);
        Ok(wrk(&[format!("-s{}", script.display()), url], seconds)?.per_second)
    };

    // A paused coordinator stands for one on another host. The gateway then only spools.
    let coordinator = Pid::from_raw(serving.cluster.server.id().try_into()?);
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let plain = rate("plain")?;
        kill(coordinator, Signal::SIGSTOP)?;
        let spooling = rate("captured");
        kill(coordinator, Signal::SIGCONT)?;
        wait_until_ingested(serving).await?;

        rounds.push([plain, spooling?, rate("captured")?]);
        wait_until_ingested(serving).await?;
    }

    let rates = |index: usize| rounds.iter().map(|round| round[index]).collect::<Samples>();
    let ratios = |index: usize| rounds.iter().map(|it| it[index] / it[0]).collect::<Samples>();
    for (index, name) in
        ["POST of 1 kB", "captured", "and ingested on this host"].iter().enumerate()
    {
        line(name, &format!("{} requests a second", rates(index).spread(0)));
    }
    line("ratio when ingested on this host", &ratios(2).spread(2));
    goal("ratio when captured", ratios(1).median(), Threshold::AtLeast(0.85), 2);
    Ok(())
}

/// Returns a flat object of numbers and strings, with one field to drop.
fn body() -> String {
    let mut fields = Map::from_iter([("email".to_owned(), json!("someone@example.com"))]);
    while json!(fields).to_string().len() < BODY_BYTES {
        let number = fields.len();
        let value = if number % 4 == 0 { json!("category") } else { json!(number as f64 / 8.0) };
        fields.insert(format!("feature_{number}"), value);
    }
    json!(fields).to_string()
}

/// Waits until all records are rows. A skipped request is an error, because skipping is faster than
/// capturing.
async fn wait_until_ingested(serving: &ServingCluster) -> Result<(), BenchError> {
    let spools = serving.cluster.gateway_dir().join("capture");
    let give_up = Instant::now() + INGEST_TIMEOUT;
    while Instant::now() < give_up {
        let is_uploaded = !has_segments(&spools)?;
        let shown: Value =
            serde_json::from_str(&serving.cli(&["deploy", "get", "captured", "-o", "json"])?)?;
        let status = &shown["capture"];

        // wrk leaves in the middle of its last requests.
        let mut reasons = status["skipped"].as_object().into_iter().flat_map(Map::keys);
        if let Some(reason) = reasons.find(|reason| *reason != "incomplete") {
            return Err(format!("the gateway skipped requests: {reason}").into());
        }
        if is_uploaded && status["pending_records"] == 0 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Err(format!("the captured requests are not rows after {INGEST_TIMEOUT:?}").into())
}

fn has_segments(spools: &Path) -> Result<bool, BenchError> {
    for spool in fs_err::read_dir(spools)? {
        let mut files = fs_err::read_dir(spool?.path())?.flatten().map(|file| file.path());
        if files.any(|path| path.extension().is_some_and(|extension| extension == "segment")) {
            return Ok(true);
        }
    }
    Ok(false)
}
