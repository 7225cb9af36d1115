//! Runs many seeds in parallel and aggregates their results.

use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_simulation::{
    InvariantViolation, SimOptions, SimSummary, has_releases, has_traffic, run, shorten,
};

/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// With fewer seeds than this, each seed's summary is printed.
const LISTED_MAX: u64 = 1_000;

/// A run of consecutive seeds that ends when any of its limits is reached.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Campaign {
    /// The first seed, and the options for every seed.
    pub(crate) options: SimOptions,
    pub(crate) seeds: u64,
    pub(crate) time: Duration,
    /// Limit on the total steps of all seeds.
    pub(crate) steps: u64,
    /// Number of histories that run concurrently.
    pub(crate) jobs: usize,
    /// Whether to skip the seeds whose histories have no releases.
    pub(crate) only_releases: bool,
    /// Whether to skip the seeds whose histories capture no traffic.
    pub(crate) only_traffic: bool,
}

/// Results so far.
#[derive(Debug)]
struct CampaignProgress {
    began: Instant,
    told: Instant,
    /// Number of seeds started (`begun`) and passed (`held`).
    begun: u64,
    held: u64,
    total: SimSummary,
    broken: Vec<InvariantViolation>,
}

/// Returns the number of CPU cores.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

impl Campaign {
    /// Runs the campaign, printing progress and results. Returns `false` if any seed failed.
    #[expect(clippy::print_stdout, reason = "this is a command line tool")]
    pub(crate) fn play(self) -> bool {
        println!("from seed {} on", self.options.seed);
        let now = Instant::now();
        let played = Mutex::new(CampaignProgress {
            began: now,
            told: now,
            begun: 0,
            held: 0,
            total: SimSummary::default(),
            broken: Vec::new(),
        });
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| self.work(&played));
            }
        });
        let mut played = played.into_inner().unwrap_or_else(PoisonError::into_inner);
        println!("{}", played.so_far());
        played.broken.sort_by_key(|broken| broken.options.seed);
        for broken in &played.broken {
            println!("FAILED: {broken}");
        }
        // Each shrinking attempt replays a whole history, so shrink only the failure that occurs
        // earliest.
        let shortest = played.broken.iter().min_by_key(|broken| broken.step);
        if let Some(broken) = shortest.filter(|_| !self.options.trace) {
            println!("shortened: {}", shorten(broken.clone()));
        }
        played.broken.is_empty()
    }

    /// Worker thread: runs seeds until none are left.
    #[expect(clippy::print_stdout, reason = "this is a command line tool")]
    fn work(&self, played: &Mutex<CampaignProgress>) {
        let lock = || played.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let Some(seed) = self.next(&mut lock()) else { return };
            if self.only_releases && !has_releases(seed) || self.only_traffic && !has_traffic(seed)
            {
                continue;
            }
            let result = run(SimOptions { seed, ..self.options });
            let mut played = lock();
            match result {
                Ok(summary) => {
                    if self.seeds < LISTED_MAX {
                        println!("seed {seed}: {summary:?}");
                    }
                    played.held += 1;
                    played.total.add(&summary);
                }
                Err(broken) => {
                    println!("seed {seed} FAILS: {}", broken.what);
                    played.broken.push(broken);
                }
            }
            if played.told.elapsed() > PROGRESS_INTERVAL {
                played.told = Instant::now();
                println!("{}", played.so_far());
            }
        }
    }

    fn next(&self, played: &mut CampaignProgress) -> Option<u64> {
        let is_over = played.begun >= self.seeds
            || played.total.steps >= self.steps
            || played.began.elapsed() >= self.time;
        let seed = self.options.seed + played.begun;
        played.begun += 1;
        (!is_over).then_some(seed)
    }
}

impl CampaignProgress {
    fn so_far(&self) -> String {
        let SimSummary { steps, faults, disturbed, simulated_ms, .. } = &self.total;
        let seconds = self.began.elapsed().as_secs_f64();
        format!(
            "{} seeds held and {} failed: {steps} steps, {faults} faults, {disturbed} disturbed messages, {} simulated \
             hours; {seconds:.0} s, {:.0} steps a second",
            self.held,
            self.broken.len(),
            simulated_ms / 3_600_000,
            *steps as f64 / seconds
        )
    }
}
