//! Measures what Runyard adds to the first request of a model that is scaled to zero.
//!
//! The server takes a fixed time to start, and the training a fixed time to save. Both are subtracted.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::BenchError;
use crate::args::Args;
use crate::client::payload;
use crate::serving::ServingCluster;
use crate::stats::{Samples, Threshold, goal, heading, line, skipped};

const START_SECONDS: f64 = 1.0;
const SAVE_SECONDS: f64 = 0.5;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading("time added to the first request for a model at zero replicas, on one GPU");
    let ours = SleepingModel::start(args).await?;
    let free = ours.added_seconds(args, None).await?;
    line("the GPU is free", &format!("{} s", free.spread(2)));
    match args.earlier.clone() {
        Some(runyard) => {
            let earlier = SleepingModel::start(&Args { runyard, ..args.clone() }).await?;
            let added = earlier.added_seconds(args, None).await?;
            line("the same with the earlier release", &format!("{} s", added.spread(2)));
        }
        None => skipped("the earlier release", "name its binary with --earlier"),
    }

    let training = ours.train().await?;
    let taken = ours.added_seconds(args, Some(&training)).await?;
    line("a training has the GPU", &format!("{} s", taken.spread(2)));
    goal("seconds added on a free GPU", free.median(), Threshold::Below(0.5), 2);
    goal("seconds added after a training's save", taken.median(), Threshold::Below(0.5), 2);
    Ok(())
}

struct SleepingModel(ServingCluster);

impl SleepingModel {
    async fn start(args: &Args) -> Result<Self, BenchError> {
        let serving = ServingCluster::start_with_gpus(args, 1).await?;
        let deploy = json!({
            "name": "chat",
            "model": "bench@champion",
            "run": format!("sleep {START_SECONDS}; exec {}", payload(&["__serve", "answer", "wake"])?),
            "replicas": { "min": 0, "max": 1, "target-concurrency": 4, "scale-down-after": "1s" },
        });
        let stage = json!({ "resources": { "gpu": 1 }, "priority": "high", "deploy": deploy });
        serving.client.succeeded(&serving.submit("serve", &stage).await?).await?;
        Ok(Self(serving))
    }

    /// Starts an endless training, and returns its task. It saves once in each attempt, and at the signal.
    async fn train(&self) -> Result<String, BenchError> {
        let run = format!(
            "mkdir -p ckpt; trap 'sleep {SAVE_SECONDS}; date +%N > ckpt/state; exit 3' USR1; \
             date +%N > ckpt/state; while :; do sleep 1000 & wait; done"
        );
        let stage = json!({ "resources": { "gpu": 1 }, "checkpoint": "ckpt", "run": run });
        Ok(format!("{}/train", self.0.submit("train", &stage).await?))
    }

    async fn added_seconds(
        &self,
        args: &Args,
        training: Option<&str>,
    ) -> Result<Samples, BenchError> {
        let client = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build()?;
        let own_seconds = START_SECONDS + training.map_or(0.0, |_| SAVE_SECONDS);
        let mut samples = Samples::default();
        for round in 0..args.rounds {
            self.wait_until_asleep().await?;
            // A training gets the time to start and to store its first save. The odd part of the pause keeps
            // the request out of step with the cluster's timers.
            let pause_ms = training.map_or(1_000, |_| 8_000) + round as u64 * 370 % 1_000;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;

            let start = Instant::now();
            let url = format!("http://{}/chat/", self.0.gateway);
            client.post(url).send().await?.error_for_status()?;
            samples.push(start.elapsed().as_secs_f64() - own_seconds);
        }

        if let Some(task) = training {
            let events = self.0.cli(&["events", task])?;
            if !events.contains("preempt") {
                return Err(format!("the training was never preempted:\n{events}").into());
            }
        }
        Ok(samples)
    }

    async fn wait_until_asleep(&self) -> Result<(), BenchError> {
        let give_up = Instant::now() + TIMEOUT;
        loop {
            let shown: Value = self.0.cli(&["deploy", "get", "chat", "-o", "json"])?.parse()?;
            if shown["revisions"][0]["wanted_replicas"] == 0 {
                return Ok(());
            }
            if Instant::now() > give_up {
                return Err(format!("the model does not scale to zero: {shown}").into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
