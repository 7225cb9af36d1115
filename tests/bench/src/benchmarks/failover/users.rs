//! Background clients that failovers must not affect: one follows a log and one queries a served
//! model.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use runyard_harness::{
    BackgroundCommand, HaCluster, SERVED, http_request, scored_model_pipeline, scored_model_rows,
    write_files,
};

use super::{AGENT, CLIENT};
use crate::BenchError;
use crate::stats::{Threshold, goal, line};

/// The gateway's port.
pub(super) const PORT: u16 = 8_080;
/// A script that prints numbered lines.
pub(super) const COUNTS: &str = "i=0; while :; do i=$((i+1)); echo \"line $i\"; sleep 0.05; done";
/// Interval between requests to the model.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// The two background clients; they stop on drop.
pub(super) struct BackgroundClients {
    follower: BackgroundCommand,
    reads: JoinHandle<ClientStats>,
    asks: JoinHandle<ClientStats>,
    lasts: Arc<()>,
}

/// Observations of one background client.
struct ClientStats {
    last: Instant,
    /// Number of lines or responses.
    count: u64,
    errors: u64,
    /// Longest gap between lines or responses.
    longest: Duration,
}

impl ClientStats {
    fn begin() -> Self {
        Self { last: Instant::now(), count: 0, errors: 0, longest: Duration::ZERO }
    }

    fn note(&mut self, is_right: bool) {
        self.pause();
        self.count += 1;
        self.errors += u64::from(!is_right);
    }

    fn pause(&mut self) {
        self.longest = self.longest.max(self.last.elapsed());
        self.last = Instant::now();
    }
}

/// Deploys a model for serving.
pub(super) fn serve(group: &HaCluster) {
    let folder = group.folder("served");
    let pipeline = scored_model_pipeline("served", &format!("{SERVED}      public: true\n"));
    write_files(&folder, &[("runyard.yaml", &pipeline), ("rows.csv", &scored_model_rows())]);
    group.cli(&folder, &["run", "--wait"]).exits(0);
}

impl BackgroundClients {
    /// Starts a client that follows the log of `run`, which executes [`COUNTS`], and a client that
    /// queries the model.
    pub(super) fn begin(group: &HaCluster, run: &str) -> Result<Self, BenchError> {
        let (network, lasts) = (group.network(), Arc::new(()));
        let follow = || group.cli_begun(group.root(), &["logs", run, "--follow"]);
        let mut follower = network.on(CLIENT, follow);
        let lines = follower.stdout.take().ok_or("its lines are not to be had")?;
        let mut notes = follower.stderr.take().ok_or("its notes are not to be had")?;
        // Drain stderr so that the pipe does not fill up.
        drop(spawn(move || std::io::copy(&mut notes, &mut std::io::sink())));
        let reads = spawn(move || {
            let (mut seen, mut next) = (ClientStats::begin(), 1);
            for text in BufReader::new(lines).lines().map_while(Result::ok) {
                let number = text.rsplit(' ').next().and_then(|word| word.parse::<u64>().ok());
                seen.note(number == Some(next));
                next = number.unwrap_or(next) + 1;
            }
            // Count a stall that lasted until the end.
            seen.pause();
            seen
        });
        let gateway = SocketAddr::new(network.address(AGENT), PORT);
        let alive = Arc::downgrade(&lasts);
        let ask = move || {
            let mut seen = ClientStats::begin();
            while alive.strong_count() > 0 {
                let answer = http_request(gateway, "/served/rows.csv");
                seen.note(answer.is_ok_and(|(status, _)| status == 200));
                sleep(REQUEST_INTERVAL);
            }
            seen
        };
        let asks = network.on(CLIENT, || spawn(ask));
        Ok(Self { follower, reads, asks, lasts })
    }

    /// Stops the clients and prints their results.
    pub(super) fn end(self) -> Result<(), BenchError> {
        let Self { follower, reads, asks, lasts } = self;
        drop((follower, lasts));
        for (name, thread) in [("lines of a log", reads), ("answers of a model", asks)] {
            let seen = thread.join().map_err(|_| format!("who counts {name} has panicked"))?;
            let ClientStats { count, errors, longest, .. } = seen;
            line(name, &count.to_string());
            goal(
                &format!("{name}: wrong, missing or doubled"),
                errors as f64,
                Threshold::Below(1.0),
                0,
            );
            let longest = longest.as_secs_f64() * 1e3;
            goal(&format!("{name}: the longest pause, ms"), longest, Threshold::Below(2_000.0), 0);
        }
        Ok(())
    }
}
