//! Many histories, on as many cores as there are, and what they held between them.

use std::num::NonZero;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_simulation::{InvariantViolation, SimOptions, SimSummary, run, shorten};

/// Between two lines about how far it is.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// Each summary is printed where there are fewer seeds.
const LISTED_MAX: u64 = 1_000;

/// What is to be played: seeds one after another, until one of these is reached.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Campaign {
    /// The first seed, and what is played of each.
    pub(crate) options: SimOptions,
    pub(crate) seeds: u64,
    pub(crate) time: Duration,
    /// Steps of all seeds together.
    pub(crate) steps: u64,
    /// Histories that are played at one time.
    pub(crate) jobs: usize,
}

/// What was played so far.
#[derive(Debug)]
struct CampaignProgress {
    began: Instant,
    told: Instant,
    /// Seeds that were begun, and that held.
    begun: u64,
    held: u64,
    total: SimSummary,
    broken: Vec<InvariantViolation>,
}

/// As many as this machine has cores.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

impl Campaign {
    /// Plays it, and prints how far it is and what it held. `false` if a seed failed.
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
        // Each try plays a whole history, so only one is shortened: that which takes the least time.
        let shortest = played.broken.iter().min_by_key(|broken| broken.step);
        if let Some(broken) = shortest.filter(|_| !self.options.trace) {
            println!("shortened: {}", shorten(broken.clone()));
        }
        played.broken.is_empty()
    }

    /// One of the threads: it takes the next seed as long as there is one.
    #[expect(clippy::print_stdout, reason = "this is a command line tool")]
    fn work(&self, played: &Mutex<CampaignProgress>) {
        let lock = || played.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let Some(seed) = self.next(&mut lock()) else { return };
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
